// Locks, condition variables, semaphores and futexes. Where the real function would block in the
// kernel, the thread blocks in the scheduler instead.
#include "shim.h"

#include <linux/futex.h>
#include <semaphore.h>

static int lock_waiters; // nearly always 0, which makes unlocking cheap

static bool wait_for_lock(const void *lock, int64_t deadline)
{
	lock_waiters++;
	bool woken = wait_on(lock, deadline);
	lock_waiters--;
	return woken;
}

static int released(const void *lock, int error)
{
	if (lock_waiters > 0)
		wake(lock, INT_MAX);
	return error;
}

// The C library would record a lock's owner by its real thread identifier, which changes when a
// server is cloned or restored. So mutexes and rwlocks are implemented here, in the library's fields.

static int type_of(pthread_mutex_t *m)
{
	return m->__data.__kind & 3;
}

static bool take_mutex(pthread_mutex_t *m)
{
	if (m->__data.__count > 0 && (type_of(m) != PTHREAD_MUTEX_RECURSIVE || m->__data.__owner != thread_id()))
		return false;
	m->__data.__owner = thread_id();
	m->__data.__count++;
	return true;
}

static int lock_mutex(pthread_mutex_t *m, int64_t deadline)
{
	while (!take_mutex(m)) {
		if (type_of(m) == PTHREAD_MUTEX_ERRORCHECK && m->__data.__owner == thread_id())
			return EDEADLK;
		if (!wait_for_lock(m, deadline))
			return ETIMEDOUT;
	}
	return 0;
}

EXPORT int pthread_mutex_lock(pthread_mutex_t *m)
{
	return lock_mutex(m, NEVER);
}

EXPORT int pthread_mutex_timedlock(pthread_mutex_t *m, const struct timespec *t)
{
	return lock_mutex(m, deadline_at(t));
}

EXPORT int pthread_mutex_clocklock(pthread_mutex_t *m, clockid_t, const struct timespec *t)
{
	return lock_mutex(m, deadline_at(t));
}

// The caller may be spinning, so the holder gets a turn.
EXPORT int pthread_mutex_trylock(pthread_mutex_t *m)
{
	if (take_mutex(m))
		return 0;
	yield();
	return EBUSY;
}

static int unlock_mutex(pthread_mutex_t *m)
{
	bool checked = type_of(m) == PTHREAD_MUTEX_RECURSIVE || type_of(m) == PTHREAD_MUTEX_ERRORCHECK;
	if (m->__data.__count == 0 || (checked && m->__data.__owner != thread_id()))
		return checked ? EPERM : 0;
	m->__data.__count--;
	return released(m, 0);
}

EXPORT int pthread_mutex_unlock(pthread_mutex_t *m)
{
	int error = unlock_mutex(m);
	count_lock();
	return error;
}

EXPORT int pthread_rwlock_tryrdlock(pthread_rwlock_t *l)
{
	if (l->__data.__writers > 0)
		return EBUSY;
	l->__data.__readers++;
	return 0;
}

EXPORT int pthread_rwlock_trywrlock(pthread_rwlock_t *l)
{
	if (l->__data.__writers > 0 || l->__data.__readers > 0)
		return EBUSY;
	l->__data.__writers = 1;
	return 0;
}

static int lock_rwlock(pthread_rwlock_t *l, int (*try)(pthread_rwlock_t *), int64_t deadline)
{
	while (try(l) == EBUSY)
		if (!wait_for_lock(l, deadline))
			return ETIMEDOUT;
	return 0;
}

EXPORT int pthread_rwlock_rdlock(pthread_rwlock_t *l)
{
	return lock_rwlock(l, pthread_rwlock_tryrdlock, NEVER);
}

EXPORT int pthread_rwlock_wrlock(pthread_rwlock_t *l)
{
	return lock_rwlock(l, pthread_rwlock_trywrlock, NEVER);
}

EXPORT int pthread_rwlock_timedrdlock(pthread_rwlock_t *l, const struct timespec *t)
{
	return lock_rwlock(l, pthread_rwlock_tryrdlock, deadline_at(t));
}

EXPORT int pthread_rwlock_timedwrlock(pthread_rwlock_t *l, const struct timespec *t)
{
	return lock_rwlock(l, pthread_rwlock_trywrlock, deadline_at(t));
}

EXPORT int pthread_rwlock_clockrdlock(pthread_rwlock_t *l, clockid_t, const struct timespec *t)
{
	return pthread_rwlock_timedrdlock(l, t);
}

EXPORT int pthread_rwlock_clockwrlock(pthread_rwlock_t *l, clockid_t, const struct timespec *t)
{
	return pthread_rwlock_timedwrlock(l, t);
}

