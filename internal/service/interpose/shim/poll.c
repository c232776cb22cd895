// Readiness: epoll, poll and select. epoll reports files in the order in which they became ready.
#include "shim.h"

#include <sys/epoll.h>
#include <sys/select.h>

// A server that polls in a loop would never let a step end. After so many polls without input or
// output it rests until the next step: soon if nothing is ready, later if it ignores what is.
#define MAX_EMPTY_POLLS 16
#define MAX_IGNORED_POLLS 10000

// A watch is the interest of an epoll instance in a file.
struct watch {
	struct file *epoll, *file;
	int fd;
	struct epoll_event event;
	struct watch *next; // of the same file
	bool queued;        // in the ready list of epoll; the file may have been read since
	struct watch *next_ready, *previous_ready;
};

int idle_polls;
static char pollers; // the address on which poll and select wait

static void enqueue(struct watch *w)
{
	struct file *e = w->epoll;
	w->queued = true;
	w->next_ready = NULL;
	w->previous_ready = e->last_ready;
	*(e->last_ready ? &e->last_ready->next_ready : &e->first_ready) = w;
	e->last_ready = w;
}

static void dequeue(struct watch *w)
{
	struct file *e = w->epoll;
	if (!w->queued)
		return;
	w->queued = false;
	*(w->previous_ready ? &w->previous_ready->next_ready : &e->first_ready) = w->next_ready;
	*(w->next_ready ? &w->next_ready->previous_ready : &e->last_ready) = w->previous_ready;
}

static uint32_t pending(struct watch *w)
{
	return w->event.events ? file_events(w->file) & (w->event.events | EPOLLHUP) : 0;
}

static void check(struct watch *w)
{
	if (!w->queued && pending(w)) {
		enqueue(w);
		notify(w->epoll);
	}
}

// notify wakes the threads that may be waiting for the state of f, which has changed.
void notify(struct file *f)
{
	for (struct watch *w = f->watches; w; w = w->next)
		check(w);
	wake(f, INT_MAX);
	wake(&pollers, INT_MAX);
}

static void remove_watch(struct watch **link)
{
	struct watch *w = *link;
	*link = w->next;
	dequeue(w);
	w->epoll->watched_listeners -= w->file->kind == SOCKET;
	file_release(w->epoll);
	free(w);
}

// unwatch removes f, which is being closed, from all epoll instances.
void unwatch(struct file *f)
{
	while (f->watches)
		remove_watch(&f->watches);
}

// pace counts a poll and returns the deadline up to which it may wait.
static int64_t pace(int64_t deadline)
{
	if (++idle_polls > MAX_IGNORED_POLLS)
		wait_on(NULL, horizon + 1);
	if (deadline > now)
		return deadline;
	yield();
	return idle_polls > MAX_EMPTY_POLLS ? MAX(now, horizon) + 1 : 0;
}

static int64_t deadline_in_ms(int ms)
{
	return ms < 0 ? NEVER : deadline_in(&(struct timespec){ms / 1000, ms % 1000 * MILLISECOND});
}

EXPORT int epoll_create1(int)
{
	return file_install(file_new(EPOLL, false));
}
ALIAS(epoll_create, epoll_create1);

EXPORT int epoll_ctl(int epoll, int op, int fd, struct epoll_event *event)
{
	struct file *e = file_of(epoll), *f = file_of(fd);
	if (!e || e->kind != EPOLL || e == f)
		return fail(EINVAL);
	if (!f) // a real descriptor, such as a signalfd, is never ready
		return REAL(fcntl)(fd, F_GETFD) < 0 ? -1 : 0;
	struct watch **link = &f->watches;
	while (*link && ((*link)->epoll != e || (*link)->fd != fd))
		link = &(*link)->next;
	if ((op == EPOLL_CTL_ADD) == (*link != NULL))
		return fail(*link ? EEXIST : ENOENT);
	if (op == EPOLL_CTL_DEL) {
		remove_watch(link);
		return 0;
	}
	if (op == EPOLL_CTL_ADD) {
		*link = allocate(sizeof **link);
		**link = (struct watch){.epoll = e, .file = f, .fd = fd};
		e->references++;
		e->watched_listeners += f->kind == SOCKET;
	}
	(*link)->event = *event;
	check(*link);
	return 0;
}

