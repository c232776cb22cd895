package service

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"sync"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/tasks"
	"dfs/internal/service/interpose"
	"dfs/internal/service/order"
	"dfs/internal/streams"
	"dfs/internal/streams/client"
	"dfs/internal/streams/session"
)

// caughtUp is the longest time in which a copy may reach the head of the stream to become ready.
const caughtUp = 500 * time.Millisecond

// requestInterval is how often a copy that needs a checkpoint asks for one.
const requestInterval = 30 * time.Second

// errStopped ends the term of a copy that is stopping, or has reached its goal.
var errStopped = errs.New(errs.Interrupted, "stopped")

// A stage is how far a term has come.
type stage int

const (
	catchingUp stage = iota
	admitted         // ready in a view that it has not read yet
	serving
	draining // stopping: the front waits for its last batch
	leaving  // stopping as the last copy: it stores a snapshot
)

// A term is one membership of a copy in its stream. One goroutine executes the entries and proposes
// the copy's messages, except for Input.
type term struct {
	*copier
	session session.Session
	alive   context.Context // of the copy
	ctx     context.Context // of the term
	fail    context.CancelCauseFunc
	group   sync.WaitGroup
	control *sender

	stage     stage
	joined    uint64    // the version of the Join
	target    uint64    // the version that the copy must reach before it acts again
	targetSet time.Time // when it began to catch up with target
	applied   time.Time // when it finished the last entry
	requested time.Time // when it last asked for a checkpoint
	marked    bool      // it has proposed the Mark for its last snapshot

	link     *link
	drain    func() // ends link
	answered uint64 // Core.OwnInputs when the front was last told

	checkpoint *checkpoint // the one that it is storing
	trimming   sync.Mutex
	roomier    bool // another ready copy has a processor with fewer features
	restated   bool // its status has changed since it last published that
}

// runTerm joins the stream and follows it, until something prevents that.
func (c *copier) runTerm(alive context.Context, s session.Session) error {
	t := &term{copier: c, session: s, alive: alive, control: newSender(s, c.id)}
	t.ctx, t.fail = context.WithCancelCause(alive)
	err := t.join()
	if err == nil {
		err = t.follow()
	}
	if cause := context.Cause(t.ctx); cause != nil && errors.Is(err, errs.Interrupted) {
		err = cause
	}
	if t.goal != nil { // the caller may go on to change the service, which members prevent
		t.submit(streams.Op{Code: streams.Leave})
	}
	t.fail(err)
	t.stopCheckpoint()
	if t.link != nil {
		<-t.link.done
	}
	t.group.Wait()
	return err
}

func (t *term) submit(op streams.Op) (streams.Result, error) {
	op.Stream = t.id
	op.Member = t.session.Self()
	return client.Submit(t.ctx, nil, t.session, &op, nil)
}

// join makes the copy a member that is not ready, which closes its old connections on all servers.
func (t *term) join() error {
	result, err := t.submit(streams.Op{Code: streams.Join, Info: t.status(false)})
	if err != nil {
		return err
	}
	t.joined = result.Version
	t.target = result.Version
	t.targetSet = time.Now()
	state, stored, err := t.readSpec(t.ctx, t.session) // which cannot change while there is a member
	if err != nil {
		return err
	}
	if m := t.machine; m != nil && (m.created != state.Created || m.skipped != len(stored.Skip)) {
		t.discard()
	}
	if t.machine == nil {
		from, err := lastBase(t.ctx, t.session, t.id, &state, t.before)
		if err != nil {
			return err
		}
		m := newMachine(t.copier, &state, stored, from)
		if from.header.Running {
			if err := t.startFrom(m, from.Snapshot); err != nil {
				return err
			}
		}
		t.machine = m
	}
	t.machine.core.SetSelf(t.session.Self())
	return nil
}

// read passes the entries after a position to the term, one read ahead of their execution.
func (t *term) read(after streams.Position, out chan<- []streams.Entry) {
	for {
		entries, err := t.session.Read(t.ctx, t.id, after, t.front.hasClients())
		if err != nil {
			t.fail(err)
			return
		}
		after = entries[len(entries)-1].Position
		select {
		case out <- entries:
		case <-t.ctx.Done():
			return
		}
	}
}

func (t *term) follow() error {
	m := t.machine
	reads := make(chan []streams.Entry)
	after := m.core.Position()
	t.group.Go(func() { t.read(after, reads) })
	timer := time.NewTimer(order.Never)
	defer timer.Stop()
	for stopping := t.stopping; ; {
		wait, err := t.act()
		if err != nil {
			return err
		}
		timer.Reset(wait)
		var drained <-chan struct{}
		if t.stage == draining {
			drained = t.link.done
		}
		select {
		case entries := <-reads:
			err = t.execute(entries)
		case <-timer.C:
		case <-m.digest.finished():
			err = t.endDigest()
		case <-t.checkpoint.finished():
			err = t.endCheckpoint()
		case <-m.died():
			err = crash{error: m.server.Err()}
		case <-t.ctx.Done():
			err = context.Cause(t.ctx)
		case <-stopping:
			stopping = nil
			if t.stage != serving {
				return errStopped
			}
			t.stage = draining
			t.drain()
		case <-drained:
			err = t.handOver()
		}
		if err != nil {
			return err
		}
	}
}