EXPORT int pthread_rwlock_unlock(pthread_rwlock_t *l)
{
	if (l->__data.__writers > 0)
		l->__data.__writers = 0;
	else if (l->__data.__readers > 0)
		l->__data.__readers--;
	return released(l, 0);
}

EXPORT int pthread_spin_lock(pthread_spinlock_t *l)
{
	while (pthread_spin_trylock(l) == EBUSY)
		sched_yield();
	return 0;
}

static int wait_for_condition(pthread_cond_t *c, pthread_mutex_t *m, const struct timespec *t)
{
	unlock_mutex(m); // no other thread may run before the wait begins
	bool woken = wait_on(c, deadline_at(t));
	lock_mutex(m, NEVER);
	return woken ? 0 : ETIMEDOUT;
}

EXPORT int pthread_cond_wait(pthread_cond_t *c, pthread_mutex_t *m)
{
	return wait_for_condition(c, m, NULL);
}

EXPORT int pthread_cond_timedwait(pthread_cond_t *c, pthread_mutex_t *m, const struct timespec *t)
{
	return wait_for_condition(c, m, t);
}

EXPORT int pthread_cond_clockwait(pthread_cond_t *c, pthread_mutex_t *m, clockid_t, const struct timespec *t)
{
	return wait_for_condition(c, m, t);
}

EXPORT int pthread_cond_signal(pthread_cond_t *c)
{
	wake(c, 1);
	return 0;
}

EXPORT int pthread_cond_broadcast(pthread_cond_t *c)
{
	wake(c, INT_MAX);
	return 0;
}

// The function may block, and other callers must then wait in the scheduler. The GNU C library
// sets bit 0 of the control word while the function runs.
EXPORT int pthread_once(pthread_once_t *once, void (*function)(void))
{
	while (*(volatile int *)once & 1)
		wait_for_lock(once, NEVER);
	return released(once, REAL(pthread_once)(once, function));
}

static int wait_for_semaphore(sem_t *s, int64_t deadline)
{
	while (sem_trywait(s) < 0)
		if (!wait_on(s, deadline))
			return fail(ETIMEDOUT);
	return 0;
}

EXPORT int sem_wait(sem_t *s)
{
	return wait_for_semaphore(s, NEVER);
}

EXPORT int sem_timedwait(sem_t *s, const struct timespec *t)
{
	return wait_for_semaphore(s, deadline_at(t));
}

EXPORT int sem_clockwait(sem_t *s, clockid_t, const struct timespec *t)
{
	return wait_for_semaphore(s, deadline_at(t));
}

EXPORT int sem_post(sem_t *s)
{
	wake(s, 1);
	return REAL(sem_post)(s);
}

// emulate_futex serves syscall(SYS_futex, ...), on which InnoDB, C++ and Rust build their locks.
long emulate_futex(uint32_t *word, int op, uint32_t value, const struct timespec *timeout)
{
	switch (op &= FUTEX_CMD_MASK) {
	case FUTEX_WAIT:
	case FUTEX_WAIT_BITSET:
		if (*word != value)
			return fail(EAGAIN);
		return wait_on(word, op == FUTEX_WAIT ? deadline_in(timeout) : deadline_at(timeout)) ? 0 : fail(ETIMEDOUT);
	case FUTEX_WAKE:
	case FUTEX_WAKE_BITSET:
		return wake(word, MIN(value, INT_MAX));
	default:
		return fail(ENOSYS);
	}
}

// Signals are not part of the ordered input, so a thread that waits for one waits until the parent
// asks the server to shut down. From then on it also gets those that the server sends to itself.

static bool terminating;
static int pending_signal;

void terminate(void)
{
	terminating = true;
	post_signal(SIGTERM);
}

// post_signal reports whether it has passed a signal to the thread that waits for one.
bool post_signal(int number)
{
	if (!terminating || number == 0 || number == SIGABRT || number == SIGSEGV)
		return false;
	pending_signal = number;
	wake(&pending_signal, 1);
	return true;
}

EXPORT int sigtimedwait(const sigset_t *, siginfo_t *info, const struct timespec *timeout)
{
	for (int64_t deadline = deadline_in(timeout); !pending_signal;)
		if (!wait_on(&pending_signal, deadline))
			return fail(EAGAIN);
	int number = pending_signal;
	pending_signal = 0;
	if (info)
		*info = (siginfo_t){.si_signo = number};
	return number;
}

EXPORT int sigwaitinfo(const sigset_t *set, siginfo_t *info)
{
	return sigtimedwait(set, info, NULL);
}

EXPORT int sigwait(const sigset_t *set, int *number)
{
	*number = sigtimedwait(set, NULL, NULL);
	return 0;
}

EXPORT int pause(void)
{
	wait_on(NULL, NEVER);
	return fail(EINTR);
}

EXPORT int sigsuspend(const sigset_t *)
{
	return pause();
}
