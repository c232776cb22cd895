// Clocks and sleeps. Time is that of the current step, plus a little for every reading.
#include "shim.h"

#include <sys/resource.h>
#include <sys/time.h>
#include <sys/times.h>

// A reading costs less than the work that servers do between two readings, so the clock does not
// outrun the steps, and yet a loop that runs for a given time ends.
#define READING 250

// A thread that reads nothing but the monotonic clock is timing a computation, as Redis does with a
// script. Its readings cost more, so that its time limit expires in about that much real time.
#define TIMING_STREAK 256
#define TIMING_READING (250 * MICROSECOND)

// A step includes the timers of the next millisecond, so that short sleeps need no further step.
#define LOOKAHEAD MILLISECOND

int64_t now, horizon;
static int streak;

void clock_step(int64_t time)
{
	now = MAX(now, time);
	horizon = MAX(now, time + LOOKAHEAD);
	note_progress();
}

// note_progress records that the server is not spinning.
void note_progress(void)
{
	streak = 0;
	idle_polls = 0;
}

static int64_t read_clock(bool monotonic)
{
	if (!scheduled())
		return now;
	streak = monotonic ? MIN(streak + 1, TIMING_STREAK) : 0;
	return now += streak == TIMING_STREAK ? TIMING_READING : READING;
}

int64_t deadline_at(const struct timespec *time)
{
	if (!time || time->tv_sec >= NEVER / SECOND - 1)
		return NEVER;
	return time->tv_sec < 0 ? 0 : time->tv_sec * SECOND + time->tv_nsec;
}

int64_t deadline_in(const struct timespec *duration)
{
	start();
	int64_t d = deadline_at(duration);
	return d > NEVER - now ? NEVER : now + d;
}

EXPORT int clock_gettime(clockid_t clock, struct timespec *t)
{
	int64_t time = read_clock(clock == CLOCK_MONOTONIC);
	if (clock == CLOCK_PROCESS_CPUTIME_ID || clock == CLOCK_THREAD_CPUTIME_ID || clock < 0)
		time = 0;
	*t = (struct timespec){time / SECOND, time % SECOND};
	return 0;
}

// The resolution of the coarse clocks depends on the kernel, and libevent chooses a clock by it.
EXPORT int clock_getres(clockid_t, struct timespec *t)
{
	if (t)
		*t = (struct timespec){0, 1};
	return 0;
}

EXPORT int gettimeofday(struct timeval *t, void *zone)
{
	int64_t time = read_clock(false);
	*t = (struct timeval){time / SECOND, time % SECOND / MICROSECOND};
	if (zone)
		memset(zone, 0, sizeof(struct timezone));
	return 0;
}

EXPORT time_t time(time_t *t)
{
	time_t seconds = read_clock(false) / SECOND;
	if (t)
		*t = seconds;
	return seconds;
}

EXPORT int timespec_get(struct timespec *t, int base)
{
	clock_gettime(CLOCK_REALTIME, t);
	return base;
}

// The server uses no processor time.

EXPORT clock_t clock(void)
{
	return 0;
}

EXPORT clock_t times(struct tms *t)
{
	if (t)
		memset(t, 0, sizeof *t);
	return read_clock(false) / (10 * MILLISECOND);
}

EXPORT int getrusage(__rusage_who_t, struct rusage *usage)
{
	memset(usage, 0, sizeof *usage);
	return 0;
}

EXPORT int clock_nanosleep(clockid_t, int flags, const struct timespec *t, struct timespec *)
{
	wait_on(NULL, flags & TIMER_ABSTIME ? deadline_at(t) : deadline_in(t));
	return 0;
}

EXPORT int nanosleep(const struct timespec *duration, struct timespec *)
{
	wait_on(NULL, deadline_in(duration));
	return 0;
}

EXPORT int usleep(useconds_t n)
{
	return nanosleep(&(struct timespec){n / 1000000, n % 1000000 * MICROSECOND}, NULL);
}

EXPORT unsigned sleep(unsigned seconds)
{
	return nanosleep(&(struct timespec){seconds, 0}, NULL);
}

// Timers that raise signals would interrupt each copy at a different instruction. They never fire.

EXPORT unsigned alarm(unsigned)
{
	return 0;
}

EXPORT int setitimer(__itimer_which_t, const struct itimerval *, struct itimerval *old)
{
	if (old)
		memset(old, 0, sizeof *old);
	return 0;
}

EXPORT int timer_create(clockid_t, struct sigevent *, timer_t *)
{
	return fail(ENOSYS);
}

EXPORT int timerfd_create(int, int)
{
	return fail(ENOSYS);
}
