// The library that package interpose preloads into a server. It replaces the functions of the C
// library through which the outside world reaches a program, so that the server's behavior is a
// function of the steps that it reads from its parent.
//
// Exactly one thread runs at a time (thread.c), so no state of the library needs a lock.
#ifndef SHIM_H
#define SHIM_H

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

// EXPORT marks a function that replaces the C library's. REAL(f) is the function that f replaces.
#define EXPORT __attribute__((visibility("default")))
#define REAL(f)                                                                                    \
	({                                                                                         \
		static __typeof__(&f) real_;                                                       \
		if (!real_)                                                                        \
			real_ = (__typeof__(&f))dlsym(RTLD_NEXT, #f);                              \
		real_;                                                                             \
	})

// SYS makes a system call without passing through this library.
#define SYS(name, ...) real_syscall()(SYS_##name __VA_OPT__(, ) __VA_ARGS__)
__typeof__(&syscall) real_syscall(void);

// ALIAS exports f under a second name, such as that of its large-file variant.
#define ALIAS(name, f) __asm__(".globl " #name "\n.set " #name ", " #f)

#define MIN(a, b) ((a) < (b) ? (a) : (b))
#define MAX(a, b) ((a) > (b) ? (a) : (b))

static inline bool has_prefix(const char *s, const char *prefix)
{
	return strncmp(s, prefix, strlen(prefix)) == 0;
}

static inline int fail(int error)
{
	errno = error;
	return -1;
}

// channel.c: the exchange with the parent. wire.go describes the records.

enum record_kind {
	REC_HELLO = 1,
	REC_BATCH,
	REC_STEP,
	REC_OPEN,
	REC_DATA,
	REC_CLOSE,
	REC_COUNTER,
	REC_STARTING,
	REC_IDLE,
	REC_CREDIT,
	REC_RESET,
	REC_TERMINATE,
	REC_WAITING,
	REC_CLONE,
	REC_CHECKPOINT,
	REC_FORKED,
	REC_HOLD,
};

// The descriptors that the parent provides. In a restored server, FD_LIBRARY is the image.
enum { FD_INPUT = 3, FD_OUTPUT, FD_LIFELINE, FD_LIBRARY, FD_DIRECTORY, FD_MAILBOX, FD_FIRST_FREE };

enum { MODE_STRICT = 1, MODE_CONFINED = 2 };

extern uint32_t mode;

void start(void);
void report_in(void);
void next_step(int64_t next_timer);
void emit(enum record_kind kind, uint64_t arg);
void emit_data(uint64_t id, const struct iovec *iov, size_t skip, size_t size);
void flush(void);
_Noreturn void die(const char *why);
void *allocate(size_t size);

// clock.c: time, in nanoseconds since 1970. All clocks show the same time.

#define NEVER INT64_MAX
#define MICROSECOND 1000LL
#define MILLISECOND 1000000LL
#define SECOND 1000000000LL

extern int64_t now;
extern int64_t horizon; // timers up to this time fire within the current step

void clock_step(int64_t time);
void note_progress(void);
int64_t deadline_at(const struct timespec *time);
int64_t deadline_in(const struct timespec *duration);

// thread.c: the scheduler.

void thread_start(void);
void thread_forked(void);
bool scheduled(void);
bool wait_until(const void *address, int64_t deadline, bool (*ready)(void *), void *arg);
int wake(const void *address, int limit);
void yield(void);
bool preemptible(void);
void preempt(void);
void grant_slices(int32_t calls);
void hold_preempted(void);
void with_threads_frozen(void (*function)(void));
_Noreturn void thaw_threads(void);

// wait_on blocks until address is woken, and returns true, or until the deadline.
static inline bool wait_on(const void *address, int64_t deadline)
{
	return wait_until(address, deadline, NULL, NULL);
}

// sync.c

long emulate_futex(uint32_t *word, int op, uint32_t value, const struct timespec *timeout);
bool post_signal(int number);
void terminate(void);

// calls.c

extern int32_t *calls_left; // of the running thread's time slice

void count_calls(void);
void count_lock(void);

// clone.c

void fork_server(enum record_kind purpose);

// checkpoint.c

bool save_descriptors(int image);
_Noreturn void save_memory(int image);

// machine.c

// PRIVATE_DIR is a name for the server's directory that is the same at all copies.
#define PRIVATE_DIR "/proc/self/fd/7"

char *privatize(char *path);

// random.c

void random_start(const uint8_t seed[32]);
void random_fill(void *buffer, size_t size);

// cycles.c

void trap_cycle_counter(void);

// stat.c

void freeze_file_times(void);

// process.c

struct file;

#define MAX_FILES 65536

extern bool forked;   // this process is a child of the server
extern int max_files; // the limit on open files

pid_t thread_id(void);
void limit_files(void);
void process_start(void);
void end_children_waiting_for(const struct file *f);
void set_counter(uint64_t current, uint64_t next);

// file.c: descriptors that exist only in this library.

enum file_kind { SOCKET, CONNECTION, PIPE, EVENTFD, EPOLL, RANDOM };

struct file {
	enum file_kind kind;
	int references;
	int generation; // of the process that has created it
	bool nonblocking;
	struct watch *watches; // the epoll instances that watch this file

	// CONNECTION and PIPE: the unread input is input[head:tail].
	char *input;
	size_t head, tail, capacity;
	bool eof;          // no more input follows
	bool shut;         // no more output follows
	struct file *peer; // PIPE: the other end, until it is closed

	// PIPE: a child that has closed the other end sees the end of the input, although its parent still has
	// that end open (presumed_eof). The child cannot wait, so the parent's later writes fail (reader_gone).
	bool presumed_eof, reader_gone;

	// SOCKET and CONNECTION.
	int type;
	struct sockaddr_storage address;
	socklen_t address_size;
	uint64_t id;
	struct file *next_in_bucket, *next_in_backlog;
	uint64_t credit; // how many more bytes the server may write
	bool reset;      // the client is gone

	uint64_t count; // EVENTFD

	struct watch *first_ready, *last_ready; // EPOLL
	int watched_listeners;
};

struct file *file_new(enum file_kind kind, bool nonblocking);
struct file *file_of(int fd);
int file_install(struct file *f);
int file_pair(int fds[2], bool nonblocking);
void file_release(struct file *f);
void file_append(struct file *f, const void *data, size_t size);
int file_events(struct file *f);
ssize_t file_read(struct file *f, const struct iovec *iov, int count, int flags);
ssize_t file_write(struct file *f, const struct iovec *iov, int count, int flags);
void file_consume(struct file *f, uint64_t amount);
void file_shut(struct file *f);
int open_placeholder(void);

// journal.c

// The size of CONSUMED is the argument of file_consume, and that of SHUT the one of shutdown(2).
enum action { WROTE, CONSUMED, SHUT, SAW_END };

extern int generation; // the number of forks between the server and this process

bool inherited(const struct file *f);
struct journal *journal_new(void);
void journal_begin(struct journal *j);
size_t journal_room(void);
void journal_add(enum action action, struct file *f, const struct iovec *iov, size_t skip, size_t size);
struct file *journal_replay(struct journal *j);

// socket.c

extern struct file *listener; // the socket at which connections arrive
extern struct file *backlog;  // the connections that the server has not accepted yet
extern bool serving;          // a thread has waited for a connection

void connection_open(uint64_t id, uint64_t credit);
void connection_credit(uint64_t id, uint64_t credit);
void connection_reset(uint64_t id);
void connection_data(uint64_t id, const void *data, size_t size);
void connection_eof(uint64_t id);
void connection_forget(struct file *f);
void shutdown_file(struct file *f, int how);

// poll.c

extern int idle_polls; // polls since the last input or output

void notify(struct file *f);
void unwatch(struct file *f);

#endif
