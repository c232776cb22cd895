package groups

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"dfs/internal/fabric"
	"dfs/internal/fabric/mux"
	"dfs/internal/fs/fsstore"
	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/landmark"
	"dfs/internal/linux/clock"
	"dfs/internal/node/rebalance"
	"dfs/internal/node/upgrade"
	"dfs/internal/streams/hub"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/registry"
	"dfs/shards/router"
	"dfs/views"
)

// A machine is the host of a node or of a client.
type machine struct {
	c      *cluster
	id     ids.NodeID
	stores map[ids.Group]*store // nil on a client
	shelf
	installation
	keyFiles    *keyFiles // nil unless the run rotates keys
	joins       bool      // the node is not among those that form the root group
	incarnation uint32
	engines     uint32   // starts of engines other than the root
	process     *process // nil while it is down

	offset     time.Duration // of the system clock, within the skew that the cluster allows
	step       time.Duration // a further error of the system clock
	boots      int           // power failures so far
	clockState clock.State

	seen, stored *landmark.Set // of its routers and of its replicas; nil before the first start
	recovering   bool          // see finishRecovery
	mustAmend    bool          // see datadir.Dir.MustAmend
	lateGroup    ids.Group     // its replica gives no evidence, as if its disk came late; or 0

	costs
	cpu, disk resource
	packets   int // that it has sent, if they have a cost

	offUntil    time.Duration // the process does not start before this time
	cutOffUntil time.Duration // a client has no links before this time
}

// A process is one incarnation of a node or a client.
type process struct {
	*machine
	router       *router.Router
	links        []*link // between clients and nodes
	dialing      map[ids.NodeID]bool
	fenced       error
	clock        *clock.Clock
	clockChanges uint64 // of which the clients have heard
	dead         bool

	// These are zero on a client.
	endpoint  fabric.Fabric
	registry  *registry.Client
	placement *rebalance.Controller
	mux       *mux.Mux
	root      *replica
	replicas  []*replica         // the running ones, including root
	view      views.View         // of the root group
	editing   bool               // editLayout is under way
	hub       *hub.Hub           // nil unless the node serves streams
	keys      *keyHost           // nil unless the run rotates keys
	finalizer *upgrade.Finalizer // nil unless the run has upgrades
	skips     int                // calls of Fence that have skipped a group

	held map[ids.NodeID][]*buffers.Ref // see holdMessages

	tasks       []*task
	inbox       []func()
	runAt       time.Duration // time of the next run
	runs        int           // since runsFrom
	runsFrom    time.Duration
	running     bool
	tickAt      time.Duration
	pausedUntil time.Duration
	deafUntil   time.Duration // no message reaches a client before this time, although its links stay up
	staleUntil  time.Duration // the process hears of no change in the registry before this time
}

// idleTick is the interval at which router.Router.Run ticks an idle router.
const idleTick = 250 * time.Millisecond

// start starts the next incarnation, unless one is running.
func (m *machine) start() {
	c := m.c
	if m.process != nil {
		return
	}
	if c.now() < m.offUntil {
		c.net.At(int64(m.offUntil), m.start)
		return
	}
	if m.seen == nil {
		m.seen = landmark.NewSet()
		m.stored = landmark.NewSet()
	}
	m.incarnation++
	c.note(m.id, "starts incarnation %d", m.incarnation)
	p := &process{machine: m, dialing: map[ids.NodeID]bool{}, held: map[ids.NodeID][]*buffers.Ref{}}
	m.process = p
	p.startClock()
	p.router = router.New(router.Config{
		Self: m.id, Incarnation: m.incarnation, MustClaim: !m.id.IsClient(), Shards: c.engine.Shards, Send: p.send, Dial: p.dial,
		OnFenced: func(err error) { p.fenced = err; p.wake() }, Query: fsstore.Query, Fences: fenceRegistry{p},
		Logger: p.logger(), SpreadBytes: c.spreadBytes,
		Seen: m.seen, GivenUp: func() hlc.Timestamp { return p.registry.GivenUp() },
		Monotonic: c.now, Scheduler: p.scheduler(), Formats: m.installed, Promised: m.Promised,
		Translator: &fsstore.Translator{},
	})
	if !c.finalizes {
		p.router.UseFormat(nextFormat)
	}
	if m.id.IsClient() {
		known := c.registry
		p.setRoutes(known) // they come with the handshake
		p.spawn(func() { p.followRoutes(known) })
	} else {
		p.startNode()
	}
	c.onStart(p)
}

func (p *process) send(to ids.NodeID, msg *buffers.Ref) {
	switch {
	case p.dead:
	case p.id.IsClient():
		p.sendToNode(to, msg)
	case p.held[to] != nil:
		p.held[to] = append(p.held[to], msg)
	default:
		p.mux.Messages().Send(to, msg.Bytes())
		p.mux.Messages().Flush()
		msg.Release()
	}
}

// holdMessages delays what a node's router sends to a peer, for d or until their link changes. The
// engines do not notice.
func (p *process) holdMessages(to ids.NodeID, d time.Duration) {
	if p.held[to] != nil {
		return
	}
	p.held[to] = []*buffers.Ref{}
	p.after(d, func() {
		held := p.held[to]
		delete(p.held, to)
		for _, msg := range held {
			p.send(to, msg)
		}
	})
}

// kill stops the process abruptly. If power is set, unsynced writes may be lost too.
func (m *machine) kill(power bool) {
	if p := m.process; p != nil {
		m.process = nil
		if p.endpoint != nil {
			m.c.net.Resume(m.id)
			p.endpoint.Close()
		}
		p.endTasks()
		p.breakLinks()
		m.c.onKill(p)
	}
	if power {
		m.boots++
	}
	for _, g := range slices.Sorted(maps.Keys(m.stores)) {
		m.stores[g].crash(m.c.rng, power)
	}
}

