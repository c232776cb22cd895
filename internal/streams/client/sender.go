package client

import (
	"context"
	"encoding/binary"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/internal/streams/session"
)

const (
	// MaxMessage is the longest message, in bytes.
	MaxMessage = 1<<20 + 1024
	// DefaultBatchBytes is the default of SenderConfig.BatchBytes.
	DefaultBatchBytes = 256 << 10
)

// SenderConfig configures a Sender.
type SenderConfig struct {
	Stream   streams.ID
	Volatile bool // as the stream was created
	// CreatedBy, unless it is 0, keeps the messages out of a stream that replaces the intended one:
	// they fail with errs.NotFound if the stream was created after this time.
	CreatedBy hlc.Timestamp
	// Physical is the system clock; see mayBeForgottenLocked. If it is nil, a batch is repeated at any age.
	Physical func() hlc.Timestamp

	// BatchBytes is the size at which a batch is full. A full batch is sent if the window allows it,
	// and any other one only when no batch is outstanding or being synced (group commit), and the
	// goroutines that waited for the last one have woken up.
	BatchBytes int
	// Finish, if set, is called for each batch once it is in the stream, one at a time and in order.
	// The batch is outstanding until Finish returns, which it must do when ctx ends. Batch.Outcome
	// returns its results.
	Finish func(ctx context.Context, at streams.Position, messages int) (any, error)
}

// A Sender appends messages to a stream in batches, exactly once and in order (SC1). It is safe for
// concurrent use.
type Sender struct {
	cfg    SenderConfig
	client *Client
	sched  *tasks.Scheduler
	ctx    context.Context // ends with Close
	stop   context.CancelFunc
	group  tasks.Group

	mu       sync.Mutex
	work     tasks.Signal // wakes pump
	resolved tasks.Signal // wakes finish
	space    tasks.Signal // wakes Send
	err      error        // set by Close
	open     *Batch       // is being filled; may be nil
	unknown  []*Batch     // ended and not known to be in the stream
	ordered  []*Batch     // in the stream and waiting for Finish
	spare    [][]byte     // buffers of earlier batches
	lent     *Batch       // Session.Submit is reading its buffer
	id       uint64       // streams.Op.Sender
	counter  uint64       // of the batch before unknown[0]
	sent     int          // the prefix of unknown that the current round has submitted
	inFlight int          // submissions without an answer
	syncing  int          // batches for which a Sync is in progress
	failure  error        // the first error of the current round

	lastWaiters *atomic.Int32 // of the last batch that was ended
}

// A Batch is a run of messages that become one entry.
type Batch struct {
	sender  *Sender
	waiters *atomic.Int32 // goroutines in await; apart, so that the sender does not keep the outcome

	// These are guarded by Sender.mu until done is closed.
	data        []byte
	count       int
	doubtful    bool          // an attempt has ended without a result
	ended       hlc.Timestamp // SenderConfig.Physical before the first attempt
	appended    bool          // position is valid
	position    streams.Position
	session     session.Session // of the last attempt
	id, counter uint64          // of the last attempt
	err         error
	done        chan struct{}

	outcome    any
	outcomeErr error
	finished   chan struct{}

	syncErr error
	synced  chan struct{} // nil until the first Sync; guarded by Sender.mu
}

// NewSender returns a sender, which the caller must close before the client.
func (c *Client) NewSender(cfg SenderConfig) *Sender {
	if cfg.BatchBytes == 0 {
		cfg.BatchBytes = DefaultBatchBytes
	}
	s := &Sender{cfg: cfg, client: c, sched: c.sched, group: tasks.Group{Scheduler: c.sched}, id: c.sched.Random() | 1}
	s.lastWaiters = new(atomic.Int32)
	s.ctx, s.stop = context.WithCancel(context.Background())
	s.group.Go(s.pump)
	if cfg.Finish != nil {
		s.group.Go(s.finish)
	}
	return s
}

