package stripe

import (
	"bytes"
	"context"
	"slices"
	"sync"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/shards"
	"dfs/shards/router"
)

const (
	// maxQueuedBytes bounds the data that a Writer holds. It is enough to keep maxWidth disks busy.
	maxQueuedBytes = 32 << 20
	// maxQueuedWrites bounds the number of writes, each of which may have a goroutine.
	maxQueuedWrites = 256
)

// Config configures a Writer.
type Config struct {
	Router *router.Router
	// Roomy returns the data shards of each group that should get new chunks. It must not block.
	Roomy     func() [][]ids.Subgroup
	Geometry  Geometry
	Scheduler *tasks.Scheduler // nil for the Go runtime
}

// A Writer stands in front of a router's foreground lane, and diverts the data of large writes to
// chunks. It is safe for concurrent use.
//
// A diverted write waits in a queue until its data is durable. Any later write joins the queue too, and
// any other operation waits until the writes before it have left the queue (SP4).
type Writer struct {
	cfg    Config
	router *router.Router

	mu      sync.Mutex
	changed tasks.Signal // a write has been stored, or has left the queue
	queue   []*write
	bytes   int    // of the data in queue
	last    uint64 // the number of the latest write
	sending bool   // send is running
	streams streams
}

// NewWriter returns a Writer. Its goroutines end when the router stops.
func NewWriter(cfg Config) *Writer { return &Writer{cfg: cfg, router: cfg.Router} }

// Options modify Writer.Submit.
type Options struct {
	router.SubmitOptions
	// Off is where a write begins in its file. For an append, an estimate will do.
	Off int64
	// Buffered says that the program goes on before the write is delivered.
	Buffered bool
}

// A Call is a submitted operation. Its methods are those of router.Call.
type Call interface {
	Ready() bool
	Wait(ctx context.Context) (shards.Result, error)
	Then(fn func())
}

// Submit is router.Lane.Submit for the foreground lane. queued is true if the lane does not have the
// operation yet. Router.Sync then does not cover the operation until its Call is ready; see Drain.
func (w *Writer) Submit(
	ctx context.Context, sub ids.Subgroup, op, data []byte, opts Options,
) (_ Call, queued bool, err error) {
	next, err := w.enqueue(ctx, sub, op, data, opts)
	if err != nil {
		return nil, false, err
	}
	if next != nil {
		return next, true, nil
	}
	if opts.NoWait && !w.IsDrained() {
		return nil, false, errs.Busy
	}
	if err := w.Drain(ctx); err != nil {
		return nil, false, err
	}
	call, err := w.router.Foreground().Submit(ctx, sub, op, data, opts.SubmitOptions)
	if err != nil {
		return nil, false, err
	}
	return call, false, nil
}

// IsDrained reports whether Drain would return at once. It does not block.
func (w *Writer) IsDrained() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.queue) == 0
}

// Drain waits until the writes that are queued now have their results. It fails with errs.Interrupted
// if ctx ends.
func (w *Writer) Drain(ctx context.Context) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	last := w.last
	drained := func() bool { return len(w.queue) == 0 || w.queue[0].number > last }
	return w.cfg.Scheduler.Until(ctx, &w.mu, &w.changed, drained)
}

// enqueue adds an operation to the queue. It returns nil if the operation should go to the lane instead.
func (w *Writer) enqueue(ctx context.Context, sub ids.Subgroup, op, data []byte, opts Options) (*write, error) {
	if len(data) == 0 || len(data) > contents.MaxAttachment || w.router.Err() != nil {
		return nil, nil
	}
	// A write for a group that is down would hold up the later operations for all other groups.
	if outage, _ := w.router.Outage(sub); outage > 0 {
		return nil, nil
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	// The wait comes first, because planLocked must see each write once, and a caller repeats a Busy one.
	hasRoom := func() bool { return w.bytes < maxQueuedBytes && len(w.queue) < maxQueuedWrites }
	if opts.NoWait && !hasRoom() {
		return nil, errs.Busy
	}
	if err := w.cfg.Scheduler.Until(ctx, &w.mu, &w.changed, hasRoom); err != nil {
		return nil, err
	}
	next := &write{writer: w, home: sub, off: opts.Off, admitted: opts.Admitted}
	diverted := w.planLocked(next, op, len(data), opts.Buffered)
	if !diverted && (len(w.queue) == 0 || !opts.Admitted && !w.router.HasDiskSpace(sub)) {
		return nil, nil // on a full disk, the lane refuses the write before write(2) returns
	}
	w.bytes += len(data)
	tasks.Unlocked(&w.mu, func() { next.fill(op, data) })
	w.last++
	next.number = w.last
	w.queue = append(w.queue, next)
	if diverted {
		w.storeLocked(next)
	}
	if !w.sending {
		w.sending = true
		w.cfg.Scheduler.Go(w.send)
	}
	return next, nil
}

// send passes the queue to the foreground lane, until the queue is empty.
//
// The writes go in flights, and a flight begins when the previous flight has all its results. The reason
// is that a write can fail with errs.Expired, and must then be repeated before any later write takes
// effect (SP4). All attachments of a flight expire at the same time, and a lane's operations have rising
// timestamps. So if one write of a flight has expired, all later writes of that flight have expired too.
func (w *Writer) send() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for len(w.queue) > 0 {
		_ = w.cfg.Scheduler.Until(context.Background(), &w.mu, &w.changed, func() bool { return !w.queue[0].storing })
		flight, expires := w.nextFlightLocked()
		tasks.Unlocked(&w.mu, func() { w.fly(flight, expires) })
		for _, sent := range flight {
			if sent.result.Kind == errs.Expired {
				sent.chunk.failed = true
				w.storeLocked(sent)
			} else {
				w.finishLocked(sent)
			}
		}
		w.changed.Broadcast()
	}
	w.sending = false
}

