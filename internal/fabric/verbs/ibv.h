// The C interface through which fabric/verbs uses libibverbs and librdmacm. Both are loaded with
// dlopen(3), so the binary also runs on machines without them, using TCP.

#include <stdint.h>

// The layouts of dfs_request and dfs_completion must match request and completion in device.go.
struct dfs_request {
	uint64_t id, local, remote;
	uint32_t size, lkey, rkey, imm, op, flags;
};

struct dfs_completion {
	uint64_t id;
	uint32_t size, imm, status, has_imm;
};

struct dfs_endpoint {
	uint32_t number, sequence;
	uint16_t lid;
	uint8_t ethernet, mtu;
	uint8_t gid[16];
};

struct dfs_port {
	uint16_t lid;
	uint8_t active, ethernet, mtu, iwarp;
};

struct dfs_pair {
	struct ibv_context *context;
	struct ibv_pd *pd;
	struct ibv_comp_channel *channel;
	struct ibv_cq *cq[2]; // 0: send completions, 1: receive completions
	struct ibv_qp *qp;
	struct ibv_mr *stage, *slots, *imms;
	uint64_t slots_at;
	uint32_t sends, portion, inline_max;
	// iWARP has no immediate data, so the first IMM_PREFIX bytes of each SEND carry it instead.
	// imms_at holds that prefix for each send queue entry. It is NULL on other transports.
	uint64_t *imms_at;
	int fd;
};

enum { IMM_PREFIX = 8 };

// Connection manager state for one iWARP queue pair. One end listens and the other dials.
struct dfs_cm {
	struct rdma_event_channel *channel;
	struct rdma_cm_id *listener, *id;
	uint32_t qp, secret[2]; // the QPN; the dialer's and the listener's sequence number
	int fd;
};

// Functions that return int return 0 or an errno, unless noted otherwise.
const char *dfs_load(void); // returns NULL or an error text
int dfs_list(char *names, int size); // writes NUL-terminated names; returns a count or -errno
struct ibv_context *dfs_open(const char *name);
void dfs_close(struct ibv_context *c);
int dfs_query_port(struct ibv_context *c, int port, struct dfs_port *p);

int dfs_pair_open(struct dfs_pair *p, struct ibv_context *c, uint32_t sends, uint32_t receives, uint32_t portion,
	void *stage, uint64_t stage_size, void *slots, uint64_t *imms); // imms: NULL unless iWARP
int dfs_pair_connect(struct dfs_pair *p, int port, int gid_index,
	const struct dfs_endpoint *local, const struct dfs_endpoint *remote);
uint32_t dfs_pair_number(struct dfs_pair *p);
void dfs_pair_stop(struct dfs_pair *p); // destroys the queue pair; no write lands afterwards
void dfs_pair_close(struct dfs_pair *p);
int dfs_pair_receive(struct dfs_pair *p, const uint32_t *slots, int n);
int dfs_pair_post(struct dfs_pair *p, const struct dfs_request *r, int n);
// Returns the number of completions, or -errno.
int dfs_pair_poll(struct dfs_pair *p, int q, struct dfs_completion *into, int n, int attempts);
int dfs_pair_arm(struct dfs_pair *p, int q);
int dfs_pair_event(struct dfs_pair *p); // consumes one event; EAGAIN if there is none

int dfs_register(struct dfs_pair *p, uint64_t at, uint64_t size, int remote,
	struct ibv_mr **mr, uint32_t *lkey, uint32_t *rkey);
int dfs_deregister(struct ibv_mr *mr);
uint32_t dfs_key(struct ibv_mr *mr);

const char *dfs_cm_load(void); // returns NULL or an error text
// Listens on ip and stores the chosen port. Returns ENODEV if ip belongs to another device.
int dfs_cm_open(struct dfs_cm *c, const char *device, const uint8_t ip[16], uint16_t *port);
int dfs_cm_dial(struct dfs_cm *c, const uint8_t ip[16], uint16_t port);
// Handles one event. Returns 0 once connected, EINPROGRESS until then, and EAGAIN if none is ready.
int dfs_cm_event(struct dfs_cm *c);
void dfs_cm_close(struct dfs_cm *c);
