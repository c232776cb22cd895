package verbs

import "time"

// device is an RDMA adapter. ibv.go implements it with libibverbs.
type device interface {
	name() string
	// ordered reports whether the adapter stores an incoming write within one cache line without
	// tearing words, in ascending order, and after all earlier writes (Q3). If not, peers SEND
	// their words and this node's reader stores them.
	ordered() bool
	// immediate reports whether an RDMA WRITE can carry immediate data, which wakes the peer's
	// reader.
	immediate() bool
	open(s queueSizes) (queuePair, error)
	close()
}

// queueSizes holds the dimensions of a queue pair.
type queueSizes struct {
	sends    int // send queue depth
	receives int // receive queue depth, in slots
	portion  int // size of a receive slot in bytes
	stage    int // size of the staging buffer in bytes
}

// queue selects one of a queue pair's two completion queues.
type queue int

const (
	sendQueue queue = iota
	receiveQueue
)

// queuePair is a reliable connected queue pair with its protection domain, completion queues,
// completion channel, staging buffer and receive slots. Only establish and wait may be called
// concurrently with other methods.
type queuePair interface {
	local() endpoint
	// connect makes the pair ready to receive and send; on iWARP it only starts connecting. All
	// receive slots must already be posted.
	connect(remote endpoint) error
	// establish waits for an iWARP connection to complete, and returns immediately on other
	// transports. It reports whether this end may send before it has received anything.
	establish(deadline time.Time) (first bool, err error)
	// maxInline returns the largest payload that may be posted with flagInline.
	maxInline() int
	stage() ([]byte, memoryKey)
	slot(i int) []byte
	register(mem []byte, remote bool) (registration, error)
	postReceives(slots []uint32) error
	post(wrs []request) error
	// poll reads completions from q and returns their number. It tries up to attempts times while q
	// is empty.
	poll(q queue, into []completion, attempts int) (int, error)
	// arm requests that the next completion on q wake wait.
	arm(q queue) error
	// wait blocks until an armed queue has a completion, the deadline passes, or close is called. A
	// zero deadline means no timeout.
	wait(deadline time.Time) error
	// close destroys the queue pair and interrupts wait. After it returns, no write lands (Q4).
	// release frees the remaining resources, and must be called after all registrations are closed.
	close()
	release()
}

// memoryKey holds the address, local key (lkey) and remote key (rkey) of registered memory.
type memoryKey struct {
	addr   uint64
	local  uint32
	remote uint32
}

// registration is memory registered in a queue pair's protection domain. close deregisters it.
type registration interface {
	key() memoryKey
	close() error
}

// endpoint is the address of a queue pair.
type endpoint struct {
	number   uint32 // queue pair number (QPN)
	sequence uint32 // initial packet sequence number (PSN)
	lid      uint16
	ethernet bool
	iwarp    bool  // if set, gid and number are the connection manager's IP address and port
	mtu      uint8 // enum ibv_mtu: 1 is 256 bytes, 5 is 4096
	gid      [16]byte
}

// Values of request.op.
const (
	opWrite    = 0
	opWriteImm = 1
	opSend     = 2
)

// Bits of request.flags.
const (
	flagSignalled = 1
	flagInline    = 2
)

// request is a send work request. Its layout matches struct dfs_request.
type request struct {
	id     uint64
	local  uint64
	remote uint64
	size   uint32
	lkey   uint32
	rkey   uint32
	imm    uint32
	op     uint32
	flags  uint32
}

// completion is a work completion. Its layout matches struct dfs_completion. For a receive, id is
// the slot index.
type completion struct {
	id     uint64
	size   uint32
	imm    uint32
	status uint32
	hasImm uint32
}