// nextFlightLocked returns the writes that can be sent together, and when their attachments expire.
func (w *Writer) nextFlightLocked() (flight []*write, expires hlc.Timestamp) {
	expires = hlc.Latest
	for _, next := range w.queue {
		// A write with its own data cannot expire, so it must not follow a write that can.
		if next.storing || !next.isStored() && expires != hlc.Latest {
			break
		}
		if next.isStored() {
			expires = min(expires, next.stored.Chunk.Expires())
		}
		flight = append(flight, next)
	}
	return flight, expires
}

// fly submits a flight, and waits for its results.
func (w *Writer) fly(flight []*write, expires hlc.Timestamp) {
	ctx := context.Background()
	lane := w.router.Foreground()
	calls := make([]*router.Call, len(flight))
	for i, next := range flight {
		op := next.op
		data := next.data
		if next.isStored() {
			op = contents.Attach(op, contents.Attachment{ChunkRange: next.stored, Expires: expires})
			data = nil
		}
		next.result = shards.Result{}
		calls[i], next.err = lane.Submit(ctx, next.home, op, data, router.SubmitOptions{Admitted: next.admitted})
	}
	for i, sent := range flight {
		if sent.err == nil {
			sent.result, sent.err = calls[i].Wait(ctx)
		}
	}
}

// finishLocked takes a write that has its result out of the queue.
func (w *Writer) finishLocked(done *write) {
	w.queue = slices.DeleteFunc(w.queue, func(queued *write) bool { return queued == done })
	w.bytes -= len(done.data)
	done.answered()
	buffers.Put(done.data)
	done.data = nil
	close(done.done)
	for _, fn := range done.callbacks {
		w.cfg.Scheduler.Go(fn)
	}
	done.callbacks = nil
}

// A write is an operation in a Writer's queue. It implements Call.
type write struct {
	writer   *Writer
	number   uint64
	home     ids.Subgroup
	op, data []byte
	off      int64 // Options.Off
	admitted bool
	stream   *stream // nil unless the write is diverted
	answered func()  // from Router.InFlight
	done     chan struct{}

	// These are guarded by Writer.mu.
	storing   bool                // the data is on its way to a chunk
	stored    contents.ChunkRange // zero if the data is to go to the home shard
	chunk     *chunk              // of the last attempt
	attempts  int                 // to store the data
	avoided   ids.Group           // where the last attempt has failed
	callbacks []func()

	// These belong to Writer.send until done is closed.
	result shards.Result
	err    error
}

// fill gives a write its own copy of the operation and the data.
func (w *write) fill(op, data []byte) {
	w.op = bytes.Clone(op)
	w.data = buffers.Get(len(data))
	copy(w.data, data)
	w.answered = w.writer.router.InFlight(len(data))
	w.done = make(chan struct{})
}

func (w *write) isStored() bool { return w.stored.Len > 0 }

// Ready implements Call.
func (w *write) Ready() bool { return tasks.Closed(w.done) }

// Wait implements Call.
func (w *write) Wait(ctx context.Context) (shards.Result, error) {
	if err := w.writer.cfg.Scheduler.Wait(ctx, w.done); err != nil {
		return shards.Result{}, err
	}
	return w.result, w.err
}

// Then implements Call. fn gets its own goroutine.
func (w *write) Then(fn func()) {
	w.writer.mu.Lock()
	defer w.writer.mu.Unlock()
	if w.Ready() {
		w.writer.cfg.Scheduler.Go(fn)
	} else {
		w.callbacks = append(w.callbacks, fn)
	}
}