// Close fails the unfinished batches with ErrClosed. They may still be appended. Close is
// idempotent.
func (s *Sender) Close() {
	s.mu.Lock()
	s.err = ErrClosed
	s.space.Broadcast()
	s.mu.Unlock()
	s.stop()
	s.group.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.failLocked(ErrClosed)
	for _, b := range s.ordered {
		b.outcomeErr = ErrClosed
		close(b.finished)
	}
	s.ordered = nil
}

// Send copies the concatenation of parts into a batch, and returns the batch and the message's index
// in it. It blocks while the window is full (SC2). It fails with errs.TooLarge beyond MaxMessage,
// and with errs.Interrupted or ErrClosed; then nothing was sent.
func (s *Sender) Send(ctx context.Context, parts ...[]byte) (*Batch, int, error) {
	size := 0
	for _, part := range parts {
		size += len(part)
	}
	if size > MaxMessage {
		return nil, 0, errs.New(errs.TooLarge, "a message of %d bytes exceeds the limit of %d", size, MaxMessage)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.sched.Until(ctx, &s.mu, &s.space, func() bool { return s.err != nil || !s.fullLocked() }); err != nil {
		return nil, 0, err
	}
	if s.err != nil {
		return nil, 0, s.err
	}
	if s.open == nil {
		s.open = &Batch{sender: s, waiters: new(atomic.Int32), done: make(chan struct{}), finished: make(chan struct{})}
		if n := len(s.spare); n > 0 {
			s.open.data = s.spare[n-1]
			s.spare = s.spare[:n-1]
		}
	}
	b := s.open
	b.data = binary.AppendUvarint(b.data, uint64(size))
	for _, part := range parts {
		b.data = append(b.data, part...)
	}
	b.count++
	if s.mayEndBatchLocked() {
		s.work.Broadcast()
	}
	return b, b.count - 1, nil
}

func (s *Sender) fullLocked() bool { return s.open != nil && len(s.open.data) >= s.cfg.BatchBytes }

func (s *Sender) mayEndBatchLocked() bool {
	outstanding := len(s.unknown) + len(s.ordered)
	if s.fullLocked() {
		return outstanding < streams.Window
	}
	// The callers that shared a batch wake up together, and are likely to sync it or to send again. If
	// the next batch did not wait until all have run, they would take turns in two batches from then on.
	return s.open != nil && outstanding+s.syncing == 0 && s.lastWaiters.Load() == 0
}

// pump submits batches in rounds. A round ends with the first error, because the stream rejects all
// batches behind a missing one.
func (s *Sender) pump() {
	for s.ctx.Err() == nil {
		session, err := s.client.Session(s.ctx)
		if err == nil {
			s.round(session)
		} else if s.ctx.Err() == nil {
			s.mu.Lock()
			s.failLocked(err)
			s.mu.Unlock()
		}
		_ = s.sched.Sleep(s.ctx, RetryInterval) // the loop checks ctx
	}
}

func (s *Sender) round(session session.Session) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sent = 0
	s.failure = nil
	for _, b := range s.unknown {
		b.err = nil
		if b.appended { // a crash may have lost it, together with the batch before it
			b.appended = false
			b.doubtful = true
		}
	}
	if s.mayBeForgottenLocked() {
		s.failLocked(errs.New(errs.IO, "the update may or may not have been executed, and is too old to be repeated"))
	}
	for s.sched.Until(s.ctx, &s.mu, &s.work, s.hasWorkLocked) == nil && s.failure == nil {
		if s.sent == len(s.unknown) {
			s.endBatchLocked()
		}
		s.submitLocked(session, s.unknown[s.sent])
	}
	if s.sched.Until(s.ctx, &s.mu, &s.work, func() bool { return s.inFlight == 0 }) == nil && s.ctx.Err() == nil {
		s.recoverLocked()
	}
}

