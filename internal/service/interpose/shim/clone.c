// Copies of the running server, which the parent asks for between two steps. A clone is a second
// server with the same memory, which the parent uses for a digest and then kills. A checkpoint is a
// process that writes that memory to a file. Either way the server only pauses for a fork.
//
// One copy of a service takes a checkpoint while the others do not, so this must leave no trace in
// the server: it reads no clock, draws no random number and allocates nothing.
#include "shim.h"

#include <sched.h>

#define MAX_PASSED (FD_FIRST_FREE - FD_INPUT)

static enum record_kind purpose;
static int passed[MAX_PASSED], passed_count;
static long child; // its process identifier, or minus the error

// receive_descriptors takes those that the parent has sent with its request. The kernel drops them
// if the server has no free numbers.
static void receive_descriptors(void)
{
	_Alignas(struct cmsghdr) char control[CMSG_SPACE(sizeof passed)];
	struct msghdr m = {.msg_iov = &(struct iovec){&(char){0}, 1}, .msg_iovlen = 1, .msg_control = control,
			   .msg_controllen = sizeof control};
	if (SYS(recvmsg, FD_MAILBOX, &m, MSG_DONTWAIT) != 1)
		die("cannot receive descriptors from the parent process");
	struct cmsghdr *c = CMSG_FIRSTHDR(&m);
	passed_count = c ? (c->cmsg_len - CMSG_LEN(0)) / sizeof(int) : 0;
	if (c)
		memcpy(passed, CMSG_DATA(c), passed_count * sizeof(int));
	child = m.msg_flags & MSG_CTRUNC ? -EMFILE : 0;
}

// become_clone gives this process its own pipes and directory, and keeps it from the server's files.
static _Noreturn void become_clone(void)
{
	for (int i = 0; i < passed_count; i++) {
		SYS(dup3, passed[i], FD_INPUT + i, 0);
		SYS(close, passed[i]);
	}
	if (fchdir(FD_DIRECTORY) < 0 && errno != EACCES) // a server that has changed its user has no directory
		die("cannot enter the directory of the clone");
	int null = REAL(open)("/dev/null", O_RDWR);
	for (int fd = 0; fd < max_files; fd++) {
		bool own = fd == null || (fd >= FD_INPUT && fd < FD_FIRST_FREE) || file_of(fd);
		if (!own && SYS(fcntl, fd, F_GETFD) >= 0 && SYS(dup3, null, fd, 0) < 0)
			die("cannot detach the clone from the server's files");
	}
	SYS(close, null);
	report_in();
	thaw_threads();
}

static int run_child(void *)
{
	if (purpose == REC_CLONE)
		become_clone();
	for (int fd = FD_INPUT; fd < FD_DIRECTORY; fd++)
		SYS(close, fd);
	save_memory(passed[0]);
}

// The child belongs to the parent, so that the server never learns of it.
static void start_child(void)
{
	static _Alignas(16) char stack[128 << 10];
	if (child == 0 && purpose == REC_CHECKPOINT && !save_descriptors(passed[0]))
		child = -errno;
	if (child == 0 && (child = clone(run_child, stack + sizeof stack, CLONE_PARENT | SIGCHLD, NULL)) < 0)
		child = -errno;
	for (int i = 0; i < passed_count; i++)
		SYS(close, passed[i]);
	emit(REC_FORKED, child);
	flush();
}

// fork_server serves REC_CLONE or REC_CHECKPOINT. It also returns in the clone, and in a server that
// is restored from the checkpoint.
void fork_server(enum record_kind kind)
{
	purpose = kind;
	receive_descriptors();
	with_threads_frozen(start_child);
}
