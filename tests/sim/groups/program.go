package groups

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/internal/streams/object"
	"dfs/internal/streams/session"
)

// A world is the part of a scenario that runs replicated objects.
type world struct {
	objectHistory
	s          *scenario
	objects    []objectSpec
	stateBytes int      // the padding of a snapshot
	panicky    bool     // some updates panic
	calm       bool     // only programs fail, and no node or link does
	faults     []func() // the kinds of faults of programs in this run
	aimed      bool     // they also follow changes of the members

	programs []*program
	stations map[ids.NodeID]*station // the latest of each node
	all      []*station
	owners   map[streams.MemberID]*instance

	restores, lostUpdates, panics, epochs, digests int
}

type objectSpec struct {
	name string
	object.Options
}

// A station is one incarnation of a node, as programs see it.
type station struct {
	*process
	dial    session.Dialer
	mount   *mount
	sockets []*socket
	seen    []observation
}

// A program uses the objects through one node, and is started again whenever it is killed.
type program struct {
	number   int
	node     ids.NodeID
	client   bool // it hosts no replicas
	embedded bool // it dies with its node
	running  *instance
}

// An instance is one run of a program. Its process has tasks, but no router.
type instance struct {
	*process
	*program
	w       *world
	objects *object.Node
	sockets []*socket
	handles []*handle // the open ones by object, or nil
	killed  moment
}

// newObjectScenario returns a scenario in which programs run beside the mounts.
func newObjectScenario(seed uint64) *scenario {
	s := newScenario(seed)
	s.defragments, s.loses = false, false
	rng := s.rng
	w := &world{
		objectHistory: objectHistory{
			executions: []*execution{{}}, executed: map[place]*execution{}, entries: map[place]*entry{},
		},
		s: s, stateBytes: pick(rng, 0, 300, 5000), panicky: rng.IntN(3) == 0, calm: rng.IntN(4) == 0,
		stations: map[ids.NodeID]*station{}, owners: map[streams.MemberID]*instance{},
	}
	for i, volatile := range pick(rng, []bool{false}, []bool{true}, []bool{false, true}) {
		w.objects = append(w.objects, objectSpec{string(rune('a' + i)), object.Options{
			Shards: pick(rng, 1, 2, 3), Replicas: pick(rng, 1, 2, 2, object.AllHosts), Volatile: volatile,
			SnapshotBytes: pick[int64](rng, 0, 512, 2048), HistoryBytes: pick[int64](rng, 0, 0, 1024, 16<<10),
			History: pick(rng, 0, 0, 200*time.Millisecond),
			// A check that finds a difference logs an error, which fails the run.
			CheckInterval: pick(rng, 0, 10*time.Millisecond, 100*time.Millisecond),
			HangTimeout:   pick(rng, 0, 50*time.Millisecond, 500*time.Millisecond),
		}})
	}
	for i := range pick(rng, 2, 3, 3, 4) {
		w.programs = append(w.programs, &program{
			number: i + 1, node: pick(rng, s.nodes...), client: i > 0 && rng.IntN(4) == 0, embedded: rng.IntN(3) == 0,
		})
	}
	if w.calm {
		s.faults, s.aimed = []func(){s.maintain}, false
	}
	for _, fault := range []func(){w.killProgram, w.pauseProgram, w.breakSocket, w.closeObject, w.closeObject} {
		if rng.IntN(2) == 0 {
			w.faults = append(w.faults, fault)
		}
	}
	s.faults, w.aimed = append(s.faults, w.faults...), rng.IntN(2) == 0
	s.hubs = true
	s.world, s.onStart, s.onKill, s.programs = w, w.onStart, w.onKill, w.processes
	return s
}

func (p *process) scheduler() *tasks.Scheduler {
	return &tasks.Scheduler{Spawn: p.spawn, Await: p.await, After: p.after, Monotonic: p.c.now, Uint64: p.c.rng.Uint64}
}

func (w *world) onStart(p *process) {
	w.s.startMount(p)
	if p.id.IsClient() {
		return
	}
	st := &station{process: p, dial: p.hub.Dial, mount: w.s.running[p.id]}
	w.stations[p.id], w.all = st, append(w.all, st)
	for _, prog := range w.programs {
		if prog.node == p.id && prog.running == nil {
			w.s.after(w.s.delay(w.s.think/2), func() { w.start(prog) })
		}
	}
}

func (w *world) onKill(p *process) {
	if p.id.IsClient() {
		return
	}
	for _, s := range w.stations[p.id].sockets {
		s.end()
	}
	for _, prog := range w.programs {
		if prog.node == p.id && prog.embedded && prog.running != nil {
			prog.running.kill()
		}
	}
}

