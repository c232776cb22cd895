package object

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/internal/streams/client"
	"dfs/internal/streams/session"
)

// errNotServing makes the caller try another member.
var errNotServing = errs.New(errs.Busy, "no replica of the shard is ready in this program")

// A replica executes one shard's stream.
type replica struct {
	shard  *Shard
	object *Object
	sched  *tasks.Scheduler
	log    *slog.Logger
	ctx    context.Context
	stop   context.CancelFunc

	retiring bool // retire is running; guarded by Object.mu

	// These belong to run.
	epoch     uint64        // of the state, if the shard is volatile
	triggered hlc.Timestamp // triggers have seen, or must not see, the entries up to here
	unsaved   int64         // bytes of entries since maintain was last woken
	scratch   []byte
	output    replyDigest
	donors    []streams.MemberID // the winners of a check that the replica has lost, until it is rebuilt

	lost lostUpload // belongs to maintain

	// state guards live and what it points to. It is held while the application's methods run, and
	// is taken before mu. Only run changes them.
	state sync.RWMutex
	live  *machine // nil while it is being loaded

	past   past
	panics panics

	snapshots, digests encoding
	aside              atomic.Bool  // a digest pauses the replica; callers should go elsewhere
	waiters            atomic.Int32 // the callers of await
	pulse              pulse
	hung               atomic.Bool // the pulse has stopped; callers should go elsewhere

	mu       sync.Mutex
	progress tasks.Signal     // applied or session has changed
	session  session.Session  // in which the replica has caught up; nil until then
	ready    bool             // the stream says so
	applied  streams.Position // of live
	members  streams.Members  // as of applied, or of the join if that is later
	replies  replyCache
	memory   memoryHistory // of a volatile shard
	chore    tasks.Signal  // wakes maintain
	due      bool          // maintain has work
	urgent   bool          // an update has panicked since the last snapshot
	disputed hlc.Timestamp // snapshots up to here may be from a replica that has diverged
	loads    int           // increases when the snapshots under way become invalid
	checks   checks
	running  map[uint64]int // the handles of the queries in the application's code
	storing  bool           // storeSnapshot is running
	stored   tasks.Signal   // it has returned
}

func newReplica(s *Shard) *replica {
	r := &replica{shard: s, object: s.object, sched: s.object.sched, log: s.object.log.With("shard", s.index)}
	r.running = map[uint64]int{}
	r.snapshots.write = s.object.typ.Snapshot
	r.digests.write = s.object.typ.Digest
	r.ctx, r.stop = context.WithCancel(s.object.ctx)
	return r
}

// run keeps the replica a member of its stream until it is stopped. An error is fatal to the object.
func (r *replica) run() error {
	group := tasks.Group{Scheduler: r.sched}
	group.Go(r.maintain)
	var last session.Session
	defer func() {
		r.stop()
		group.Wait()
		r.object.node.leave(last, r.shard.id)
	}()
	for r.ctx.Err() == nil {
		s, err := r.object.node.client.Session(r.ctx)
		if err != nil {
			break // followRoster reports it
		}
		last, err = s, r.follow(s)
		r.publish(func() {
			r.session = nil
			r.ready = false
		})
		switch errs.KindOf(err) {
		case errs.Invalid, errs.NotSupported, errs.NotFound, errs.Lost: // OB2
			return err
		case errs.Stale:
			r.log.Warn("loading the state again", "reason", err)
			r.setLive(nil)
		case errs.Unavailable, errs.Interrupted, errs.Busy:
		default:
			r.log.Error("cannot follow the stream", "err", err)
		}
		_ = r.sched.Sleep(r.ctx, client.RetryInterval) // the loop checks the context
	}
	return nil
}

// retire stops the replica, unless the stream has no other ready member (OB4). The views that the
// replica has seen may be out of date, so the stream decides.
func (r *replica) retire() {
	s, err := r.object.node.client.Session(r.ctx)
	if err == nil {
		op := streams.Op{Code: streams.Leave, Stream: r.shard.id, Member: s.Self(), Ready: true}
		_, err = client.Submit(r.ctx, r.sched, s, &op, nil)
	}
	if err == nil {
		r.stop()
	} else if r.sched.Sleep(r.ctx, client.RetryInterval) == nil {
		r.object.mu.Lock()
		r.retiring = false
		r.object.mu.Unlock()
		r.object.notify()
	}
}