// mayBeForgottenLocked reports whether the stream may have appended a batch, and may have forgotten
// this sender since. A repetition would then append the batch again (SC1). That takes
// streams.SenderLifetime by the timestamps, which pass at once if the clocks are set forward.
func (s *Sender) mayBeForgottenLocked() bool {
	return s.cfg.Physical != nil && slices.ContainsFunc(s.unknown, func(b *Batch) bool {
		return b.doubtful && time.Duration(s.cfg.Physical()-b.ended) > streams.SenderLifetime/2
	})
}

func (s *Sender) endBatchLocked() {
	if s.cfg.Physical != nil {
		s.open.ended = s.cfg.Physical()
	}
	s.unknown = append(s.unknown, s.open)
	s.lastWaiters = s.open.waiters
	s.open = nil
	s.space.Broadcast()
}

func (s *Sender) hasWorkLocked() bool {
	return s.failure != nil || s.sent < len(s.unknown) || s.mayEndBatchLocked()
}

// submitLocked submits the next batch of the round. It releases the mutex meanwhile.
func (s *Sender) submitLocked(session session.Session, b *Batch) {
	s.sent++
	s.inFlight++
	s.lent = b
	b.session = session
	b.id = s.id
	b.counter = s.counter + uint64(s.sent)
	data := b.data
	op := streams.Op{
		Code: streams.Append, Stream: s.cfg.Stream, Volatile: s.cfg.Volatile, CreatedBy: s.cfg.CreatedBy,
		Sender: b.id, Counter: b.counter, Count: b.count,
	}
	done := func(r streams.Result, err error) { s.answered(b, r.Position, err) }
	tasks.Unlocked(&s.mu, func() {
		if err := session.Submit(s.ctx, &op, data, done); err != nil {
			done(streams.Result{}, err)
		}
	})
	s.lent = nil
}

// answered records the result of one submission.
func (s *Sender) answered(b *Batch, at streams.Position, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.inFlight--
	switch errs.KindOf(err) {
	case errs.OK:
		if !tasks.Closed(b.done) {
			b.appended = true
			b.position = at
		}
	case errs.Unavailable, errs.Interrupted, errs.IO, errs.Fenced:
		b.doubtful = true
	}
	if err != nil && !tasks.Closed(b.done) {
		b.err = err
		s.failure = err
	}
	for len(s.unknown) > 0 && s.unknown[0].appended {
		s.resolveFirstLocked()
	}
	if s.hasWorkLocked() {
		s.work.Broadcast()
	}
}

func (s *Sender) resolveFirstLocked() {
	b := s.unknown[0]
	s.unknown = slices.Delete(s.unknown, 0, 1)
	s.sent = max(0, s.sent-1)
	s.counter++
	if b != s.lent && len(s.spare) < streams.Window && cap(b.data) <= 2*s.cfg.BatchBytes {
		s.spare = append(s.spare, b.data[:0])
	}
	b.data = nil
	b.err = nil
	close(b.done)
	if s.cfg.Finish == nil {
		close(b.finished)
		return
	}
	s.ordered = append(s.ordered, b)
	s.resolved.Broadcast()
}

// recoverLocked prepares the next round, according to why the first batch of this one has failed.
func (s *Sender) recoverLocked() {
	if len(s.unknown) == 0 {
		return
	}
	switch first := s.unknown[0]; errs.KindOf(first.err) {
	case errs.OK, errs.Unavailable, errs.Interrupted, errs.IO, errs.Fenced, errs.WouldBlock:
	case errs.Stale: // the stream has forgotten this sender, or a crash has lost its last batch
		s.id = s.sched.Random() | 1
		s.counter = 0
		for _, b := range s.unknown {
			b.doubtful = false
		}
	case errs.NoSpace: // the node refuses even a repetition, so this says nothing of earlier attempts
		if !first.doubtful {
			s.failLocked(first.err)
		}
	default:
		s.failLocked(first.err)
	}
}