// start starts a program, unless it is running or needs a node that is down.
func (w *world) start(prog *program) {
	host := w.s.node(prog.node)
	if prog.running != nil || prog.embedded && host.process == nil {
		return
	}
	p := &process{machine: &machine{c: host.c, id: host.id, offset: host.offset}}
	in := &instance{process: p, program: prog, w: w, handles: make([]*handle, len(w.objects))}
	prog.running = in
	in.note("starts")
	in.objects = object.New(object.Config{
		Dial: in.dial, Scheduler: p.scheduler(), Physical: p.system, Logger: slog.New(&programLog{in: in}),
	})
	for i := range w.objects {
		p.spawn(func() { in.use(i) })
	}
}

func (in *instance) note(format string, args ...any) {
	in.c.note(in.id, "program %d "+format, append([]any{in.number}, args...)...)
}

func (in *instance) kill() {
	in.note("is killed")
	in.program.running, in.killed = nil, in.w.s.tick()
	in.endTasks()
	for _, s := range in.sockets {
		s.end()
	}
}

// station returns the running incarnation of the program's node, or nil.
func (in *instance) station() *station {
	if st := in.w.stations[in.id]; !st.dead {
		return st
	}
	return nil
}

func (in *instance) dial(ctx context.Context, handler session.Handler) (session.Session, error) {
	st := in.station()
	if st == nil {
		return nil, errs.Unavailable
	}
	s := &socket{program: in.process, node: st.process, ended: make(chan struct{})}
	in.sockets, st.sockets = append(in.sockets, s), append(st.sockets, s)
	if err := s.open(ctx, st.dial, handler); err != nil {
		return nil, err
	}
	in.note("has session %v", s.Self())
	in.w.owners[s.Self()] = in
	return s, nil
}

// disturbView is called when a stream has a new view. It may inject a fault while replicas react, or a
// power failure just after an object was created.
func (w *world) disturbView() {
	s, faults := w.s, w.faults
	if len(w.entries) == 1 && !w.calm && s.rng.IntN(2) == 0 {
		faults = []func(){s.cutGroupPower}
	} else if len(faults) == 0 || s.rng.IntN(4) > 0 {
		return
	}
	s.after(s.delay(s.roundTrip()), func() {
		if w.aimed && s.phase == working {
			pick(s.rng, faults...)()
		}
	})
}

func (w *world) victim() *instance { return pick(w.s.rng, w.programs...).running }

func (w *world) killProgram() {
	if in := w.victim(); in != nil {
		in.kill()
		w.s.after(w.s.outage(), func() { w.start(in.program) })
	}
}

func (w *world) pauseProgram() {
	if in, d := w.victim(), w.s.outage(); in != nil {
		in.note("is paused for %v", d)
		in.pausedUntil = max(in.pausedUntil, w.s.now()+d)
	}
}

// breakSocket ends a session. It may lose the state of a volatile shard, so it is not calm.
func (w *world) breakSocket() {
	if in := w.victim(); in != nil && len(in.sockets) > 0 && !w.calm {
		in.note("loses its session")
		in.sockets[len(in.sockets)-1].end()
	}
}

func (w *world) closeObject() {
	if in := w.victim(); in != nil {
		if h := pick(w.s.rng, in.handles...); h != nil && h.closed == 0 {
			h.closed = w.s.tick()
			in.wake()
		}
	}
}

// processes returns those of the running programs.
func (w *world) processes() (all []*process) {
	for _, prog := range w.programs {
		if prog.running != nil {
			all = append(all, prog.running.process)
		}
	}
	return all
}

// unsettled returns a program that has not finished the current phase, or nil.
func (w *world) unsettled() *program {
	for _, prog := range w.programs {
		waiting := func(h *handle) bool { return h == nil || h.finished < w.s.phase }
		if prog.running == nil || slices.ContainsFunc(prog.running.handles, waiting) {
			return prog
		}
	}
	return nil
}

// programLog copies the log of a program to the trace. An error fails the run, unless it reports the
// panic of an update.
type programLog struct {
	in    *instance
	attrs []slog.Attr
	slog.Handler
}

func (l *programLog) Enabled(context.Context, slog.Level) bool { return true }

func (l *programLog) WithAttrs(attrs []slog.Attr) slog.Handler {
	return &programLog{in: l.in, attrs: slices.Concat(l.attrs, attrs)}
}

func (l *programLog) Handle(_ context.Context, r slog.Record) error {
	line, panicked := logLine{slog.NewRecord(r.Time, r.Level, r.Message, 0)}, false
	line.AddAttrs(l.attrs...)
	r.Attrs(func(a slog.Attr) bool {
		panicked = panicked || a.Key == "stack"
		if !panicked {
			line.AddAttrs(a)
		}
		return true
	})
	if l.in.note("logs: %v", line); r.Level >= slog.LevelError && !panicked && !l.in.dead {
		l.in.w.failSoon("GS17: program %d logged an error: %v", l.in.number, line)
	}
	return nil
}
