//go:build linux && cgo && verbs

#include <arpa/inet.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>

#include <rdma/rdma_cma.h>

#include "ibv.h"

// The librdmacm entry points, in the order of the names in dfs_cm_load.
static struct {
	struct rdma_event_channel *(*create_event_channel)(void);
	void (*destroy_event_channel)(struct rdma_event_channel *);
	int (*create_id)(struct rdma_event_channel *, struct rdma_cm_id **, void *, enum rdma_port_space);
	int (*destroy_id)(struct rdma_cm_id *);
	int (*bind_addr)(struct rdma_cm_id *, struct sockaddr *);
	int (*resolve_addr)(struct rdma_cm_id *, struct sockaddr *, struct sockaddr *, int);
	int (*resolve_route)(struct rdma_cm_id *, int);
	int (*connect)(struct rdma_cm_id *, struct rdma_conn_param *);
	int (*listen)(struct rdma_cm_id *, int);
	int (*accept)(struct rdma_cm_id *, struct rdma_conn_param *);
	int (*reject)(struct rdma_cm_id *, const void *, uint8_t);
	int (*get_cm_event)(struct rdma_event_channel *, struct rdma_cm_event **);
	int (*ack_cm_event)(struct rdma_cm_event *);
	uint16_t (*get_src_port)(struct rdma_cm_id *);
} lib;

const char *dfs_cm_load(void) {
	static const char *const names[] = {
		"rdma_create_event_channel", "rdma_destroy_event_channel", "rdma_create_id", "rdma_destroy_id",
		"rdma_bind_addr", "rdma_resolve_addr", "rdma_resolve_route", "rdma_connect", "rdma_listen", "rdma_accept",
		"rdma_reject", "rdma_get_cm_event", "rdma_ack_cm_event", "rdma_get_src_port",
	};
	_Static_assert(sizeof(names) / sizeof(*names) == sizeof(lib) / sizeof(void *), "a name for each function");
	void *handle = dlopen("librdmacm.so.1", RTLD_NOW);
	if (!handle)
		return "the library librdmacm.so.1, which iWARP needs, is not installed";
	void **to = (void **)&lib;
	for (size_t i = 0; i < sizeof(names) / sizeof(*names); i++) {
		if (!(to[i] = dlsym(handle, names[i])))
			return "the library librdmacm.so.1 is too old";
	}
	return NULL;
}

static int last_error(void) { return errno ? errno : EINVAL; }

// sockaddr_of fills s from a port and an IPv6 or IPv4-mapped address.
static struct sockaddr *sockaddr_of(struct sockaddr_storage *s, const uint8_t ip[16], uint16_t port) {
	static const uint8_t mapped[12] = {[10] = 0xff, [11] = 0xff};
	memset(s, 0, sizeof *s);
	if (memcmp(ip, mapped, sizeof mapped) == 0) {
		struct sockaddr_in *v4 = (struct sockaddr_in *)s;
		v4->sin_family = AF_INET;
		v4->sin_port = htons(port);
		memcpy(&v4->sin_addr, ip + 12, 4);
	} else {
		struct sockaddr_in6 *v6 = (struct sockaddr_in6 *)s;
		v6->sin6_family = AF_INET6;
		v6->sin6_port = htons(port);
		memcpy(&v6->sin6_addr, ip, 16);
	}
	return (struct sockaddr *)s;
}

int dfs_cm_open(struct dfs_cm *c, const char *device, const uint8_t ip[16], uint16_t *port) {
	struct sockaddr_storage s;
	errno = 0;
	if (!(c->channel = lib.create_event_channel()))
		return last_error();
	c->fd = c->channel->fd;
	if (fcntl(c->fd, F_SETFL, fcntl(c->fd, F_GETFL) | O_NONBLOCK) < 0 ||
	    lib.create_id(c->channel, &c->listener, NULL, RDMA_PS_TCP) ||
	    lib.bind_addr(c->listener, sockaddr_of(&s, ip, 0)))
		return last_error();
	if (!c->listener->verbs || strcmp(c->listener->verbs->device->name, device) != 0)
		return ENODEV;
	if (lib.listen(c->listener, 4))
		return last_error();
	*port = ntohs(lib.get_src_port(c->listener));
	return 0;
}

int dfs_cm_dial(struct dfs_cm *c, const uint8_t ip[16], uint16_t port) {
	struct sockaddr_storage s;
	errno = 0;
	if (lib.create_id(c->channel, &c->id, NULL, RDMA_PS_TCP) ||
	    lib.resolve_addr(c->id, NULL, sockaddr_of(&s, ip, port), 2000))
		return last_error();
	return 0;
}

// accept_or_reject accepts the first connection request that presents both secrets. It rejects
// any other, and the caller keeps waiting.
static int accept_or_reject(struct dfs_cm *c, struct rdma_cm_id *id, int authentic, struct rdma_conn_param *param) {
	if (!authentic || c->id) {
		lib.reject(id, NULL, 0);
		lib.destroy_id(id);
		return EINPROGRESS;
	}
	c->id = id;
	return lib.accept(id, param) ? last_error() : EINPROGRESS;
}

int dfs_cm_event(struct dfs_cm *c) {
	struct rdma_cm_event *e;
	errno = 0;
	if (lib.get_cm_event(c->channel, &e))
		return last_error();
	enum rdma_cm_event_type type = e->event;
	struct rdma_cm_id *id = e->id;
	int status = e->status;
	int authentic = type == RDMA_CM_EVENT_CONNECT_REQUEST && e->param.conn.private_data_len >= sizeof c->secret &&
		memcmp(e->param.conn.private_data, c->secret, sizeof c->secret) == 0;
	lib.ack_cm_event(e);
	struct rdma_conn_param param;
	memset(&param, 0, sizeof param);
	param.private_data = c->secret;
	param.private_data_len = sizeof c->secret;
	param.qp_num = c->qp;
	switch (type) {
	case RDMA_CM_EVENT_ADDR_RESOLVED:
		return lib.resolve_route(id, 2000) ? last_error() : EINPROGRESS;
	case RDMA_CM_EVENT_ROUTE_RESOLVED:
		return lib.connect(id, &param) ? last_error() : EINPROGRESS;
	case RDMA_CM_EVENT_CONNECT_REQUEST:
		return accept_or_reject(c, id, authentic, &param);
	case RDMA_CM_EVENT_ESTABLISHED:
		return 0;
	default:
		return status < 0 ? -status : ECONNREFUSED;
	}
}

void dfs_cm_close(struct dfs_cm *c) {
	if (c->id)
		lib.destroy_id(c->id);
	if (c->listener)
		lib.destroy_id(c->listener);
	if (c->channel)
		lib.destroy_event_channel(c->channel);
	memset(c, 0, sizeof *c);
}
