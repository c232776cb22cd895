// Descriptors that exist only in this library: sockets, pipes, eventfds, epoll instances and the
// random devices. Each has a real descriptor of /dev/null, which reserves its number.
#include "shim.h"

#include <sys/eventfd.h>
#include <sys/ioctl.h>
#include <sys/sendfile.h>

#define MAX_TRANSFER 0x7ffff000 // bytes in one call, as in Linux
#define KEPT_CAPACITY (16 << 10) // a larger input buffer is freed when it is empty

static struct file *files[MAX_FILES];

struct file *file_new(enum file_kind kind, bool nonblocking)
{
	start();
	struct file *f = allocate(sizeof *f);
	f->kind = kind;
	f->nonblocking = nonblocking;
	f->references = 1;
	f->generation = generation;
	return f;
}

// file_of returns the file of fd, or NULL if fd is an ordinary descriptor.
struct file *file_of(int fd)
{
	return fd >= 0 && fd < MAX_FILES ? files[fd] : NULL;
}

// open_placeholder returns a descriptor that reserves a number. Its access mode allows neither reads nor writes.
// So a caller that bypasses this library, such as stdio or another program, gets an error and loses no data.
int open_placeholder(void)
{
	return SYS(openat, AT_FDCWD, "/dev/null", O_ACCMODE | O_CLOEXEC);
}

// file_install returns a descriptor that takes over the reference to f, or releases f and fails.
int file_install(struct file *f)
{
	int fd = f->kind == RANDOM ? REAL(open)("/dev/urandom", O_RDWR | O_CLOEXEC) : open_placeholder();
	if (fd < 0) {
		file_release(f);
		return fail(EMFILE);
	}
	files[fd] = f;
	return fd;
}

// file_shut ends the output of f.
void file_shut(struct file *f)
{
	if (f->shut)
		return;
	f->shut = true;
	end_children_waiting_for(f);
	if (f->kind == CONNECTION) {
		connection_forget(f);
	} else if (f->peer) {
		f->peer->eof = true;
		notify(f->peer);
	}
}

void file_release(struct file *f)
{
	if (--f->references > 0)
		return;
	if (inherited(f)) { // the parent still has it
		if (f->peer && !f->peer->eof)
			f->peer->eof = f->peer->presumed_eof = true;
		return;
	}
	file_shut(f);
	unwatch(f);
	if (f->peer)
		f->peer->peer = NULL;
	if (f == listener)
		listener = NULL;
	free(f->input);
	free(f);
}

void file_append(struct file *f, const void *data, size_t size)
{
	if (size == 0)
		return;
	if (size > f->capacity - f->tail) {
		size_t unread = f->tail - f->head;
		f->capacity = MAX(2 * unread + size, 256);
		char *input = malloc(f->capacity);
		if (!input)
			die("out of memory");
		if (unread > 0)
			memcpy(input, f->input + f->head, unread);
		free(f->input);
		f->input = input;
		f->head = 0;
		f->tail = unread;
	}
	memcpy(f->input + f->tail, data, size);
	f->tail += size;
	notify(f);
}

static bool is_full(struct file *f)
{
	return f->kind == CONNECTION && f->credit == 0 && !f->shut && !f->reset;
}

// file_events returns the events of poll(2) that hold for f.
int file_events(struct file *f)
{
	switch (f->kind) {
	case SOCKET:
		return f == listener && backlog ? POLLIN : 0;
	case CONNECTION:
	case PIPE:
		if (f->eof)
			return POLLIN | POLLRDHUP | (is_full(f) ? 0 : POLLOUT) | (f->shut || f->reset ? POLLHUP : 0);
		return (f->head < f->tail ? POLLIN : 0) | (is_full(f) ? 0 : POLLOUT);
	case EVENTFD:
		return POLLOUT | (f->count > 0 ? POLLIN : 0);
	case EPOLL:
		return f->first_ready ? POLLIN : 0;
	default:
		return POLLIN | POLLOUT;
	}
}

static size_t read_input(struct file *f, const struct iovec *iov, int count, bool peek)
{
	size_t total = 0, available = MIN(f->tail - f->head, MAX_TRANSFER);
	for (int i = 0; i < count && total < available; i++) {
		size_t n = MIN(iov[i].iov_len, available - total);
		memcpy(iov[i].iov_base, f->input + f->head + total, n);
		total += n;
	}
	if (available == 0 && f->presumed_eof) {
		f->presumed_eof = false;
		journal_add(SAW_END, f, NULL, 0, 0);
	}
	if (!peek && total > 0) {
		note_progress();
		file_consume(f, total);
	}
	return total;
}