// pause stops the process for d.
func (p *process) pause(d time.Duration) {
	p.pausedUntil = max(p.pausedUntil, p.c.now()+d)
	if !p.id.IsClient() {
		p.c.net.Pause(p.id)
		p.c.after(d, func() {
			if !p.dead && p.c.now() >= p.pausedUntil {
				p.c.net.Resume(p.id)
			}
		})
	}
}

// after makes the process call fn after d.
func (p *process) after(d time.Duration, fn func()) {
	p.c.after(d, func() {
		p.inbox = append(p.inbox, fn)
		p.wake()
	})
}

// wake makes the process run soon.
func (p *process) wake() {
	if !p.running {
		p.runBy(p.c.now() + p.c.delay(p.c.wakeup))
	}
}

// runBy makes the process run at a time, or as soon afterwards as it can.
func (p *process) runBy(at time.Duration) {
	at = max(at, p.pausedUntil, p.cpu.freeAt)
	if p.dead || p.runAt != 0 && p.runAt <= at {
		return
	}
	p.runAt = at
	p.c.net.At(int64(at), func() {
		if !p.dead && p.runAt == at {
			p.runAt = 0
			p.run()
		}
	})
}

// A process that runs more than spinRuns times within spinTime is spinning.
const spinRuns, spinTime = 20_000, 50 * time.Millisecond

// run does the work that is due.
func (p *process) run() {
	c, now := p.c, p.c.now()
	if now < max(p.pausedUntil, p.cpu.freeAt) {
		p.runBy(now)
		return
	}
	p.runs++
	if now > p.runsFrom+spinTime {
		p.runs, p.runsFrom = 0, now
	} else if p.runs > spinRuns {
		fail("GS7: %s spins", name(p.id))
	}
	p.running = true
	for i := 0; i < len(p.inbox); i++ {
		p.inbox[i]()
	}
	p.inbox = p.inbox[:0]
	if p.router == nil { // a program
		p.runTasks()
		p.running = false
		return
	}
	for _, r := range p.replicas {
		r.step()
	}
	if now >= p.tickAt {
		p.tickAt = now + idleTick
		if p.router.Tick() {
			p.tickAt = now + router.TickInterval
		}
	}
	if !p.exited() {
		p.runTasks()
		p.running = false
		p.runBy(max(p.nextRun(), now+max(c.delay(c.wakeup)/4, time.Microsecond)))
	}
}

// nextRun returns when the process has more to do.
func (p *process) nextRun() time.Duration {
	if p.router.Woken() {
		p.tickAt = min(p.tickAt, p.c.now()+router.TickInterval)
	}
	next := p.tickAt
	for _, r := range p.replicas {
		next = min(next, r.due())
	}
	if p.fenced != nil {
		return 0
	}
	return next
}

// exited restarts the process if its router was fenced or its root engine has stopped.
func (p *process) exited() bool {
	var err error
	if p.root != nil {
		err = p.root.Engine.Err()
	}
	if err == nil && p.fenced == nil {
		return false
	}
	p.c.note(p.id, "exits: %v, %v", err, p.fenced)
	if cause := errors.Join(err, p.fenced); errors.Is(cause, errs.RolledBack) ||
		errors.As(cause, new(*shards.DivergenceError)) {
		p.halt(cause)
		return true
	}
	if p.fenced != nil {
		p.c.onFenced(p, p.fenced)
	}
	p.kill(false)
	if err != nil {
		p.repairRoot(err)
	}
	p.c.after(p.c.delay(10*time.Millisecond), p.start)
	return true
}

func (p *process) logger() *slog.Logger { return slog.New(&logHandler{p: p}) }

// logHandler copies a log to the trace. A message at error level fails the run, unless a
// fault explains it.
type logHandler struct {
	p     *process
	group ids.Group
	slog.Handler
}

func (h *logHandler) Enabled(context.Context, slog.Level) bool { return true }

func (h *logHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	with := *h
	for _, a := range attrs {
		if g, ok := a.Value.Any().(ids.Group); ok {
			with.group = g
		}
	}
	return &with
}

func (h *logHandler) Handle(_ context.Context, r slog.Record) error {
	line := logLine{r.Clone()}
	h.p.c.note(h.p.id, "group %d: %v", h.group, line)
	var err error
	r.Attrs(func(a slog.Attr) bool { err, _ = a.Value.Any().(error); return err == nil })
	if errors.Is(err, group.ErrNoNamespace) {
		h.p.c.namespaceLost = true
	} else if errors.Is(err, errs.Fenced) && h.p.router.Err() != nil {
		// A rewind needs the router. It is repeated after the restart that the fence causes.
	} else if h.p.c.losesQueues && strings.Contains(r.Message, "may be lost") {
		// The mount is fenced next, and checkFenced asks for the reason.
	} else if errors.As(err, new(*shards.DivergenceError)) {
		// The process halts, unless the operator has given up what the group lacks.
	} else if r.Level >= slog.LevelError && !errors.Is(err, errDiskFull) && !h.p.c.refusesClock(line.String()) {
		fail("%s logged an error in group %d: %v", name(h.p.id), h.group, line)
	}
	return nil
}

// logLine formats a record only if the trace is printed.
type logLine struct{ slog.Record }

func (l logLine) String() string {
	text := l.Message
	l.Attrs(func(a slog.Attr) bool {
		text += fmt.Sprintf(" %s=%v", a.Key, a.Value)
		return true
	})
	return text
}
