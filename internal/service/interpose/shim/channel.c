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

uint32_t mode;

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
	SYS(clock_gettime, CLOCK_MONOTONIC_COARSE, &t); // the vDSO of a restored server has no clock
	return t.tv_sec * SECOND + t.tv_nsec;
}

void flush(void)
{
	if (forked) // the buffer has a copy of the server's output
		return;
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

// emit sends a record without a payload.
void emit(enum record_kind kind, uint64_t arg)
{
	if (!forked)
		put(&(struct record){kind, 0, arg}, sizeof(struct record));
}

// emit_data sends the size bytes of iov that follow the first skip.
void emit_data(uint64_t id, const struct iovec *iov, size_t skip, size_t size)
{
	put(&(struct record){REC_DATA, size, id}, sizeof(struct record));
	for (; size > 0; iov++) {
		size_t from = MIN(skip, iov->iov_len), n = MIN(size, iov->iov_len - from);
		put((char *)iov->iov_base + from, n);
		skip -= from;
		size -= n;
	}
}

// receive_batch reads a whole batch before any of it runs, so that the parent never has to read and
// write at once. The parent sends one batch at a time, so a small one takes a single read. It
// returns the kind of the first record, which is a request without steps unless it is REC_BATCH.
static enum record_kind receive_batch(void)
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
	return header.kind;
}

static void apply(const struct record *r, const char *payload)
{
	uint64_t number = 0;
	if (r->kind != REC_DATA && r->size == sizeof number)
		memcpy(&number, payload, sizeof number);
	switch (r->kind) {
	case REC_STEP:
		clock_step(r->arg);
		grant_slices(number);
		break;
	case REC_OPEN:
		connection_open(r->arg, number);
		break;
	case REC_CREDIT:
		connection_credit(r->arg, number);
		break;
	case REC_RESET:
		connection_reset(r->arg);
		break;
	case REC_HOLD:
		hold_preempted();
		break;
	case REC_TERMINATE:
		terminate();
		break;
	case REC_DATA:
		connection_data(r->arg, payload, r->size);
		break;
	case REC_CLOSE:
		connection_eof(r->arg);
		break;
	case REC_COUNTER:
		set_counter(r->arg, number);
		break;
	default:
		die("unknown record from the parent process");
	}
}

// next_step ends the current step and applies the events of the next. The scheduler calls it when
// every thread is blocked.
void next_step(int64_t next_timer)
{
	emit(serving && listener ? REC_IDLE : REC_STARTING, next_timer);
	if (batch_used == batch_size) {
		flush();
		for (enum record_kind kind; (kind = receive_batch()) != REC_BATCH;)
			fork_server(kind);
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

// report_in tells the parent that this process is under the library's control. It has the kernel
// kill the process when the parent's end of a pipe closes. Unlike PR_SET_PDEATHSIG, that survives
// setuid and does not depend on one thread of the parent.
void report_in(void)
{
	if (REAL(fcntl)(FD_LIFELINE, F_SETOWN, REAL(getpid)()) < 0 ||
	    REAL(fcntl)(FD_LIFELINE, F_SETSIG, SIGKILL) < 0 || REAL(fcntl)(FD_LIFELINE, F_SETFL, O_ASYNC) < 0)
		die("cannot tie the server to its parent process");
	for (int fd = FD_INPUT; fd < FD_FIRST_FREE; fd++)
		REAL(fcntl)(fd, F_SETFD, FD_CLOEXEC);
	emit(REC_HELLO, 0);
	flush();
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
		uint32_t max_files, mode;
		uint8_t seed[32];
	} hello;
	report_in();
	receive(&hello, sizeof hello);
	max_files = hello.max_files;
	mode = hello.mode;
	clock_step(hello.header.arg);
	random_start(hello.seed);
	process_start();
	thread_start();
	if (mode & MODE_STRICT) {
		trap_cycle_counter();
		freeze_file_times();
	}
}

__attribute__((constructor)) static void load(void)
{
	start();
	if (mode & MODE_STRICT)
		count_calls();
	unsetenv("LD_PRELOAD"); // programs that the server executes run as usual
}
