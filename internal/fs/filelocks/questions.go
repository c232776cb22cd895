package filelocks

import (
	"context"
	"maps"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/locks"
)

// close(2) does not wait for the RELEASE that ends a flock(2) or OFD lock. So a program can close a
// file and tell another machine to lock it, as HDF5 programs do, while the namespace still has the
// lock. Before a mount refuses a lock or reports a conflict, it therefore asks the holder's mount
// to finish its pending closes (U10). The two mounts exchange notes, which are operations that the
// namespace passes on:
//
//	asker                     namespace                    holder
//	  |-- SetLock: refused ------>|                           |
//	  |-- NoteQuestion ---------->|-------------------------->|  serves what its kernel has queued
//	  |                           |<--------------- Unlock ---|  if the file was closed
//	  |<--------------------------|<---------- NoteSettled ---|
//	  |-- SetLock --------------->|                           |
//
// If the second SetLock still meets the lock, the lock was really held at some moment of the call,
// and the refusal is correct. A note never releases a lock. So a holder that is dead or lies can
// only keep its own locks, and delay the refusal.

const (
	// askInterval is how often a question is repeated, because a note can be lost.
	askInterval = 250 * time.Millisecond
	// answerWithin is the time after which a holder that has not finished its closes answers with
	// locks.NoteBusy.
	answerWithin = 2 * askInterval
	// An asker gives up after maxUnanswered questions in a row without any answer, or after maxQuestions in all. It
	// counts questions rather than time, so that a stall of the namespace does not count against the holder.
	maxUnanswered, maxQuestions = 8, 100
	// muteFor is how long the mount stops waiting for a holder that has not answered. Otherwise
	// every attempt on the lock of a dead holder would take seconds. A note from the holder may end
	// that time early.
	muteFor = 30 * time.Second
	// maxAnswering bounds the questions that a mount works on at a time. The mount ignores further
	// questions, which their askers will repeat.
	maxAnswering = 1024
)

// lockQuestions is the state of a Table for notes.
type lockQuestions struct {
	listening atomic.Bool // the mount may hold locks, and so must get questions
	answering atomic.Int32

	mu      sync.Mutex
	open    map[uint64]*question      // by ticket
	mute    map[ids.NodeID]muteHolder // holders that have not answered
	retries map[chan struct{}]ids.Ino // unlocks in the background; each closes its channel when done
}

type muteHolder struct {
	incarnation uint32
	until       time.Time
	stalls      bool // the holder has kept saying that it is busy, so a note proves nothing
}

// A question is a locks.NoteQuestion of this mount that awaits its answer.
type question struct {
	to         ids.NodeID
	unanswered atomic.Int32  // repetitions since the last answer
	settled    chan struct{} // closed by locks.NoteSettled
}

// confirm calls try, which requests or tests a lock. If try meets a conflict, confirm settles the
// file with the holder's mount, and calls try again. A conflict is final if confirm has already
// settled with that holder's mount.
func (t *Table) confirm(
	ctx context.Context, ino ids.Ino, try func() (locks.Result, error),
) (locks.Result, error) {
	settled := map[ids.NodeID]bool{}
	for {
		res, err := try()
		holder := res.Holder.Owner
		if err != nil || res.Granted || settled[holder.Node] {
			return res, err
		}
		if err := t.settle(ctx, ino, holder); err != nil {
			return res, err
		}
		settled[holder.Node] = true
	}
}

// settle waits until the holder's mount has released those of its locks on ino whose descriptors
// are closed, or has failed to do so in time. It returns ErrPostponed if this mount pauses.
func (t *Table) settle(ctx context.Context, ino ids.Ino, holder locks.Owner) error {
	paused := t.cfg.Pause.Started()
	return state.WaitKillable(ctx, func(ctx context.Context) (err error) {
		limited, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		go func() {
			select {
			case <-paused:
				cancel(state.ErrPostponed)
			case <-limited.Done():
			}
		}()
		if holder.Node == t.store.Self() {
			t.awaitCloses(limited, ino, maxQuestions*askInterval)
		} else {
			err = t.ask(limited, ino, holder)
		}
		if limited.Err() != nil {
			return context.Cause(limited)
		}
		return err
	})
}

// ask is settle for another mount.
func (t *Table) ask(ctx context.Context, ino ids.Ino, holder locks.Owner) error {
	note := locks.LockNote{Ino: ino, From: t.store.Self(), To: holder.Node, Ticket: rand.Uint64()}
	q := t.questions.add(note)
	defer t.questions.remove(note)
	for range maxQuestions {
		if err := t.subscribe(ctx); err != nil {
			return err
		}
		switch err := t.sendNote(ctx, note); state.KindOf(err) {
		case errs.OK, errs.Unavailable: // a note does not wait for a group that is down
		case errs.NotFound:
			return nil
		default:
			return err
		}
		if t.questions.isMute(holder) || t.store.Silent(holder.Node) {
			return nil
		}
		select {
		case <-q.settled:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(askInterval):
		}
		if q.unanswered.Add(1) >= maxUnanswered {
			break
		}
	}
	t.cfg.Logger.Warn("lock holder has not confirmed its lock; taking the lock for held",
		"holder", holder.Node, "inode", ino)
	t.questions.markMute(holder, q.unanswered.Load() < maxUnanswered)
	return nil
}

