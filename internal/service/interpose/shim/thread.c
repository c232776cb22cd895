// The scheduler. Threads are real, but only one runs, and it runs until it blocks in this library
// or has used up its time slice (calls.c). The next is then the one that has been runnable for
// longest. When none is, the step is over.
#include "shim.h"

#include <linux/futex.h>
#include <sched.h>
#include <sys/prctl.h>
#include <ucontext.h>

// What a parked thread is to do.
enum { WAIT, RUN, FREEZE };

struct thread {
	struct thread *next; // in runnable or blocked
	uint32_t turn;       // a futex: WAIT, RUN or FREEZE

	uint64_t step;      // in which it last ran
	int32_t calls_left; // of its slice in that step

	// What a blocked thread waits for.
	const void *address;
	int64_t deadline;
	bool (*ready)(void *);
	void *ready_arg;
	bool woken;

	struct thread *next_alive;
	pthread_t id;
	void *(*function)(void *);
	void *arg;
	int destructor_rounds;
	pid_t tid; // the real one, once the thread is exiting
	pthread_mutex_t life; // robust, and held by the thread: the kernel releases it when that exits
};

struct queue {
	struct thread *first, **end;
};

static struct queue runnable = {NULL, &runnable.first}, blocked = {NULL, &blocked.first};
static struct thread main_thread, *alive, *exiting;
static _Thread_local struct thread *self; // NULL while the thread is parked, and after its exit
static pthread_key_t exit_key;
static int (*real_lock)(pthread_mutex_t *), (*real_unlock)(pthread_mutex_t *);

static bool switching; // the scheduler is running, and may call an allocator that takes locks
static uint64_t step, held_step;
static int32_t slice = INT32_MAX; // the calls that each thread may make in this step
static int preempted;             // the number of threads that wait for the next step, and their address

static void push(struct queue *q, struct thread *t)
{
	t->next = NULL;
	*q->end = t;
	q->end = &t->next;
}

static struct thread *take(struct queue *q, struct thread **link)
{
	struct thread *t = *link;
	*link = t->next;
	if (!t->next)
		q->end = link;
	return t;
}

// scheduled reports whether the caller is the running thread. It is not in a signal handler that
// interrupts a parked thread, nor in the last moments of a thread.
bool scheduled(void)
{
	if (!self)
		start();
	return self != NULL;
}

// wake makes up to limit threads that wait on address runnable, and returns their number.
int wake(const void *address, int limit)
{
	int n = 0;
	if (!scheduled())
		return 0;
	for (struct thread **link = &blocked.first; *link && n < limit;) {
		struct thread *t = *link;
		if (t->address == address && (!t->ready || t->ready(t->ready_arg))) {
			t->woken = true;
			push(&runnable, take(&blocked, link));
			n++;
		} else {
			link = &t->next;
		}
	}
	return n;
}

// fire_timers makes the threads runnable whose deadline is at most limit, earliest first. It
// returns the next deadline.
static int64_t fire_timers(int64_t limit)
{
	for (;;) {
		struct thread **first = NULL;
		for (struct thread **link = &blocked.first; *link; link = &(*link)->next)
			if (!first || (*link)->deadline < (*first)->deadline)
				first = link;
		if (!first || (*first)->deadline > limit)
			return first ? (*first)->deadline : NEVER;
		push(&runnable, take(&blocked, first));
	}
}

// choose returns the next thread to run, after as many steps as it takes to have one.
static struct thread *choose(void)
{
	switching = true;
	while (!runnable.first) {
		int64_t timer = fire_timers(MIN(now, horizon));
		if (runnable.first)
			break;
		if (timer <= horizon) {
			now = timer;
			continue;
		}
		next_step(preempted ? 0 : timer);
		if (step != held_step)
			wake(&preempted, INT_MAX);
		// Timers go first: memcached keeps the time in a variable that a timer updates.
		struct queue woken = runnable;
		runnable = (struct queue){NULL, &runnable.first};
		fire_timers(now);
		if (woken.first) {
			*runnable.end = woken.first;
			runnable.end = woken.end;
		}
	}
	return take(&runnable, &runnable.first);
}

static void post(uint32_t *word, uint32_t value)
{
	__atomic_store_n(word, value, __ATOMIC_RELEASE);
	SYS(futex, word, FUTEX_WAKE_PRIVATE, 1);
}