// file_consume removes bytes from the input of f, or lowers the count of an eventfd.
void file_consume(struct file *f, uint64_t amount)
{
	journal_add(CONSUMED, f, NULL, 0, amount);
	if (f->kind == EVENTFD) {
		f->count -= amount;
		return;
	}
	f->head += amount;
	if (f->head == f->tail) {
		f->head = f->tail = 0;
		if (f->capacity > KEPT_CAPACITY) {
			free(f->input);
			f->input = NULL;
			f->capacity = 0;
		}
	}
}

static ssize_t read_ready(struct file *f, const struct iovec *iov, int count, int flags)
{
	if (f->kind == CONNECTION || f->kind == PIPE)
		return read_input(f, iov, count, flags & MSG_PEEK);
	if (f->kind == RANDOM && count > 0) {
		random_fill(iov->iov_base, iov->iov_len);
		return iov->iov_len;
	}
	if (f->kind != EVENTFD || count == 0 || iov->iov_len < sizeof f->count)
		return fail(EINVAL);
	uint64_t n = f->type & EFD_SEMAPHORE ? 1 : f->count;
	file_consume(f, n);
	memcpy(iov->iov_base, &n, sizeof n);
	return sizeof n;
}

// file_read is recvmsg for any file.
ssize_t file_read(struct file *f, const struct iovec *iov, int count, int flags)
{
	f->references++; // another thread may close the descriptor meanwhile
	while (!(file_events(f) & POLLIN) && !f->nonblocking && !(flags & MSG_DONTWAIT))
		wait_on(f, NEVER);
	ssize_t n = file_events(f) & POLLIN ? read_ready(f, iov, count, flags) : fail(EAGAIN);
	file_release(f);
	return n;
}

// write_output writes as far as the connection's credit goes, and waits for more if it may block. A child gets
// no more credit, because its parent is waiting for it.
static ssize_t write_output(struct file *f, const struct iovec *iov, size_t size, bool block)
{
	size_t done = 0;
	if (forked && is_full(f) && size > 0)
		return fail(ENOBUFS);
	block = block && !forked;
	f->references++;
	while (done < size && !f->shut && !f->reset && (block || !is_full(f))) {
		size_t n = MIN(size - done, f->credit);
		if (n == 0) {
			wait_on(f, NEVER);
			continue;
		}
		note_progress();
		if (forked)
			journal_add(WROTE, f, iov, done, n);
		else
			emit_data(f->id, iov, done, n);
		f->credit -= n;
		done += n;
	}
	int error = is_full(f) ? EAGAIN : EPIPE;
	file_release(f);
	return done > 0 || size == 0 ? (ssize_t)done : fail(error);
}

// file_write is sendmsg for any file.
ssize_t file_write(struct file *f, const struct iovec *iov, int count, int flags)
{
	size_t size = 0;
	for (int i = 0; i < count; i++)
		size += iov[i].iov_len;
	if (inherited(f) && size > journal_room())
		return fail(ENOBUFS);
	if (f->kind == CONNECTION)
		return write_output(f, iov, MIN(size, MAX_TRANSFER), !f->nonblocking && !(flags & MSG_DONTWAIT));
	if (f->reader_gone)
		end_children_waiting_for(f);
	if (f->shut || f->reader_gone || (f->kind == PIPE && !f->peer))
		return fail(EPIPE);
	note_progress();
	uint64_t n;
	switch (f->kind) {
	case PIPE:
		journal_add(WROTE, f, iov, 0, size);
		for (int i = 0; i < count; i++)
			file_append(f->peer, iov[i].iov_base, iov[i].iov_len);
		return size;
	case EVENTFD:
		if (count == 0 || iov->iov_len < sizeof n)
			return fail(EINVAL);
		journal_add(WROTE, f, iov, 0, sizeof n);
		memcpy(&n, iov->iov_base, sizeof n);
		f->count += n;
		notify(f);
		return sizeof n;
	case RANDOM:
		return size;
	default:
		return fail(ENOTCONN);
	}
}

EXPORT ssize_t read(int fd, void *buffer, size_t size)
{
	struct file *f = file_of(fd);
	return f ? file_read(f, &(struct iovec){buffer, size}, 1, 0) : REAL(read)(fd, buffer, size);
}

EXPORT ssize_t __read_chk(int fd, void *buffer, size_t size, size_t capacity)
{
	if (size > capacity)
		abort();
	return read(fd, buffer, size);
}

EXPORT ssize_t readv(int fd, const struct iovec *iov, int count)
{
	struct file *f = file_of(fd);
	return f ? file_read(f, iov, count, 0) : REAL(readv)(fd, iov, count);
}

EXPORT ssize_t write(int fd, const void *buffer, size_t size)
{
	struct file *f = file_of(fd);
	return f ? file_write(f, &(struct iovec){(void *)buffer, size}, 1, 0) : REAL(write)(fd, buffer, size);
}

