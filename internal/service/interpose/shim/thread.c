// The scheduler. Threads are real, but only one runs, and it runs until it blocks in this library.
// The next is then the one that has been runnable for longest. When none is, the step is over.
#include "shim.h"

#include <linux/futex.h>
#include <sched.h>

struct thread {
	struct thread *next; // in runnable or blocked
	uint32_t turn;       // a futex: 1 when the thread may run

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
	pthread_mutex_t life; // robust, and held by the thread: the kernel releases it at the very end
};

struct queue {
	struct thread *first, **end;
};

static struct queue runnable = {NULL, &runnable.first}, blocked = {NULL, &blocked.first};
static struct thread main_thread, *alive, *exiting;
static _Thread_local struct thread *self; // NULL while the thread is parked, and after its exit
static pthread_key_t exit_key;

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
	while (!runnable.first) {
		int64_t timer = fire_timers(MIN(now, horizon));
		if (runnable.first)
			break;
		if (timer <= horizon) {
			now = timer;
			continue;
		}
		next_step(timer);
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

static void resume(struct thread *t)
{
	__atomic_store_n(&t->turn, 1, __ATOMIC_RELEASE);
	REAL(syscall)(SYS_futex, &t->turn, FUTEX_WAKE_PRIVATE, 1);
}

// park waits for the turn of t, which is the calling thread.
static void park(struct thread *t)
{
	while (!__atomic_exchange_n(&t->turn, 0, __ATOMIC_ACQUIRE))
		REAL(syscall)(SYS_futex, &t->turn, FUTEX_WAIT_PRIVATE, 0, NULL);
	self = t;
	if (exiting) { // the C library is still freeing its resources
		struct thread *gone = exiting;
		exiting = NULL;
		REAL(pthread_mutex_lock)(&gone->life);
		REAL(pthread_mutex_unlock)(&gone->life);
		if (gone != &main_thread)
			free(gone);
	}
}

static void reschedule(void)
{
	int saved = errno;
	struct thread *t = self, *next = choose();
	if (next != t) {
		self = NULL;
		resume(next);
		park(t);
	}
	errno = saved;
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
	exiting = t;
	resume(next);
}

static void enter(struct thread *t)
{
	pthread_mutexattr_t robust;
	pthread_mutexattr_init(&robust);
	pthread_mutexattr_setrobust(&robust, PTHREAD_MUTEX_ROBUST);
	pthread_mutex_init(&t->life, &robust);
	REAL(pthread_mutex_lock)(&t->life);
	pthread_setspecific(exit_key, t);
}

void thread_start(void)
{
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