// sendNote submits a note and waits for its delivery. The note does not wait for the mount's writes.
func (t *Table) sendNote(ctx context.Context, note locks.LockNote) error {
	call, err := t.store.Submit(state.AsBackground(ctx), ids.Namespace, note.Encode(), state.SubmitOptions{})
	if err != nil {
		return err
	}
	return state.FailureOf(call.Wait(ctx))
}

// subscribe makes a remote namespace report the notes for this mount (U28).
func (t *Table) subscribe(ctx context.Context) error {
	return index.Read(ctx, func(ctx index.Scope) error {
		namespace.GetHolding(t.store.Applied(ctx, ids.Namespace), t.store.Self())
		return nil
	})
}

// listen subscribes to the questions of other mounts. It must be called before the mount takes a
// lock, and does not block.
func (t *Table) listen() {
	if !t.questions.listening.Swap(true) {
		t.resubscribe()
	}
}

// resubscribe calls subscribe in the background if the mount may hold locks.
func (t *Table) resubscribe() {
	if t.questions.listening.Load() && state.IsRemote(t.store, ids.Namespace) {
		t.store.Scheduler().Go(func() { t.retry(t.ctx, func() error { return t.subscribe(t.ctx) }) })
	}
}

// OnNote handles an encoded locks.LockNote. It does not block.
func (t *Table) OnNote(encoded []byte) {
	op, _ := namespace.Decode(encoded)
	note, ok := op.(locks.LockNote)
	if !ok || note.To != t.store.Self() {
		return
	}
	t.questions.heard(note)
	if note.Kind == locks.NoteQuestion && t.questions.answering.Load() < maxAnswering {
		t.questions.answering.Add(1)
		go t.answer(note)
	}
}

func (t *Table) answer(q locks.LockNote) {
	defer t.questions.answering.Add(-1)
	note := locks.LockNote{Kind: locks.NoteBusy, Ino: q.Ino, From: q.To, To: q.From, Ticket: q.Ticket}
	if t.awaitCloses(t.ctx, q.Ino, answerWithin) {
		note.Kind = locks.NoteSettled
	}
	_ = t.sendNote(t.ctx, note) // the asker repeats its question
}

// awaitCloses waits until this mount has released those of its locks on ino whose descriptors were
// closed before the call. It returns false if the timeout passes first.
func (t *Table) awaitCloses(ctx context.Context, ino ids.Ino, timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if ino&locks.HistoricalLock == 0 {
		ino &^= locks.ExecLock
	}
	if t.cfg.Kernel.AwaitReleases(ctx, ino) != nil {
		return false
	}
	for _, done := range t.questions.retriesOf(ino) {
		select {
		case <-done:
		case <-ctx.Done():
			return false
		}
	}
	return true
}

func newLockQuestions() *lockQuestions {
	return &lockQuestions{
		open: map[uint64]*question{}, mute: map[ids.NodeID]muteHolder{}, retries: map[chan struct{}]ids.Ino{},
	}
}

func (s *lockQuestions) add(note locks.LockNote) *question {
	s.mu.Lock()
	defer s.mu.Unlock()
	q := &question{to: note.To, settled: make(chan struct{})}
	s.open[note.Ticket] = q
	return q
}

func (s *lockQuestions) remove(note locks.LockNote) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.open, note.Ticket)
}

// heard records a note for this mount.
func (s *lockQuestions) heard(note locks.LockNote) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if note.Kind != locks.NoteBusy && !s.mute[note.From].stalls {
		delete(s.mute, note.From)
	}
	q := s.open[note.Ticket]
	if q == nil || q.to != note.From {
		return
	}
	q.unanswered.Store(0)
	if note.Kind == locks.NoteSettled {
		close(q.settled)
		delete(s.open, note.Ticket)
	}
}

func (s *lockQuestions) isMute(holder locks.Owner) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	m := s.mute[holder.Node]
	return m.incarnation == holder.Incarnation && time.Now().Before(m.until)
}

func (s *lockQuestions) markMute(holder locks.Owner, stalls bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	maps.DeleteFunc(s.mute, func(_ ids.NodeID, m muteHolder) bool { return now.After(m.until) })
	s.mute[holder.Node] = muteHolder{incarnation: holder.Incarnation, until: now.Add(muteFor), stalls: stalls}
}

// beginRetry records that locks on ino are being released in the background. awaitCloses waits
// until end is called.
func (s *lockQuestions) beginRetry(ino ids.Ino) (end func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	done := make(chan struct{})
	s.retries[done] = ino
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.retries, done)
		close(done)
	}
}

func (s *lockQuestions) retriesOf(ino ids.Ino) (all []chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for done, of := range s.retries {
		if of == ino {
			all = append(all, done)
		}
	}
	return all
}