static int collect(struct file *e, struct epoll_event *events, int max)
{
	int n = 0;
	struct watch *last = e->last_ready, *w = NULL;
	while (w != last && n < max) {
		dequeue(w = e->first_ready);
		uint32_t ready = pending(w);
		if (!ready)
			continue;
		events[n++] = (struct epoll_event){ready, w->event.data};
		if (w->event.events & EPOLLONESHOT)
			w->event.events = 0;
		else if (!(w->event.events & EPOLLET))
			enqueue(w);
	}
	return n;
}

static int wait_for_events(int epoll, struct epoll_event *events, int max, int64_t deadline)
{
	struct file *e = file_of(epoll);
	if (!e || e->kind != EPOLL || max <= 0)
		return fail(EINVAL);
	serving |= listener && e->watched_listeners > 0 && deadline > now;
	e->references++;
	deadline = pace(deadline);
	int n;
	while ((n = collect(e, events, max)) == 0 && deadline > now)
		wait_on(e, deadline);
	file_release(e);
	return n;
}

EXPORT int epoll_wait(int epoll, struct epoll_event *events, int max, int ms)
{
	return wait_for_events(epoll, events, max, deadline_in_ms(ms));
}
ALIAS(epoll_pwait, epoll_wait);

EXPORT int epoll_pwait2(int epoll, struct epoll_event *events, int max, const struct timespec *t, const sigset_t *)
{
	return wait_for_events(epoll, events, max, deadline_in(t));
}

struct poll_set {
	struct pollfd *fds;
	nfds_t size;
};

// scan fills in revents and returns the number of ready descriptors.
static int scan(struct poll_set *s)
{
	int n = 0;
	for (struct pollfd *p = s->fds; p < s->fds + s->size; p++) {
		struct file *f = file_of(p->fd);
		p->revents = f ? file_events(f) & (p->events | POLLHUP) : 0;
		if (!f && p->fd >= 0)
			REAL(poll)(p, 1, 0);
		n += p->revents != 0;
	}
	return n;
}

static bool any_ready(void *set)
{
	return scan(set) > 0;
}

static int wait_for_set(struct poll_set s, int64_t deadline)
{
	for (nfds_t i = 0; i < s.size && !serving; i++)
		serving = listener && file_of(s.fds[i].fd) == listener && deadline > now;
	deadline = pace(deadline);
	int n;
	while ((n = scan(&s)) == 0 && deadline > now)
		wait_until(&pollers, deadline, any_ready, &s);
	return n;
}

EXPORT int poll(struct pollfd *fds, nfds_t size, int ms)
{
	return wait_for_set((struct poll_set){fds, size}, deadline_in_ms(ms));
}
ALIAS(__poll_chk, poll);

EXPORT int ppoll(struct pollfd *fds, nfds_t size, const struct timespec *t, const sigset_t *)
{
	return wait_for_set((struct poll_set){fds, size}, deadline_in(t));
}
ALIAS(__ppoll_chk, ppoll);

static int mark(fd_set *set, int fd, bool ready)
{
	if (set && !ready)
		FD_CLR(fd, set);
	return set && FD_ISSET(fd, set);
}

EXPORT int pselect(int limit, fd_set *in, fd_set *out, fd_set *except, const struct timespec *t, const sigset_t *)
{
	struct pollfd fds[FD_SETSIZE];
	nfds_t size = 0;
	for (int fd = 0; fd < MIN(limit, FD_SETSIZE); fd++) {
		short events = (in && FD_ISSET(fd, in) ? POLLIN : 0) | (out && FD_ISSET(fd, out) ? POLLOUT : 0);
		if (events)
			fds[size++] = (struct pollfd){fd, events, 0};
		mark(except, fd, false);
	}
	wait_for_set((struct poll_set){fds, size}, deadline_in(t));
	int n = 0;
	for (struct pollfd *p = fds; p < fds + size; p++)
		n += mark(in, p->fd, p->revents & (POLLIN | POLLHUP)) + mark(out, p->fd, p->revents & POLLOUT);
	return n;
}

EXPORT int select(int limit, fd_set *in, fd_set *out, fd_set *except, struct timeval *t)
{
	if (!t)
		return pselect(limit, in, out, except, NULL, NULL);
	int n = pselect(limit, in, out, except, &(struct timespec){t->tv_sec, t->tv_usec * MICROSECOND}, NULL);
	if (n == 0)
		*t = (struct timeval){0, 0};
	return n;
}