// follow joins the stream in one session, and executes it until an error.
func (r *replica) follow(s session.Session) error {
	op := streams.Op{Code: streams.Join, Stream: r.shard.id, Member: s.Self()}
	joined, err := client.Submit(r.ctx, r.sched, s, &op, nil)
	if err != nil {
		return err
	}
	if r.triggered == 0 {
		r.triggered = joined.Time // OB5
	}
	r.publish(func() {
		c := &r.checks
		r.members = joined.Members
		c.ballot = ballot{}
		c.pending = nil
		c.passed = 0
		c.wanted = 0
		c.asked = 0
	})
	r.output = replyDigest{}
	ctx, cancel := context.WithCancel(r.ctx)
	reporter := tasks.Group{Scheduler: r.sched}
	reporter.Go(func() { r.reportChecks(ctx, s, joined.Epoch) })
	defer reporter.Wait()
	defer cancel()
	entries, err := r.load(s, &joined)
	for caughtUp := false; err == nil; {
		for i := range entries {
			if err := r.execute(s, &entries[i], joined.Time); err != nil {
				return err
			}
		}
		if !caughtUp && r.live.at.Time >= joined.Time {
			caughtUp = true
			err = r.announce(s, joined.Epoch)
			if err != nil {
				return err
			}
		}
		entries, err = s.Read(r.ctx, r.shard.id, r.live.at, r.object.options.OnDelivery != nil)
	}
	return err
}

// announce starts serving, and tells the other programs.
func (r *replica) announce(s session.Session, epoch uint64) error {
	r.publish(func() { r.session = s })
	op := streams.Op{Code: streams.Update, Stream: r.shard.id, Member: s.Self(), Ready: true, Epoch: epoch}
	op.Info = memberInfo{release: r.object.typ.Release}.encode()
	result, err := client.Submit(r.ctx, r.sched, s, &op, nil)
	if errs.KindOf(err) == errs.Stale {
		return errEvicted
	} else if err == nil {
		r.publish(func() { r.ready = result.Members.Index(s.Self()) >= 0 })
	}
	return err
}

// publish makes a change that the object reacts to.
func (r *replica) publish(change func()) {
	r.mu.Lock()
	change()
	r.progress.Broadcast()
	r.mu.Unlock()
	r.object.notify()
}

// isPaused reports whether callers should go to another replica.
func (r *replica) isPaused() bool { return r.hung.Load() || r.aside.Load() }

func (r *replica) isReady() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.ready
}

func (r *replica) currentMembers() streams.Members {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.members
}

// sees reports whether all of hosts are ready members of the shard.
func (r *replica) sees(hosts []streams.MemberID) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	ready := r.members.Ready()
	return !slices.ContainsFunc(hosts, func(host streams.MemberID) bool { return !slices.Contains(ready, host) })
}

// setLive replaces the state, and forgets all that belongs to the old one. m may be nil.
func (r *replica) setLive(m *machine) {
	r.past.invalidate()
	r.state.Lock()
	defer r.state.Unlock()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.live = m
	r.applied = streams.Position{}
	r.replies = replyCache{}
	r.memory = memoryHistory{}
	r.loads++
	if m != nil {
		r.applied = m.at
	}
}

// execute executes the next entry, and publishes its effects.
func (r *replica) execute(s session.Session, e *streams.Entry, joined hlc.Timestamp) error {
	before := r.members
	isNewView := e.IsView() && e.Time > joined
	if isNewView {
		if e.Members.Index(s.Self()) < 0 {
			return errEvicted
		} else if e.Epoch != r.epoch { // OB1
			return errs.New(errs.Stale, "the shard has started empty before this replica was ready")
		}
		r.publish(func() { r.members = e.Members })
	}
	replies, err := r.executeWhole(s, e)
	if err != nil {
		return err
	}
	if r.digests.write == nil && !e.IsView() && e.Time > joined {
		r.output.add(e, replies)
	}
	r.mu.Lock()
	r.applied = e.Position
	if !e.IsView() {
		r.replies.add(e.Position, replies, r.sched.Now())
		r.checks.dirty = true
	}
	if r.object.spec.Volatile {
		r.memory.add(e)
	}
	r.unsaved += int64(e.Size())
	if r.unsaved >= r.object.options.SnapshotBytes/4 || r.urgent {
		r.unsaved = 0
		r.due = true
		r.chore.Broadcast()
	}
	r.progress.Broadcast()
	r.mu.Unlock()
	if !e.IsView() {
		r.trigger(s, e, replies)
	} else if isNewView {
		return r.check(s.Self(), before, e)
	}
	return nil
}

