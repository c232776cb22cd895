package conn

import (
	"context"
	"encoding/binary"
	"iter"
	"math/rand/v2"
	"sync"
	"time"
)

// MaxBackground is the number of background requests that the kernel has outstanding before it holds further ones back.
const MaxBackground = 128

// saturationRounds is how often AwaitReleases looks, a millisecond apart, at a kernel that may be holding requests
// back, while no RELEASE comes. Asynchronous I/O can keep the kernel at MaxBackground for ever. A limit in time would
// also expire while a busy machine keeps this process from serving the RELEASEs.
const saturationRounds = 200

// backgroundRequests tracks the requests for which Header.IsBackground holds, from their read to their reply.
type backgroundRequests struct {
	mu       sync.Mutex
	serving  map[uint64]backgroundRequest // by request ID
	finished uint64
	releases uint64                   // the RELEASEs among those
	markers  map[uint64]chan struct{} // by request ID; see awaitQueue
}

type backgroundRequest struct {
	Header
	pagedOut byteRange
	done     chan struct{} // nil until somebody waits
}

func (b *backgroundRequests) begin(h Header, request []byte) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.serving[h.Unique] = backgroundRequest{Header: h, pagedOut: pagedOut(h, request)}
}

func (b *backgroundRequests) finish(h Header) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if done := b.serving[h.Unique].done; done != nil {
		close(done)
	}
	delete(b.serving, h.Unique)
	b.finished++
	if h.Opcode == OpRelease {
		b.releases++
	}
}

func (b *backgroundRequests) counts() (begun, finished, releases uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.finished + uint64(len(b.serving)), b.finished, b.releases
}

// await waits for the replies to the matching requests that are being served.
func (b *backgroundRequests) await(ctx context.Context, match func(backgroundRequest) bool) error {
	var all []chan struct{}
	b.mu.Lock()
	for unique, r := range b.serving {
		if !match(r) {
			continue
		}
		if r.done == nil {
			r.done = make(chan struct{})
			b.serving[unique] = r
		}
		all = append(all, r.done)
	}
	b.mu.Unlock()
	for _, done := range all {
		select {
		case <-done:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

func (b *backgroundRequests) addMarker() (unique uint64, read <-chan struct{}) {
	b.mu.Lock()
	defer b.mu.Unlock()
	unique = rand.Uint64() // the kernel may still have markers of the process before a live upgrade
	b.markers[unique] = make(chan struct{})
	return unique, b.markers[unique]
}

func (b *backgroundRequests) endMarker(unique uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if read := b.markers[unique]; read != nil {
		close(read)
		delete(b.markers, unique)
	}
}

// AwaitReleases waits until RELEASE has been served for every descriptor of the matching nodes that was closed before
// the call. open yields the nodes of all open regular files. The caller must not hold a reader slot. AwaitReleases
// fails only if ctx ends.
//
// close(2) normally queues the RELEASE. But read-ahead keeps the file open, and the kernel then queues the RELEASE
// when it gets the reply to the last READ. So AwaitReleases waits for those replies first.
func (c *Conn) AwaitReleases(ctx context.Context, open iter.Seq[uint64], match func(node uint64) bool) error {
	for _, opcode := range []uint32{OpRead, OpRelease} {
		if err := c.awaitHeldBack(ctx, open); err != nil {
			return err
		}
		matches := func(r backgroundRequest) bool { return r.Opcode == opcode && match(r.Node) }
		if err := c.background.await(ctx, matches); err != nil {
			return err
		}
	}
	return nil
}

// awaitHeldBack is like awaitQueue, but includes the requests beyond MaxBackground, as when a process with a thousand
// files has exited. A request that is outstanding at the start of a round is unfinished then, and has been read by
// the end. If fewer than MaxBackground requests fit that description, the kernel has held none back.
func (c *Conn) awaitHeldBack(ctx context.Context, open iter.Seq[uint64]) error {
	_, _, seen := c.background.counts()
	for idle := 0; idle < saturationRounds; idle++ {
		_, finished, _ := c.background.counts()
		if err := c.awaitQueue(ctx, open); err != nil {
			return err
		}
		begun, _, releases := c.background.counts()
		if begun-finished < MaxBackground {
			break
		}
		if releases != seen {
			seen = releases
			idle = 0
		}
		time.Sleep(time.Millisecond)
	}
	return nil
}

// awaitQueue waits until the requests that the kernel has queued have been read. It asks the kernel for no bytes of
// an open file (FUSE_NOTIFY_RETRIEVE). The kernel puts its answer, the marker, at the end of the queue. If the kernel
// knows none of the files, no RELEASE can be to come.
func (c *Conn) awaitQueue(ctx context.Context, open iter.Seq[uint64]) error {
	unique, read := c.background.addMarker()
	defer c.background.endMarker(unique)
	var msg [outHeaderSize + 32]byte
	binary.NativeEndian.PutUint32(msg[0:], uint32(len(msg)))
	binary.NativeEndian.PutUint32(msg[4:], notifyRetrieve)
	binary.NativeEndian.PutUint64(msg[outHeaderSize:], unique)
	queued := false
	for node := range open {
		binary.NativeEndian.PutUint64(msg[outHeaderSize+8:], node)
		queued = c.notify(msg[:]) == nil
		if queued {
			break
		}
	}
	if !queued {
		return ctx.Err()
	}
	select {
	case <-read:
		c.ReadBarrier()
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
