// A server for the tests of the generic profile, with a thread for each connection. A request is
// one letter. With any argument it never listens.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <poll.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/random.h>
#include <sys/select.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static unsigned long state;

static void *stir(void *arg)
{
	pthread_mutex_lock(&lock);
	unsigned long before = state;
	usleep(300);
	state = before * 31 + (unsigned long)arg;
	pthread_mutex_unlock(&lock);
	return NULL;
}

static sem_t started;

static void *start_and_exit(void *arg)
{
	sem_post(&started);
	return arg;
}

// count_new_stacks returns how often a thread does not get the stack of the one that has just exited.
static unsigned long count_new_stacks(void)
{
	unsigned long n = 0;
	pthread_t last = 0, next;
	pthread_attr_t detached;
	pthread_attr_init(&detached);
	pthread_attr_setdetachstate(&detached, PTHREAD_CREATE_DETACHED);
	for (int i = 0; i < 5000; i++, last = next) {
		pthread_create(&next, &detached, start_and_exit, NULL);
		sem_wait(&started);
		n += i > 0 && next != last;
	}
	return n;
}

#define EXPECT(condition) \
	if (!(condition)) \
	return __LINE__

// in_child runs the statements in a child process, which exits with 0 unless they call _exit.
#define in_child(...) \
	({ \
		pid_t child = fork(); \
		if (child == 0) { \
			__VA_ARGS__; \
			_exit(0); \
		} \
		child; \
	})

static int exit_code(pid_t child)
{
	int status;
	return waitpid(child, &status, 0) == child && WIFEXITED(status) ? WEXITSTATUS(status) : -1;
}

// check_children returns the line of the first check that fails, or 0. A child writes "child " to the client.
static unsigned long check_children(int client)
{
	int p[2], counter = eventfd(0, 0);
	char text[16];
	eventfd_t count;
	EXPECT(exit_code(in_child(_exit(write(client, "child ", 6) != 6))) == 0);

	// The output of a child and of its own child arrives, although they have closed the reading end.
	EXPECT(pipe(p) == 0);
	EXPECT(exit_code(in_child(close(p[0]); eventfd_write(counter, 3); send(p[1], "a", 1, 0);
				  in_child(send(p[1], "b", 1, 0)))) == 0);
	EXPECT(read(p[0], text, sizeof text) == 2 && memcmp(text, "ab", 2) == 0);
	EXPECT(eventfd_read(counter, &count) == 0 && count == 3);

	// What a child has read is gone.
	EXPECT(write(p[1], "cd", 2) == 2);
	EXPECT(exit_code(in_child(_exit(read(p[0], text, 1) != 1))) == 0);
	EXPECT(read(p[0], text, sizeof text) == 1 && text[0] == 'd');

	// A write that bypasses the library fails.
	EXPECT(exit_code(in_child(_exit(dprintf(p[1], "lost") < 0 ? 0 : 1))) == 0);

	// A child that reads to the end is running while the pipe is open, and cannot get more input.
	pid_t reader = in_child(close(p[1]); _exit(read(p[0], text, 1)));
	EXPECT(waitpid(reader, NULL, WNOHANG) == 0);
	EXPECT(write(p[1], "late", 4) < 0 && errno == EPIPE);
	EXPECT(waitpid(reader, NULL, WNOHANG) == reader);

	EXPECT(socketpair(AF_UNIX, SOCK_STREAM, 0, p) == 0);
	EXPECT(exit_code(in_child(shutdown(p[1], SHUT_WR))) == 0);
	EXPECT(read(p[0], text, 1) == 0);
	return 0;
}

// flood_from_child returns the error with which a child's writes to the client end.
static unsigned long flood_from_child(int client)
{
	return exit_code(in_child(while (write(client, "x", 1) == 1); _exit(errno)));
}

static unsigned long serve(int fd, char request)
{
	unsigned long n = 0;
	pthread_t helper;
	struct timespec t;
	fd_set set;
	switch (request) {
	case 'g':
		return getrandom(&n, sizeof n, 0) < 0 ? 0 : n;
	case 'u':
		fd = open("/dev/urandom", O_RDONLY);
		return read(fd, &n, sizeof n) < 0 || close(fd) < 0 ? 0 : n;
	case 't':
		clock_gettime(CLOCK_REALTIME, &t);
		return t.tv_nsec + getpid();
	case 'm':
		pthread_create(&helper, NULL, stir, (void *)(long)fd);
		stir(NULL);
		pthread_join(helper, NULL);
		return state;
	case 'p':
		return poll(&(struct pollfd){fd, POLLIN, 0}, 1, 5);
	case 's':
		FD_ZERO(&set);
		FD_SET(fd, &set);
		return select(fd + 1, &set, NULL, NULL, &(struct timeval){0, 5000});
	case 'd':
		return count_new_stacks();
	case 'c':
		return check_children(fd);
	case 'f':
		return flood_from_child(fd);
	case 'x':
		fputs("asked to exit\n", stderr);
		exit(3);
	case 'h':
		for (;;)
			;
	}
	return 0;
}

static void *converse(void *arg)
{
	int fd = (long)arg;
	char request, reply[32];
	while (read(fd, &request, 1) == 1)
		if (request > ' ' && write(fd, reply, sprintf(reply, "%lx\r\n", serve(fd, request))) < 0)
			break;
	close(fd);
	return NULL;
}

int main(int argc, char **argv)
{
	while (argc > 1)
		sleep(10);
	int fd = socket(AF_INET, SOCK_STREAM, 0);
	struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(1)};
	if (bind(fd, (struct sockaddr *)&address, sizeof address) < 0 || listen(fd, 1) < 0)
		return 1;
	for (pthread_t t;; pthread_detach(t))
		pthread_create(&t, NULL, converse, (void *)(long)accept(fd, NULL, NULL));
}
