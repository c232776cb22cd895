// The process: its identifiers, its children and the addresses of its memory.
#include "shim.h"

#include <link.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/wait.h>

// Process identifiers start above the largest that Linux assigns, so none names a real process.
#define FIRST_PID 5000000

// Anonymous memory is placed in this part of the address space, which Linux fills last.
#define HEAP_START (1ULL << 44)
#define HEAP_SIZE (1ULL << 45)
#define HEAP_ALIGNMENT (2ULL << 20)

bool forked;
int max_files;
static pid_t pid = FIRST_PID, last_pid = FIRST_PID;
static uint64_t heap_offset;

// The children that have exited and that the server has not waited for.
static struct child {
	pid_t pid;
	int status;
	// A child that has read a pipe to its end would still be waiting while the server has the other end open.
	// Until the server closes that end, the child counts as running. Redis relies on this: it drops what it has
	// not yet read of a child's output as soon as it learns that the child has exited.
	const struct file *awaited;
} children[64];
static size_t child_count;

void end_children_waiting_for(const struct file *f)
{
	for (size_t i = 0; i < child_count; i++)
		if (children[i].awaited == f)
			children[i].awaited = NULL;
}

void limit_files(void)
{
	if (REAL(setrlimit)(RLIMIT_NOFILE, &(struct rlimit){max_files, max_files}) < 0)
		die("cannot set the limit on open files");
}

void process_start(void)
{
	limit_files();
	random_fill(&heap_offset, sizeof heap_offset);
	heap_offset = heap_offset % (HEAP_SIZE / 2) & -(64ULL << 10);
}

EXPORT pid_t getpid(void)
{
	return pid;
}

EXPORT pid_t getppid(void)
{
	return FIRST_PID - 1;
}

pid_t thread_id(void)
{
	static pid_t last_tid = FIRST_PID;
	static _Thread_local pid_t tid;
	return tid ? tid : (tid = last_tid++);
}

EXPORT pid_t gettid(void)
{
	return thread_id();
}

EXPORT int kill(pid_t target, int signal)
{
	if (target == pid)
		return post_signal(signal) ? 0 : raise(signal);
	for (size_t i = 0; i < child_count; i++) {
		if (children[i].pid != target)
			continue;
		if (signal != 0)
			children[i].awaited = NULL;
		return 0;
	}
	return fail(ESRCH);
}

EXPORT int pthread_kill(pthread_t thread, int signal)
{
	return post_signal(signal) ? 0 : REAL(pthread_kill)(thread, signal);
}

// fork runs the child to its end before the parent continues, so that every copy sees it end at the
// same point. That suits a child that writes a snapshot, and not one that serves clients. The parent then
// gets what the child has written to their common descriptors; see journal.c.
EXPORT pid_t fork(void)
{
	if (child_count == sizeof children / sizeof *children)
		return fail(EAGAIN);
	struct journal *journal = journal_new();
	if (!journal)
		return fail(EAGAIN);
	pid_t real = REAL(fork)();
	if (real < 0)
		die("cannot fork"); // the other copies can, so this one must not continue
	last_pid++;
	if (real == 0) {
		prctl(PR_SET_PDEATHSIG, SIGKILL);
		forked = true;
		journal_begin(journal);
		pid = last_pid;
		child_count = 0;
		thread_forked();
		for (int fd = FD_INPUT; generation == 1 && fd < FD_FIRST_FREE; fd++) // a child may reuse the numbers
			close(fd);
		return 0;
	}
	struct child *c = &children[child_count++];
	*c = (struct child){.pid = last_pid};
	emit(REC_WAITING, true);
	flush();
	while (REAL(waitpid)(real, &c->status, 0) < 0 && errno == EINTR)
		;
	emit(REC_WAITING, false);
	flush();
	c->awaited = journal_replay(journal);
	return last_pid;
}

EXPORT pid_t waitpid(pid_t target, int *status, int options)
{
	if (target > 0 && target < FIRST_PID) // from posix_spawn
		return REAL(waitpid)(target, status, options & ~WNOHANG);
	bool running = false;
	for (size_t i = 0; i < child_count; i++) {
		struct child c = children[i];
		if (target > 0 && target != c.pid)
			continue;
		if (c.awaited && options & WNOHANG) {
			running = true;
			continue;
		}
		children[i] = children[--child_count];
		if (status)
			*status = c.status;
		return c.pid;
	}
	return running ? 0 : fail(ECHILD);
}