// act does what is due between entries, and returns how long to wait for the next one at most.
func (t *term) act() (time.Duration, error) {
	m := t.machine
	core := t.machine.core
	t.checkpoint.release(core)
	if core.Position().Version < t.target {
		return order.Never, nil
	}
	switch t.stage {
	case catchingUp:
		return t.catchUp()
	case admitted:
		t.serve()
	case leaving:
		if core.Paused() || !core.Dirty() || t.marked {
			return 0, errStopped
		}
		t.marked = true
		return order.Never, t.propose(core.NewMark())
	}
	if t.restated && t.stage == serving {
		t.restated = false
		_, err := t.setReady(true, t.status(true))
		return order.Never, err
	}
	m.local.Saving, m.local.Reluctance = t.checkpoint != nil, t.reluctance()
	next, delay := core.Next(&m.local)
	if wait := delay - time.Since(t.applied); wait > 0 {
		return wait, nil
	}
	if next.Kind == order.Resume {
		rand.Read(next.Seed[:])
	}
	return order.Never, t.propose(next)
}

// propose appends a message. The copy proposes no other until it has read this one.
func (t *term) propose(m order.Message) error {
	at, err := t.control.send(t.ctx, m)
	t.target = max(t.target, at.Version)
	return err
}

// catchUp makes the copy ready if it has reached its target quickly, and otherwise sets a new one.
func (t *term) catchUp() (time.Duration, error) {
	if m := t.machine; m.digest != nil && !m.server.DigestNeedsSteps() { // SV8
		return order.Never, nil
	}
	if t.machine.unverified {
		if accepted, err := t.resolve(); err != nil || !accepted {
			return requestInterval, err
		}
	}
	if t.goal != nil {
		return order.Never, t.goal(t)
	}
	if time.Since(t.targetSet) > caughtUp {
		head, err := t.session.Head(t.ctx, t.id, 0)
		t.target = head.Version
		t.targetSet = time.Now()
		return 0, err
	}
	t.stage = admitted
	t.restated = false
	_, err := t.setReady(true, t.status(true))
	return order.Never, err
}

func (t *term) setReady(ready bool, info []byte) (streams.Members, error) {
	result, err := t.submit(streams.Op{Code: streams.Update, Ready: ready, Info: info})
	if errors.Is(err, errs.Stale) {
		err = errExcluded
	}
	t.target = max(t.target, result.Version)
	return result.Members, err
}

// resolve decides what becomes of a server that has failed a check in its replay (SV8). It reports
// whether the copy may serve with it.
func (t *term) resolve() (accepted bool, err error) {
	helpers := t.program.CanSave() && len(t.machine.core.Header().Ready) > 0
	if !helpers && !t.cfg.Force {
		return false, hint.Add(errs.New(errs.IO,
			"replaying service %s does not lead to the state that its copies had, and no copy can supply a snapshot",
			t.id.Name), "the server is not deterministic with this workload; to serve the replayed state, add --force")
	}
	if time.Since(t.requested) >= requestInterval {
		t.requested = time.Now()
		if _, err := t.setReady(false, t.describe("diverged", "waiting for a snapshot")); err != nil {
			return false, err
		}
		err = t.propose(order.Message{Kind: order.Request})
	}
	if !helpers {
		t.log.Warn("serving a replayed state that differs from the one that clients have seen, as --force allows")
		t.machine.unverified = false
	}
	return !helpers, err
}

// serve opens the front.
func (t *term) serve() {
	input := newSender(t.session, t.id)
	ctx, drain := context.WithCancel(t.ctx)
	l := &link{ctx: ctx, lost: t.ctx.Done(), executed: make(chan struct{}, 1), done: make(chan struct{})}
	l.submit = func(events []byte) {
		input.start(t.ctx, order.Message{Kind: order.Input, Events: events}, func(_ streams.Result, err error) {
			if err != nil {
				t.fail(err)
			}
		})
	}
	t.stage = serving
	t.drain = drain
	t.answered = t.machine.core.OwnInputs()
	t.crashes = 0
	t.diverged = false
	select {
	case t.front.links <- l:
		t.link = l
		t.cfg.Serving(t.front.address)
	case <-t.alive.Done():
		t.stage = admitted
	}
}

// handOver ends the term, unless this is the last copy and has state that is in no snapshot. If
// several copies stop at once, exactly one finds that no other is ready.
func (t *term) handOver() error {
	members, err := t.setReady(false, t.describe("stopping"))
	if err != nil {
		return err
	}
	if len(members.Ready()) > 0 || !t.program.CanSave() {
		return errStopped
	}
	return t.leave()
}

