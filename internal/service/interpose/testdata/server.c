// A server for the tests of the generic profile, with a thread for each connection. A request is
// one letter. With any argument it never listens.
#define _GNU_SOURCE
#include <fcntl.h>
#include <netinet/in.h>
#include <poll.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>
#include <sys/select.h>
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