// await waits for a value from post, and takes it.
static uint32_t await(uint32_t *word)
{
	uint32_t value;
	while (!(value = __atomic_exchange_n(word, 0, __ATOMIC_ACQUIRE)))
		SYS(futex, word, FUTEX_WAIT_PRIVATE, 0, NULL);
	return value;
}

// A process that fork creates has none of its parent's threads, and neither has one that is
// restored from an image. Each thread therefore records on its own stack what only the kernel knows
// of it, and stays there while the memory is copied. The new process starts a thread from each record.
struct frozen {
	struct frozen *next;
	ucontext_t context;
	void *tls, *robust_list;
	size_t robust_size;
	pid_t *tid; // where the C library keeps the real identifier; NULL if the kernel does not tell
	volatile bool thawed;
	uint32_t release;
	_Alignas(16) char stack[2048]; // for thaw
};

static struct frozen *frozen;
static uint32_t has_frozen;

// freeze reports whether it has returned in a copy of the process.
static bool freeze(struct thread *t, void (*meanwhile)(void))
{
	struct frozen f = {.next = frozen, .tls = __builtin_thread_pointer()};
	prctl(PR_GET_TID_ADDRESS, &f.tid, 0, 0, 0);
	SYS(get_robust_list, 0, &f.robust_list, &f.robust_size);
	real_unlock(&t->life);
	frozen = &f;
	getcontext(&f.context);
	if (!f.thawed)
		meanwhile();
	real_lock(&t->life);
	return f.thawed;
}

static void stay_frozen(void)
{
	struct frozen *f = frozen;
	post(&has_frozen, 1);
	await(&f->release);
}

// with_threads_frozen calls a function, which may copy the process. In the copy, thaw_threads
// makes it return too.
void with_threads_frozen(void (*function)(void))
{
	frozen = NULL;
	for (struct thread *t = alive; t; t = t->next_alive) {
		if (t != self) {
			post(&t->turn, FREEZE);
			await(&has_frozen);
		}
	}
	struct frozen *others = frozen;
	if (freeze(self, function))
		return;
	for (struct frozen *f = others, *next; f; f = next) {
		next = f->next;
		post(&f->release, 1);
	}
}

static int thaw(void *arg)
{
	struct frozen *f = arg;
	SYS(set_robust_list, f->robust_list, f->robust_size);
	f->thawed = true;
	return setcontext(&f->context);
}

static void start_thread(struct frozen *f)
{
	int flags = CLONE_VM | CLONE_FS | CLONE_FILES | CLONE_SYSVSEM | CLONE_SIGHAND | CLONE_THREAD | CLONE_SETTLS |
		    CLONE_PARENT_SETTID | CLONE_CHILD_CLEARTID;
	if (!f->tid)
		die("this kernel lacks CONFIG_CHECKPOINT_RESTORE");
	if (clone(thaw, f->stack + sizeof f->stack, flags, f, f->tid, f->tls, f->tid) < 0)
		die("cannot start a thread");
}

// thaw_threads starts the threads that were frozen when this process was copied. The caller is none
// of them, and sleeps for as long as the process lives.
_Noreturn void thaw_threads(void)
{
	SYS(rt_sigprocmask, SIG_SETMASK, &(uint64_t){-1}, NULL, sizeof(uint64_t));
	for (struct frozen *f = frozen->next, *next; f; f = next) {
		next = f->next; // the record ends when its thread runs
		start_thread(f);
	}
	start_thread(frozen); // the one that had its turn
	for (uint32_t never = 0;;)
		await(&never);
}

// park waits for the turn of t, which is the calling thread.
static void park(struct thread *t)
{
	while (await(&t->turn) == FREEZE)
		freeze(t, stay_frozen);
	self = t;
	if (exiting) { // the C library is still freeing its resources
		struct thread *gone = exiting;
		exiting = NULL;
		real_lock(&gone->life);
		real_unlock(&gone->life);
		if (gone != &main_thread) {
			// Only later does the kernel tell the C library that it may reuse the thread's stack.
			while (SYS(tgkill, SYS(getpid), gone->tid, 0) == 0)
				SYS(nanosleep, &(struct timespec){0, MICROSECOND}, NULL);
			free(gone);
		}
	}
}

// grant_slices begins a step in which each thread may make so many counted calls.
void grant_slices(int32_t calls)
{
	step++;
	slice = calls;
}

// hold_preempted leaves the threads that are computing out of this step.
void hold_preempted(void)
{
	held_step = step;
}