// leave has the copy end the epoch with a snapshot, and then stop.
func (t *term) leave() error {
	t.stage = leaving
	_, err := t.setReady(true, t.describe("stopping", "storing a snapshot"))
	return err
}

// execute applies entries, and answers the clients.
func (t *term) execute(entries []streams.Entry) error {
	m := t.machine
	for i := range entries {
		e := &entries[i]
		if err := t.awaitDigest(e); err != nil {
			return err
		}
		// The server gets the steps in groups, except for those in which it has crashed before.
		alone := t.crash.first <= e.Time && e.Time <= t.crash.last
		if alone {
			if err := m.run(); err != nil {
				return err
			}
		}
		if effect := m.apply(e); effect != order.None || alone {
			if err := t.handle(effect); err != nil {
				return err
			}
		}
		if e.IsView() && e.Version > t.joined {
			if e.Members.Index(t.session.Self()) < 0 {
				return errExcluded
			}
			t.compareProcessors(e.Members)
		}
	}
	t.noteConflict()
	t.applied = time.Now()
	if err := m.run(); err != nil {
		return err
	}
	return t.answer()
}

// answer releases the staged replies (SV1).
func (t *term) answer() error {
	core := t.machine.core
	if t.cfg.Sync && t.front.hasStaged() {
		if err := t.session.Sync(t.ctx, t.id, core.Position()); err != nil {
			return err
		}
	}
	t.front.flush()
	if t.link != nil && t.answered != core.OwnInputs() {
		t.answered = core.OwnInputs()
		t.link.executed <- struct{}{}
	}
	return nil
}

// handle runs the steps so far, and carries out an effect.
func (t *term) handle(effect order.Effect) error {
	m := t.machine
	switch {
	case effect == order.Resumed:
		return t.resume()
	case effect == order.Aborted && m.server == nil:
		t.before = m.core.PausedAt().Time
		return errAborted
	case effect == order.Diverged && t.stage >= admitted:
		t.noteConflict()
		return errDiverged // SV8
	case effect == order.Diverged:
		m.unverified = true
	case effect == order.Replaced:
		at := m.core.LastCheckpoint()
		t.noteSnapshot()
		t.group.Go(func() { t.trim(at) })
		if m.unverified {
			return errs.New(errs.Stale, "another copy has stored a snapshot")
		}
	}
	if err := m.run(); err != nil {
		return err
	}
	switch effect {
	case order.Checked:
		return t.check()
	case order.Paused:
		return t.pause()
	}
	return nil
}

// check carries out a Check. It does so even if the session has failed, because the machine outlasts
// the term, and a digest may take steps.
func (t *term) check() error {
	m := t.machine
	answerErr := t.answer()
	if m.core.OutputDiffers() && t.program.CanSave() && !m.warned && t.stage == serving {
		m.warned = true
		t.log.Warn("the copies have sent different replies; that is harmless for statistics such as memory usage")
	}
	if !m.core.WantsDigest() {
		return cmp.Or(t.report(m.core.NewReport()), answerErr)
	}
	err := m.beginDigest()
	if err == nil && m.core.WantsCheckpoint() {
		err = t.beginCheckpoint()
	}
	return cmp.Or(err, answerErr)
}

// awaitDigest completes the digest of a replay before the next Check replaces it. A copy that serves
// does not wait, but one that is rebuilt must pass every check that has a verdict (SV8): the later
// ones may get none in time, or at all.
func (t *term) awaitDigest(next *streams.Entry) error {
	m := t.machine
	if m.digest == nil || t.stage != catchingUp {
		return nil
	}
	if message, _ := order.DecodeEntry(next); message.Kind != order.Check {
		return nil
	}
	if err := m.run(); err != nil || m.server.DigestNeedsSteps() {
		return err
	}
	select {
	case <-m.digest.done:
		return t.endDigest()
	case <-t.ctx.Done():
		return context.Cause(t.ctx)
	case <-t.stopping:
		return errStopped
	}
}

func (t *term) endDigest() error {
	m := t.machine
	digest := t.machine.digest
	m.stopDigest()
	m.local.DigestCost = digest.took
	if digest.err != nil && !m.busy {
		t.log.Warn("cannot compare the server's state with that of the other copies", "error", digest.err)
	}
	t.restated = t.restated || m.busy != (digest.err != nil)
	m.busy = digest.err != nil
	if errors.Is(digest.err, interpose.ErrBusy) {
		m.report.Sum.State = [32]byte{} // at all copies
	} else if digest.err != nil {
		if t.checkpoint != nil && !tasks.Closed(t.checkpoint.passed) { // it never would
			t.stopCheckpoint()
			t.unsaved = true
			t.restated = true
		}
		return nil
	}
	return t.report(m.report)
}

// report compares this copy's result of a Check with the verdict, and sends it.
func (t *term) report(report order.Message) error {
	if err := t.handle(t.machine.core.Record(&report)); err != nil || t.stage < admitted {
		return err
	}
	return t.propose(report)
}