// executeWhole runs an entry on the live state and returns its replies. If an update panics, it
// rebuilds the state from before the entry, and runs the entry again without that update (OB1).
func (r *replica) executeWhole(s session.Session, e *streams.Entry) ([]byte, error) {
	var before []byte
	for m := r.live; ; {
		panicked := r.panics.lookup(e.Time)
		r.pulse.enter()
		r.pulse.queued.Store(true)
		r.state.Lock()
		r.pulse.queued.Store(false)
		r.pulse.beats.Add(1)
		replies, err := m.execute(e, e.Version, func(at streams.Position) (string, bool) {
			r.pulse.beats.Add(1)
			return panicked(at)
		}, r.scratch[:0])
		r.live = m
		if err != nil {
			r.live = nil
		}
		r.state.Unlock()
		r.pulse.exit()
		var p *panicError
		if err == nil {
			r.scratch = replies
			return slices.Clone(replies), nil
		} else if !errors.As(err, &p) {
			return nil, err
		}
		r.log.Error("an update has panicked; undoing it", "version", p.at.Version, "panic", p.value, "stack", string(p.stack))
		r.panics.add(p)
		r.mu.Lock()
		r.urgent = true
		r.mu.Unlock()
		if m, before, err = r.undo(s, e, before); err != nil {
			return nil, err
		}
	}
}

// undo returns the state from before an entry, and its snapshot if it can be encoded. The caller passes
// that to the next undo of the same entry, so that many panics in a batch cost only one replay.
func (r *replica) undo(s session.Session, e *streams.Entry, snapshot []byte) (*machine, []byte, error) {
	if snapshot != nil {
		if m, err := restore(r.object.typ, r.shard.index, bytes.NewReader(snapshot), e.Prev); err == nil {
			return m, snapshot, nil
		}
	}
	m, err := r.rebuild(r.ctx, s, nil, limit{e.Prev.Version, e.Prev.Time}, e.Prev)
	if err != nil {
		return nil, nil, err
	}
	if m.at != e.Prev {
		return nil, nil, errs.New(errs.Stale, "a crash has lost version %d", e.Prev.Version)
	}
	var out bytes.Buffer
	if e.Version-e.Prev.Version > 1 && m.encode(m.typ.Snapshot, &out) == nil { // maintain reports an error
		snapshot = out.Bytes()
	}
	return m, snapshot, nil
}

// trigger queues the deliveries of a batch for the application (OB5).
func (r *replica) trigger(s session.Session, e *streams.Entry, encoded []byte) {
	onDelivery := r.object.options.OnDelivery
	if onDelivery == nil || e.Time <= r.triggered {
		return
	}
	r.triggered = e.Time
	ready := r.members.Ready()
	entry := *e
	leader := len(ready) > 0 && ready[0] == s.Self()
	r.object.callbacks.add(func() {
		replies, _ := decodeReplies(encoded, int(entry.Version-entry.Prev.Version)) // this replica has encoded them
		for version, message := range entry.Messages() {
			if method, arg, ok := splitMessage(message); ok && r.object.Err() == nil {
				onDelivery(Delivery{
					Stamp: Stamp{r.shard.index, version, entry.Time}, Method: method, Arg: arg,
					Reply: replies[version-entry.Prev.Version-1], Leader: leader,
				})
			}
		}
	})
}

// panics holds the updates that are known to panic, so that a replay need not find them again.
type panics struct {
	mu     sync.Mutex
	texts  map[streams.Position]string
	latest hlc.Timestamp
}

func (p *panics) add(e *panicError) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.texts == nil {
		p.texts = map[streams.Position]string{}
	}
	p.texts[e.at] = e.value
	p.latest = max(p.latest, e.at.Time)
}

// lookup returns the argument of machine.execute for the entry at a time.
func (p *panics) lookup(entry hlc.Timestamp) func(streams.Position) (string, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if entry > p.latest {
		return func(streams.Position) (string, bool) { return "", false }
	}
	return func(at streams.Position) (string, bool) {
		p.mu.Lock()
		defer p.mu.Unlock()
		text, ok := p.texts[at]
		return text, ok
	}
}