EXPORT pid_t wait3(int *status, int options, struct rusage *)
{
	return waitpid(-1, status, options);
}

EXPORT int daemon(int, int)
{
	return 0;
}

// The limit on open files is the same at all copies, whatever their privileges.
EXPORT int setrlimit(__rlimit_resource_t resource, const struct rlimit *limit)
{
	struct rlimit current;
	if (resource != RLIMIT_NOFILE)
		return REAL(setrlimit)(resource, limit);
	getrlimit(resource, &current);
	return limit->rlim_cur <= current.rlim_cur ? 0 : fail(EPERM);
}
ALIAS(setrlimit64, setrlimit);

// Servers order and hash objects by their addresses. mmap therefore derives the addresses of
// anonymous memory from the seed: they are equal at all copies, and still unknown to clients.
EXPORT void *mmap(void *address, size_t size, int protection, int flags, int fd, off_t offset)
{
	if (!address && flags & MAP_ANONYMOUS && !(flags & MAP_FIXED) && scheduled()) {
		address = (void *)(HEAP_START + heap_offset);
		heap_offset = (heap_offset + (size + HEAP_ALIGNMENT - 1) / HEAP_ALIGNMENT * HEAP_ALIGNMENT) % HEAP_SIZE;
	}
	return REAL(mmap)(address, size, protection, flags, fd, offset);
}
ALIAS(mmap64, mmap);

// A clone or a checkpoint of the server needs all of its memory.
EXPORT int madvise(void *address, size_t size, int advice)
{
	return advice == MADV_DONTFORK || advice == MADV_WIPEONFORK ? fail(EINVAL) : SYS(madvise, address, size, advice);
}

__typeof__(&syscall) real_syscall(void)
{
	return REAL(syscall);
}

EXPORT long syscall(long number, ...)
{
	long a[6];
	va_list args;
	va_start(args, number);
	for (int i = 0; i < 6; i++)
		a[i] = va_arg(args, long);
	va_end(args);

	switch (number) {
	case SYS_futex:
		return emulate_futex((uint32_t *)a[0], a[1], a[2], (struct timespec *)a[3]);
	case SYS_getrandom:
		random_fill((void *)a[0], a[1]);
		return a[1];
	case SYS_clock_gettime:
		return clock_gettime(a[0], (struct timespec *)a[1]);
	case SYS_getpid:
		return getpid();
	case SYS_gettid:
		return gettid();
	case SYS_io_setup:
	case SYS_io_uring_setup:
		return fail(ENOSYS);
	default:
		return real_syscall()(number, a[0], a[1], a[2], a[3], a[4], a[5]);
	}
}

struct search {
	uint64_t value, *found;
	int matches;
};

static int search_executable(struct dl_phdr_info *object, size_t, void *arg)
{
	struct search *s = arg;
	for (const ElfW(Phdr) *p = object->dlpi_phdr; p < object->dlpi_phdr + object->dlpi_phnum; p++) {
		if (p->p_type != PT_LOAD || !(p->p_flags & PF_W))
			continue;
		uintptr_t first = object->dlpi_addr + p->p_vaddr, end = first + p->p_memsz;
		for (uint64_t *word = (uint64_t *)((first + 7) & -8); (uintptr_t)(word + 1) <= end; word++) {
			if (*word == s->value) {
				s->found = word;
				s->matches++;
			}
		}
	}
	return 1; // the first object is the executable
}

// set_counter sets a global variable of the server. The first call finds it as the only one that
// has the value current. The memcached profile restores CAS values with it.
void set_counter(uint64_t current, uint64_t next)
{
	static uint64_t *counter;
	if (!counter) {
		struct search s = {.value = current};
		dl_iterate_phdr(search_executable, &s);
		if (s.matches != 1)
			die("cannot find the counter of CAS values in this build of the server");
		counter = s.found;
	}
	*counter = next;
}