static void load_slice(struct thread *t)
{
	*calls_left = t->step == step ? t->calls_left : slice;
	t->step = step;
	switching = false;
}

static void reschedule(void)
{
	int saved = errno;
	self->calls_left = *calls_left;
	struct thread *t = self, *next = choose();
	if (next != t) {
		self = NULL;
		post(&next->turn, RUN);
		park(t);
	}
	load_slice(t);
	errno = saved;
}

bool preemptible(void)
{
	return scheduled() && !switching;
}

// preempt makes the running thread wait for the next step, which the parent takes at once.
void preempt(void)
{
	if (!scheduled() || forked || step == 0) {
		*calls_left = INT32_MAX;
		return;
	}
	preempted++;
	wait_on(&preempted, NEVER);
	preempted--;
}

// wait_until blocks until address is woken while ready(arg) holds, and returns true, or until the
// deadline. ready may be NULL. A sleep has no address.
bool wait_until(const void *address, int64_t deadline, bool (*ready)(void *), void *arg)
{
	if (!scheduled())
		die("a signal handler or a thread that pthread_create did not start tried to wait");
	if (forked) {
		if (address || deadline == NEVER)
			die("a child process tried to wait: the server must be one process, in the foreground");
		now = MAX(now, deadline);
		return false;
	}
	self->address = address;
	self->deadline = deadline;
	self->ready = ready;
	self->ready_arg = arg;
	self->woken = false;
	push(&blocked, self);
	reschedule();
	return self->woken;
}

// yield lets the other runnable threads run.
void yield(void)
{
	if (scheduled() && runnable.first) {
		push(&runnable, self);
		reschedule();
	}
}

// A thread that yields in a loop may be waiting for one that sleeps, so time has to pass.
EXPORT int sched_yield(void)
{
	if (scheduled())
		wait_on(NULL, now + MICROSECOND);
	return 0;
}

// leave is the destructor of exit_key. It asks to be called again until the last round, so that the
// thread's other destructors run in its turn.
static void leave(void *arg)
{
	struct thread *t = arg, **link = &alive;
	if (++t->destructor_rounds < PTHREAD_DESTRUCTOR_ITERATIONS) {
		pthread_setspecific(exit_key, t);
		return;
	}
	while (*link != t)
		link = &(*link)->next_alive;
	*link = t->next_alive;
	if (!alive)
		return;
	wake(t, INT_MAX);
	struct thread *next = choose();
	self = NULL;
	t->tid = SYS(gettid);
	exiting = t;
	post(&next->turn, RUN);
}

static void enter(struct thread *t)
{
	pthread_mutexattr_t robust;
	pthread_mutexattr_init(&robust);
	pthread_mutexattr_setrobust(&robust, PTHREAD_MUTEX_ROBUST);
	pthread_mutex_init(&t->life, &robust);
	real_lock(&t->life);
	pthread_setspecific(exit_key, t);
}

void thread_start(void)
{
	real_lock = REAL(pthread_mutex_lock);
	real_unlock = REAL(pthread_mutex_unlock);
	alive = self = &main_thread;
	self->id = pthread_self();
	pthread_key_create(&exit_key, leave);
	enter(self);
}

// thread_forked forgets the threads that a child process does not inherit.
void thread_forked(void)
{
	runnable = (struct queue){NULL, &runnable.first};
	blocked = (struct queue){NULL, &blocked.first};
}

static void *run(void *arg)
{
	struct thread *t = arg;
	park(t);
	enter(t);
	load_slice(t);
	return t->function(t->arg);
}

EXPORT int pthread_create(pthread_t *id, const pthread_attr_t *attr, void *(*function)(void *), void *arg)
{
	if (!scheduled() || forked)
		return EAGAIN;
	struct thread *t = allocate(sizeof *t);
	t->function = function;
	t->arg = arg;
	int error = REAL(pthread_create)(id, attr, run, t);
	if (error) {
		free(t);
		return error;
	}
	t->id = *id;
	t->next_alive = alive;
	alive = t;
	push(&runnable, t);
	return 0;
}

EXPORT int pthread_join(pthread_t id, void **result)
{
	for (struct thread *t = alive; t; t = t->next_alive) {
		if (pthread_equal(t->id, id) && t != self) {
			wait_on(t, NEVER);
			break;
		}
	}
	return REAL(pthread_join)(id, result);
}
