package groups

import (
	"fmt"
	"slices"
	"time"

	"dfs/internal/fs/losses"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// scripts adds programs to a run that outlive the processes of their mounts. Each machine runs one script, under the
// real losses.Ledger. A script extends one chain of files until it gets an error, however often its mount restarts. So
// if a mount fails to report a loss, the chain has a hole (GS40).
type scripts struct {
	s         *scenario
	byMachine map[ids.NodeID]*script

	outlived  int // restarts of a mount after which a script has extended the same chain
	refused   int // errors that the Ledgers have given to scripts
	cleanEnds int // restarts of a mount whose last call was a sync
}

// A script is a shell that runs one command for each file. It ends when its machine loses power.
type script struct {
	boots   int // machine.boots
	journal memoryFile
	shell   losses.Process
	lastID  uint32

	chain   *fileChain // nil after an error
	id      int        // of chain
	top     ids.Ino    // the directory of chain
	inCall  bool       // if the mount ends now, the kernel fails the call
	resumed bool       // the mount has restarted since the last command
	synced  bool       // the last call was a sync
	losses  uint64     // that the mount has reported
}

// A command is a losses.Caller.
type command struct {
	user    uint32
	lineage []losses.Process
	ignores bool // it exits with status 0 after an error
}

func (c command) ThreadID() uint32          { return c.lineage[0].ID }
func (c command) User() uint32              { return c.user }
func (c command) Session() (uint32, bool)   { return c.lineage[0].Session, true }
func (c command) Lineage() []losses.Process { return c.lineage }
func (c command) Watch(uint32) func() bool  { return func() bool { return !c.ignores } }

// A memoryFile is a losses.File.
type memoryFile struct{ bytes []byte }

func (f *memoryFile) WriteAt(p []byte, off int64) (int, error) {
	f.bytes = slices.Concat(f.bytes[:off], p, f.bytes[min(int(off)+len(p), len(f.bytes)):])
	return len(p), nil
}

func (f *memoryFile) Truncate(size int64) error {
	f.bytes = f.bytes[:size]
	return nil
}

func newScriptScenario(seed uint64) *scenario {
	s := newWriteBackScenario(seed)
	s.tenancy.scripts = &scripts{s: s, byMachine: map[ids.NodeID]*script{}}
	return s
}

// start lets the script of a machine use its new mount.
func (all *scripts) start(t *tenant) {
	m := t.m
	sc := all.byMachine[m.id]
	if sc == nil || sc.boots != m.boots {
		next := &script{boots: m.boots, shell: losses.Process{ID: 1, Session: 1}, lastID: 2}
		if sc != nil {
			next.journal = sc.journal
		}
		sc = next
		all.byMachine[m.id] = sc
	}
	ledger := losses.New(losses.Config{
		File: &sc.journal, Saved: sc.journal.bytes, Boot: fmt.Sprint(m.boots), Checkpoint: m.outbox.Checkpoint,
		SinceBoot: all.s.now, Time: func() time.Time { return time.Time{} }, Scheduler: m.scheduler(),
		LastProcess: func() uint32 { return sc.lastID },
	})
	reported := ledger.Summary().Count
	if sc.synced && reported != sc.losses {
		fail("GS41: %s reports a loss, although its last call was a sync", name(m.id))
	}
	if sc.synced {
		all.cleanEnds++
	}
	sc.losses = reported
	sc.resumed = true
	if sc.inCall {
		sc.chain = nil
		sc.inCall = false
	}
	m.addWorker(func(w *worker) { (&scriptRun{all, sc, t, w, ledger}).run() })
}

// A scriptRun is a script during one mount.
type scriptRun struct {
	all *scripts
	*script
	t      *tenant
	w      *worker
	ledger *losses.Ledger
}

func (r *scriptRun) run() {
	s, w := r.all.s, r.w
	w.await(w.connected)
	r.t.direct(w, ids.Namespace, namespace.Init{}.Encode(), nil)
	r.disturb()
	for s.phase == working {
		for range 1 + w.rng.IntN(20) {
			r.runCommand(r.addFile)
			w.sleep(s.delay(pick(w.rng, 0, time.Millisecond, 5*time.Millisecond)))
		}
		if w.rng.IntN(3) == 0 {
			r.runCommand(r.sync)
			if w.id.IsClient() && w.rng.IntN(2) == 0 {
				r.strandQueue()
			}
		}
		if w.rng.IntN(4) == 0 {
			r.endMountSoon()
		}
		w.sleep(s.delay(500 * time.Millisecond))
	}
	r.runCommand(r.sync)
}

// disturb makes the calls that must not use up the error of the script (LO2).
func (r *scriptRun) disturb() {
	otherUser := r.spawn()
	otherUser.user = 1000
	background := command{lineage: []losses.Process{{ID: 2, Session: r.shell.Session}, r.shell}}
	r.lastID++
	status := losses.Process{ID: r.lastID, Session: r.shell.Session, Started: r.all.s.now(), Program: "status"}
	careless := command{lineage: []losses.Process{status, r.shell}, ignores: true}
	for _, c := range []command{otherUser, background, careless} {
		_ = r.ledger.Admit(c, losses.Removal{})
	}
}

// spawn returns a new child of the shell. Some children start a session, as sudo does.
func (r *scriptRun) spawn() command {
	r.lastID++
	p := losses.Process{ID: r.lastID, Session: r.shell.Session, Started: r.all.s.now()}
	if r.w.rng.IntN(3) == 0 {
		p.Session = p.ID
	}
	return command{lineage: []losses.Process{p, r.shell}}
}

// runCommand makes the calls of a new command, unless the Ledger refuses them.
func (r *scriptRun) runCommand(calls func(job *losses.Job)) {
	c := r.spawn()
	if r.ledger.Admit(c, losses.Removal{}) != nil {
		r.all.s.note(r.w.id, "tells its script of a loss")
		r.all.refused++
		r.chain = nil
		return
	}
	if r.resumed && r.chain != nil {
		r.all.outlived++
	}
	r.resumed = false
	r.inCall = true
	calls(r.ledger.JobOf(c))
	r.inCall = false
}

// addFile extends the chain, or starts another after an error.
func (r *scriptRun) addFile(job *losses.Job) {
	r.synced = false
	change := r.ledger.Begin(job, ids.RootIno)
	if r.chain == nil {
		chain := &fileChain{writer: r.w.id}
		r.id = len(r.t.chains)
		r.t.chains = append(r.t.chains, chain)
		r.top = r.t.create(r.w, ids.RootIno, fmt.Sprint("script", r.id), namespace.Directory)
		r.chain = chain
	}
	link := chainFile{dir: r.top, name: fmt.Sprint(r.id, "-", len(r.chain.links)), path: []ids.Ino{r.top}}
	r.t.addLink(r.w, r.chain, link)
	change.End()
}

func (r *scriptRun) sync(*losses.Job) {
	if r.chain != nil {
		mark := r.ledger.Mark()
		r.t.syncChain(r.w, r.chain)
		r.ledger.Synced(mark)
		r.synced = true
	}
}

// strandQueue queues a file, and cuts the client off until its mount is killed. After a sync, nothing but the
// Outbox then knows that the file is not durable.
func (r *scriptRun) strandQueue() {
	const outage = 300 * time.Millisecond // longer than two sweeps of the Ledger
	s, m := r.all.s, r.w.machine
	r.runCommand(r.addFile)
	if s.phase != working || s.now() < s.quietUntil {
		return
	}
	s.isolate(m, outage, true)
	s.after(outage, func() {
		if s.phase == working {
			s.crash(m, false, s.delay(10*time.Millisecond))
		}
	})
	r.w.sleep(2 * outage)
}

// endMountSoon kills the mount's process between two commands, or cuts the power of a group.
func (r *scriptRun) endMountSoon() {
	s, m := r.all.s, r.w.machine
	s.after(s.delay(pick(r.w.rng, time.Millisecond, 20*time.Millisecond, 200*time.Millisecond)), func() {
		switch {
		case s.phase != working || s.now() < s.quietUntil:
		case s.rng.IntN(2) == 0:
			s.crash(m, false, s.delay(10*time.Millisecond))
		default:
			s.cutGroupPower()
		}
	})
}
