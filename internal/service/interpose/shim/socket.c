// Sockets. None is real. Connections arrive at the first TCP socket on which the server listens,
// and outgoing connections are refused.
#include "shim.h"

#include <netdb.h>
#include <netinet/in.h>

// Clients appear to come from an address that is reserved for documentation, so that they do not
// get the privileges of local users. The parent's own connections come from the loopback address.
#define CLIENT_ADDRESS 0xc0000201 // 192.0.2.1
#define INTERNAL (1ULL << 63)

#define BUCKETS 16381

// A connection is closed if the server leaves this much of its input unread.
#define MAX_UNREAD (1 << 30)

struct file *listener, *backlog;
bool serving;
static struct file **backlog_end = &backlog;
static struct file *connections[BUCKETS];

static struct file **find(uint64_t id)
{
	struct file **link = &connections[id % BUCKETS];
	while (*link && (*link)->id != id)
		link = &(*link)->next_in_bucket;
	return link;
}

void connection_open(uint64_t id, uint64_t credit)
{
	struct file **link = find(id);
	if (*link)
		return;
	struct file *f = *link = file_new(CONNECTION, false);
	f->id = id;
	f->credit = credit;
	f->type = SOCK_STREAM;
	*backlog_end = f;
	backlog_end = &f->next_in_backlog;
	if (listener)
		notify(listener);
}

void connection_credit(uint64_t id, uint64_t credit)
{
	struct file *f = *find(id);
	if (f) {
		f->credit += credit;
		notify(f);
	}
}

static void reset(struct file *f)
{
	f->eof = f->reset = true;
	notify(f);
}

// connection_reset ends a connection in both directions. The identifier 0 stands for all clients.
void connection_reset(uint64_t id)
{
	if (id != 0 && *find(id))
		reset(*find(id));
	for (int i = 0; id == 0 && i < BUCKETS; i++)
		for (struct file *f = connections[i]; f; f = f->next_in_bucket)
			if (!(f->id & INTERNAL))
				reset(f);
}

void connection_data(uint64_t id, const void *data, size_t size)
{
	struct file *f = *find(id);
	if (!f || f->eof)
		return;
	if (f->tail - f->head > MAX_UNREAD)
		file_shut(f);
	else
		file_append(f, data, size);
}

void connection_eof(uint64_t id)
{
	struct file *f = *find(id);
	if (f) {
		f->eof = true;
		notify(f);
	}
}

// connection_forget tells the parent that the server has closed f. Later input is ignored.
void connection_forget(struct file *f)
{
	*find(f->id) = f->next_in_bucket;
	emit(REC_CLOSE, f->id);
	f->eof = true;
	notify(f);
}

static int copy_address(const void *address, socklen_t size, struct sockaddr *to, socklen_t *to_size)
{
	if (to && to_size) {
		memcpy(to, address, MIN(size, *to_size));
		*to_size = size;
	}
	return 0;
}

static int peer_address(struct file *f, struct sockaddr *to, socklen_t *size)
{
	uint32_t host = htonl(f->id & INTERNAL ? INADDR_LOOPBACK : CLIENT_ADDRESS);
	uint16_t port = htons(1024 + f->id % 64507);
	if (f->address.ss_family == AF_INET6) {
		struct sockaddr_in6 a = {.sin6_family = AF_INET6, .sin6_port = port};
		a.sin6_addr.s6_addr32[2] = htonl(0xffff);
		a.sin6_addr.s6_addr32[3] = host;
		return copy_address(&a, sizeof a, to, size);
	}
	struct sockaddr_in a = {.sin_family = AF_INET, .sin_port = port, .sin_addr = {host}};
	return copy_address(&a, sizeof a, to, size);
}

EXPORT int socket(int family, int type, int)
{
	if (family != AF_INET && family != AF_INET6 && family != AF_UNIX)
		return fail(EAFNOSUPPORT);
	struct file *f = file_new(SOCKET, type & SOCK_NONBLOCK);
	f->type = type & ~(SOCK_NONBLOCK | SOCK_CLOEXEC);
	f->address.ss_family = family;
	f->address_size = family == AF_INET6 ? sizeof(struct sockaddr_in6) : sizeof(struct sockaddr_in);
	return file_install(f);
}

EXPORT int socketpair(int, int type, int, int fds[2])
{
	return file_pair(fds, type & SOCK_NONBLOCK);
}

EXPORT int bind(int fd, const struct sockaddr *address, socklen_t size)
{
	struct file *f = file_of(fd);
	if (!f)
		return fail(ENOTSOCK);
	f->address_size = MIN(size, sizeof f->address);
	memcpy(&f->address, address, f->address_size);
	return 0;
}

EXPORT int listen(int fd, int)
{
	struct file *f = file_of(fd);
	if (!f)
		return fail(ENOTSOCK);
	if (!listener && f->kind == SOCKET && f->type == SOCK_STREAM && f->address.ss_family != AF_UNIX) {
		listener = f;
		notify(f);
	}
	return 0;
}

EXPORT int connect(int, const struct sockaddr *, socklen_t)
{
	return fail(ECONNREFUSED);
}