// failLocked fails all batches that are not known to be in the stream, which keeps the order (SC1).
func (s *Sender) failLocked(err error) {
	if s.open != nil {
		s.unknown = append(s.unknown, s.open)
	}
	for _, b := range s.unknown {
		b.err = err
		b.outcomeErr = err
		b.position = streams.Position{}
		close(b.done)
		close(b.finished)
	}
	s.open = nil
	s.unknown = nil
	s.id = s.sched.Random() | 1
	s.counter = 0
	s.space.Broadcast()
}

// finish calls SenderConfig.Finish for each batch.
func (s *Sender) finish() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.ctx.Err() == nil && s.sched.Until(s.ctx, &s.mu, &s.resolved, func() bool { return len(s.ordered) > 0 }) == nil {
		b := s.ordered[0]
		tasks.Unlocked(&s.mu, func() { b.outcome, b.outcomeErr = s.cfg.Finish(s.ctx, b.position, b.count) })
		if b.outcomeErr != nil && s.ctx.Err() != nil {
			b.outcomeErr = ErrClosed
		}
		close(b.finished)
		s.ordered = slices.Delete(s.ordered, 0, 1)
		if s.mayEndBatchLocked() {
			s.work.Broadcast()
		}
	}
}

// await waits for a stage of the batch.
func (b *Batch) await(ctx context.Context, stage <-chan struct{}) error {
	if tasks.Closed(stage) {
		return nil
	}
	s := b.sender
	b.waiters.Add(1)
	err := s.sched.Wait(ctx, stage)
	if b.waiters.Add(-1) == 0 {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.mayEndBatchLocked() {
			s.work.Broadcast()
		}
	}
	return err
}

// Wait blocks until the batch is in the stream, and returns the position of its last message. After
// errs.NoSpace, errs.NotFound or errs.Invalid the batch was not appended, and neither were those
// that the sender had behind it.
func (b *Batch) Wait(ctx context.Context) (streams.Position, error) {
	if err := b.await(ctx, b.done); err != nil {
		return streams.Position{}, err
	}
	return b.position, b.err
}

// Len returns the number of messages in a batch for which Wait has succeeded.
func (b *Batch) Len() int { return b.count }

// Outcome waits for the results of SenderConfig.Finish, or fails like Wait.
func (b *Batch) Outcome(ctx context.Context) (any, error) {
	if err := b.await(ctx, b.finished); err != nil {
		return nil, err
	}
	return b.outcome, b.outcomeErr
}

// Sync blocks until the batch is durable, and fails like Wait and Session.Sync. Concurrent calls
// share one request.
func (b *Batch) Sync(ctx context.Context) error {
	if _, err := b.Wait(ctx); err != nil {
		return err
	}
	s := b.sender
	s.mu.Lock()
	if b.synced == nil && s.err == nil {
		b.synced = make(chan struct{})
		s.syncing++
		s.group.Go(func() {
			defer s.endSync(b)
			b.syncErr = s.client.Do(s.ctx, b.syncIn)
			if b.syncErr != nil && s.ctx.Err() != nil {
				b.syncErr = ErrClosed
			}
		})
	}
	synced := b.synced
	s.mu.Unlock()
	if synced == nil {
		return ErrClosed
	}
	if err := b.await(ctx, synced); err != nil {
		return err
	}
	return b.syncErr
}

func (s *Sender) endSync(b *Batch) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.syncing--
	if s.mayEndBatchLocked() {
		s.work.Broadcast()
	}
	close(b.synced)
}

// syncIn does the work of Sync in one session (SC3).
func (b *Batch) syncIn(c session.Session) error {
	s := b.sender
	if c != b.session {
		op := streams.Op{Code: streams.Confirm, Stream: s.cfg.Stream, Sender: b.id, Counter: b.counter}
		if _, err := Submit(s.ctx, s.sched, c, &op, nil); errs.KindOf(err) == errs.Stale {
			return errs.New(errs.Stale, "a crash has lost version %d of stream %v", b.position.Version, s.cfg.Stream)
		} else if err != nil {
			return err
		}
	}
	return c.Sync(s.ctx, s.cfg.Stream, b.position)
}
