// The exchange with the parent: batches of steps arrive on one pipe, output leaves on another.
#include "shim.h"

#include <sys/mman.h>

struct record {
	uint32_t kind;
	uint32_t size; // of the payload that follows
	uint64_t arg;
};

// The buffers do not come from malloc: their size depends on how the parent groups steps, which
// must leave no trace in the server's heap. A large batch is mapped away from all other memory.
#define LARGE_BATCH ((void *)(1ULL << 43))
static char small_batch[1 << 20];
static char *batch = small_batch;
static size_t batch_size, batch_used;

static char output[256 << 10];
static size_t output_size;
static int64_t flushed_at; // real time

_Noreturn void die(const char *why)
{
	struct iovec line[] = {{"dfs: ", 5}, {(char *)why, strlen(why)}, {"\n", 1}};
	REAL(writev)(STDERR_FILENO, line, 3);
	_exit(125);
}

void *allocate(size_t size)
{
	void *p = calloc(1, size);
	if (!p)
		die("out of memory");
	return p;
}

static void receive(void *buffer, size_t size)
{
	while (size > 0) {
		ssize_t n = REAL(read)(FD_INPUT, buffer, size);
		if (n < 0 && errno == EINTR)
			continue;
		if (n <= 0)
			die("cannot read from the parent process");
		buffer = (char *)buffer + n;
		size -= n;
	}
}

static void transmit(const void *buffer, size_t size)
{
	while (size > 0) {
		ssize_t n = REAL(write)(FD_OUTPUT, buffer, size);
		if (n < 0 && errno == EINTR)
			continue;
		if (n <= 0)
			die("cannot write to the parent process");
		buffer = (const char *)buffer + n;
		size -= n;
	}
}

static int64_t real_time(void)
{
	struct timespec t;
	REAL(clock_gettime)(CLOCK_MONOTONIC_COARSE, &t);
	return t.tv_sec * SECOND + t.tv_nsec;
}

static void flush(void)
{
	transmit(output, output_size);
	output_size = 0;
	flushed_at = real_time();
}

static void put(const void *data, size_t size)
{
	if (size > sizeof output - output_size)
		flush();
	if (size > sizeof output) {
		transmit(data, size);
	} else if (size > 0) {
		memcpy(output + output_size, data, size);
		output_size += size;
	}
}

// emit sends a record whose payload is the first size bytes of iov.
void emit(enum record_kind kind, uint64_t arg, const struct iovec *iov, int count, size_t size)
{
	if (forked)
		return;
	put(&(struct record){kind, size, arg}, sizeof(struct record));
	for (int i = 0; i < count; i++) {
		size_t n = MIN(size, iov[i].iov_len);
		put(iov[i].iov_base, n);
		size -= n;
	}
}

// receive_batch reads a whole batch before any of it runs, so that the parent never has to read and
// write at once. The parent sends one batch at a time, so a small one takes a single read.
static void receive_batch(void)
{
	if (batch != small_batch)
		munmap(batch, batch_size);
	batch = small_batch;

	struct record header;
	ssize_t got = REAL(read)(FD_INPUT, batch, sizeof small_batch);
	got = MAX(got, 0);
	if ((size_t)got < sizeof header) {
		receive(batch + got, sizeof header - got);
		got = sizeof header;
	}
	memcpy(&header, batch, sizeof header);
	batch_size = header.arg;
	batch_used = sizeof header;
	if (batch_size > sizeof small_batch) {
		batch = REAL(mmap)(LARGE_BATCH, batch_size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
		if (batch == MAP_FAILED)
			die("out of memory");
		memcpy(batch, small_batch, got);
	}
	receive(batch + got, batch_size - got);
}

static void apply(const struct record *r, const char *payload)
{
	uint64_t next;
	switch (r->kind) {
	case REC_STEP:
		clock_step(r->arg);
		break;
	case REC_OPEN:
		connection_open(r->arg);
		break;
	case REC_DATA:
		connection_data(r->arg, payload, r->size);
		break;
	case REC_CLOSE:
		connection_eof(r->arg);
		break;
	case REC_COUNTER:
		memcpy(&next, payload, sizeof next);
		set_counter(r->arg, next);
		break;
	default:
		die("unknown record from the parent process");
	}
}

// next_step ends the current step and applies the events of the next. The scheduler calls it when
// every thread is blocked.
void next_step(int64_t next_timer)
{
	emit(serving ? REC_IDLE : REC_STARTING, next_timer, NULL, 0, 0);
	if (batch_used == batch_size) {
		flush();
		receive_batch();
	} else if (real_time() - flushed_at > 50 * MILLISECOND) {
		flush(); // the parent times each step, not the batch
	}
	for (bool first = true; batch_used < batch_size; first = false) {
		struct record r;
		memcpy(&r, batch + batch_used, sizeof r);
		if (r.kind == REC_STEP && !first)
			break;
		apply(&r, batch + batch_used + sizeof r);
		batch_used += sizeof r + r.size;
	}
}

// hold_lifeline has the kernel kill this process when the parent's end of a pipe closes. Unlike
// PR_SET_PDEATHSIG, that survives setuid and does not depend on one thread of the parent.
static void hold_lifeline(void)
{
	if (REAL(fcntl)(FD_LIFELINE, F_SETOWN, REAL(getpid)()) < 0 ||
	    REAL(fcntl)(FD_LIFELINE, F_SETSIG, SIGKILL) < 0 || REAL(fcntl)(FD_LIFELINE, F_SETFL, O_ASYNC) < 0)
		die("cannot tie the server to its parent process");
}

// start initializes the library once. Constructors of other libraries may run before this one's, so
// every function that needs the state calls it. It must not allocate: its caller may be malloc.
void start(void)
{
	static bool started;
	if (started)
		return;
	started = true;

	struct {
		struct record header;
		uint32_t max_files, strict;
		uint8_t seed[32];
	} hello;
	hold_lifeline();
	receive(&hello, sizeof hello);
	for (int fd = FD_INPUT; fd <= FD_LIBRARY; fd++)
		REAL(fcntl)(fd, F_SETFD, FD_CLOEXEC);
	clock_step(hello.header.arg);
	random_start(hello.seed);
	process_start(hello.max_files);
	thread_start();
	if (hello.strict) {
		trap_cycle_counter();
		freeze_file_times();
	}
	emit(REC_HELLO, 0, NULL, 0, 0);
	flush();
}

__attribute__((constructor)) static void load(void)
{
	start();
	unsetenv("LD_PRELOAD"); // programs that the server executes run as usual
}