EXPORT int accept4(int fd, struct sockaddr *address, socklen_t *size, int flags)
{
	struct file *l;
	while ((l = file_of(fd)) && l->kind == SOCKET && !file_events(l)) {
		if (l->nonblocking)
			return fail(EAGAIN);
		serving |= l == listener;
		wait_on(l, NEVER);
	}
	if (!l || l->kind != SOCKET)
		return fail(EINVAL);
	if (forked) // the parent would accept the same connection
		return fail(EPERM);
	struct file *f = backlog;
	if (!(backlog = f->next_in_backlog))
		backlog_end = &backlog;
	f->nonblocking = flags & SOCK_NONBLOCK;
	f->address = l->address;
	f->address_size = l->address_size;
	peer_address(f, address, size);
	note_progress();
	// Without a free descriptor the connection is closed: the server would retry without end.
	fd = file_install(f);
	return fd < 0 ? fail(ECONNABORTED) : fd;
}

EXPORT int accept(int fd, struct sockaddr *address, socklen_t *size)
{
	return accept4(fd, address, size, 0);
}

void shutdown_file(struct file *f, int how)
{
	journal_add(SHUT, f, NULL, 0, how);
	if (how != SHUT_RD)
		file_shut(f);
	if (how != SHUT_WR) {
		f->eof = true;
		notify(f);
	}
}

EXPORT int shutdown(int fd, int how)
{
	struct file *f = file_of(fd);
	if (!f)
		return fail(ENOTSOCK);
	shutdown_file(f, how);
	return 0;
}

EXPORT int getsockname(int fd, struct sockaddr *address, socklen_t *size)
{
	struct file *f = file_of(fd);
	return f ? copy_address(&f->address, f->address_size, address, size) : fail(ENOTSOCK);
}

EXPORT int getpeername(int fd, struct sockaddr *address, socklen_t *size)
{
	struct file *f = file_of(fd);
	return f && f->kind == CONNECTION ? peer_address(f, address, size) : fail(ENOTCONN);
}

EXPORT int setsockopt(int fd, int, int, const void *, socklen_t)
{
	return file_of(fd) ? 0 : fail(ENOTSOCK);
}

EXPORT int getsockopt(int fd, int level, int name, void *value, socklen_t *size)
{
	struct file *f = file_of(fd);
	if (!f)
		return fail(ENOTSOCK);
	int n = 0;
	if (level == SOL_SOCKET && name == SO_TYPE)
		n = f->type;
	else if (level == SOL_SOCKET && (name == SO_SNDBUF || name == SO_RCVBUF))
		n = 1 << 20;
	memset(value, 0, *size);
	memcpy(value, &n, MIN(*size, sizeof n));
	return 0;
}

EXPORT ssize_t recvfrom(int fd, void *buffer, size_t size, int flags, struct sockaddr *, socklen_t *address_size)
{
	struct file *f = file_of(fd);
	if (address_size)
		*address_size = 0;
	return f ? file_read(f, &(struct iovec){buffer, size}, 1, flags) : fail(ENOTSOCK);
}

EXPORT ssize_t recv(int fd, void *buffer, size_t size, int flags)
{
	return recvfrom(fd, buffer, size, flags, NULL, NULL);
}

EXPORT ssize_t __recv_chk(int fd, void *buffer, size_t size, size_t capacity, int flags)
{
	if (size > capacity)
		abort();
	return recv(fd, buffer, size, flags);
}

EXPORT ssize_t __recvfrom_chk(int fd, void *buffer, size_t size, size_t capacity, int flags, struct sockaddr *address,
			      socklen_t *address_size)
{
	if (size > capacity)
		abort();
	return recvfrom(fd, buffer, size, flags, address, address_size);
}

EXPORT ssize_t recvmsg(int fd, struct msghdr *m, int flags)
{
	struct file *f = file_of(fd);
	m->msg_namelen = m->msg_controllen = m->msg_flags = 0;
	return f ? file_read(f, m->msg_iov, m->msg_iovlen, flags) : fail(ENOTSOCK);
}

EXPORT ssize_t send(int fd, const void *buffer, size_t size, int flags)
{
	struct file *f = file_of(fd);
	return f ? file_write(f, &(struct iovec){(void *)buffer, size}, 1, flags) : fail(ENOTSOCK);
}

EXPORT ssize_t sendto(int fd, const void *buffer, size_t size, int flags, const struct sockaddr *, socklen_t)
{
	return send(fd, buffer, size, flags);
}

EXPORT ssize_t sendmsg(int fd, const struct msghdr *m, int flags)
{
	struct file *f = file_of(fd);
	return f ? file_write(f, m->msg_iov, m->msg_iovlen, flags) : fail(ENOTSOCK);
}

// Name servers and network interfaces differ between machines, so only localhost resolves.

EXPORT int getaddrinfo(const char *host, const char *service, const struct addrinfo *hints, struct addrinfo **result)
{
	struct addrinfo numeric = hints ? *hints : (struct addrinfo){0};
	numeric.ai_flags = (numeric.ai_flags & ~AI_ADDRCONFIG) | AI_NUMERICHOST;
	if (host && strcmp(host, "localhost") == 0)
		host = numeric.ai_family == AF_INET6 ? "::1" : "127.0.0.1";
	if (!host && numeric.ai_family == AF_UNSPEC)
		numeric.ai_family = AF_INET; // the order of several results depends on the routes
	return REAL(getaddrinfo)(host, service, &numeric, result);
}

EXPORT int getnameinfo(const struct sockaddr *address, socklen_t size, char *host, socklen_t host_size, char *service,
		       socklen_t service_size, int flags)
{
	return REAL(getnameinfo)(address, size, host, host_size, service, service_size, flags | NI_NUMERICHOST);
}