EXPORT ssize_t writev(int fd, const struct iovec *iov, int count)
{
	struct file *f = file_of(fd);
	return f ? file_write(f, iov, count, 0) : REAL(writev)(fd, iov, count);
}

EXPORT ssize_t sendfile(int to, int from, off_t *offset, size_t size)
{
	if (!file_of(to))
		return REAL(sendfile)(to, from, offset, size);
	char buffer[16 << 10]; // not static, because the write may wait
	off_t first = offset ? *offset : lseek(from, 0, SEEK_CUR);
	size_t total = 0;
	ssize_t n = 0;
	while (total < size && (n = pread(from, buffer, MIN(size - total, sizeof buffer), first + total)) > 0 &&
	       (n = write(to, buffer, n)) > 0)
		total += n;
	if (offset)
		*offset += total;
	else
		lseek(from, total, SEEK_CUR);
	return total > 0 ? (ssize_t)total : n;
}
ALIAS(sendfile64, sendfile);

EXPORT ssize_t splice(int from, loff_t *from_offset, int to, loff_t *to_offset, size_t size, unsigned flags)
{
	if (file_of(from) || file_of(to))
		return fail(EINVAL);
	return REAL(splice)(from, from_offset, to, to_offset, size, flags);
}

// assign makes fd, if it is valid, a further descriptor of f, which may be NULL. It returns fd.
static int assign(int fd, struct file *f)
{
	if (fd < 0 || fd >= MAX_FILES)
		return fd;
	struct file *old = files[fd];
	files[fd] = f;
	if (f)
		f->references++;
	if (old)
		file_release(old);
	return fd;
}

static bool reserved(int fd)
{
	return fd >= FD_INPUT && fd < FD_FIRST_FREE && (!forked || fd == FD_DIRECTORY);
}

EXPORT int close(int fd)
{
	return reserved(fd) ? 0 : REAL(close)(assign(fd, NULL));
}

EXPORT int dup(int fd)
{
	return assign(REAL(dup)(fd), file_of(fd));
}

EXPORT int dup2(int fd, int to)
{
	return reserved(to) ? fail(EBUSY) : assign(REAL(dup2)(fd, to), file_of(fd));
}

EXPORT int dup3(int fd, int to, int flags)
{
	return reserved(to) ? fail(EBUSY) : assign(REAL(dup3)(fd, to, flags), file_of(fd));
}

EXPORT int fcntl(int fd, int command, ...)
{
	va_list args;
	va_start(args, command);
	long arg = va_arg(args, long);
	va_end(args);

	struct file *f = file_of(fd);
	if (f && command == F_GETFL)
		return O_RDWR | (f->nonblocking ? O_NONBLOCK : 0);
	if (f && command == F_SETFL) {
		f->nonblocking = arg & O_NONBLOCK;
		return 0;
	}
	int result = REAL(fcntl)(fd, command, arg);
	return command == F_DUPFD || command == F_DUPFD_CLOEXEC ? assign(result, f) : result;
}
ALIAS(fcntl64, fcntl);

EXPORT int ioctl(int fd, unsigned long request, ...)
{
	va_list args;
	va_start(args, request);
	int *arg = va_arg(args, int *);
	va_end(args);

	struct file *f = file_of(fd);
	if (f && request == FIONBIO)
		f->nonblocking = *arg;
	else if (f && request == FIONREAD)
		*arg = MIN(f->tail - f->head, INT_MAX);
	else if (f && request == TIOCOUTQ)
		*arg = 0;
	else
		return REAL(ioctl)(fd, request, arg);
	return 0;
}

// file_pair creates the two ends of a pipe, which works in both directions.
int file_pair(int fds[2], bool nonblocking)
{
	struct file *a = file_new(PIPE, nonblocking), *b = file_new(PIPE, nonblocking);
	a->peer = b;
	b->peer = a;
	fds[0] = file_install(a);
	fds[1] = file_install(b);
	if (fds[0] >= 0 && fds[1] >= 0)
		return 0;
	close(MAX(fds[0], fds[1]));
	return fail(EMFILE);
}

EXPORT int pipe(int fds[2])
{
	return file_pair(fds, false);
}

EXPORT int pipe2(int fds[2], int flags)
{
	return file_pair(fds, flags & O_NONBLOCK);
}

EXPORT int eventfd(unsigned count, int flags)
{
	struct file *f = file_new(EVENTFD, flags & EFD_NONBLOCK);
	f->count = count;
	f->type = flags;
	return file_install(f);
}

EXPORT int eventfd_read(int fd, eventfd_t *n)
{
	return read(fd, n, sizeof *n) < 0 ? -1 : 0;
}

EXPORT int eventfd_write(int fd, eventfd_t n)
{
	return write(fd, &n, sizeof n) < 0 ? -1 : 0;
}
