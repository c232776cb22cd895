package groups

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"dfs/internal/fs/orphans"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// A reaping adds open files to a run, and gives each mount the real orphans.Mount. The members are the
// machines whose process runs, so mounts leave and join with the crashes.
type reaping struct {
	s       *scenario
	reapers map[ids.NodeID]*reaper
	over    bool // the programs have ended, and no orphan was left

	deleted, kept, reopened, refused int
}

// A reaper is one mount with its open files. It implements orphans.Cluster and orphans.Users.
type reaper struct {
	*reaping
	w       *worker // runs the rounds
	orphans *orphans.Mount
	counted map[ids.Ino]int // opens that have begun
	opened  map[ids.Ino]int // opens that have succeeded
	woken   bool
	stopped bool
}

func newOrphanScenario(seed uint64) *scenario {
	s := newScenarioWith(seed, func(s *scenario, _ *parameters, _ *int) { s.loses = false })
	s.thins = false
	s.reaping = &reaping{s: s, reapers: map[ids.NodeID]*reaper{}}
	s.faults = append(s.faults, s.killOne)
	return s
}

// start gives a new mount its reaper, and the programs that open and remove files.
func (y *reaping) start(m *mount) {
	r := &reaper{reaping: y, w: m.newWorker(), counted: map[ids.Ino]int{}, opened: map[ids.Ino]int{}}
	r.orphans = orphans.New(orphans.Config{
		Cluster: r, Users: r, Monotonic: y.s.now, Batch: pick(y.s.rng, 1, 256),
		Wake: func() { r.woken = true },
	})
	y.reapers[m.id] = r
	m.spawn(r.run)
	for _, program := range []func(*worker){r.useTemporary, r.useNamed, r.replace} {
		m.addWorker(func(w *worker) {
			w.await(w.connected)
			for y.s.phase == working {
				program(w)
				y.pause(w)
			}
		})
	}
}

// pause suspends a task, at times for long enough that an orphan can be deleted meanwhile.
func (y *reaping) pause(w *worker) {
	w.sleep(y.s.delay(y.s.duration / pick[time.Duration](w.rng, 8, 20, 200)))
}

func (r *reaper) run() {
	w := r.w
	w.await(w.connected)
	for !r.over {
		r.woken = false
		gone, err := r.orphans.Round(context.Background())
		w.check(err, "Round")
		var dropped namespace.Dropped
		for _, o := range gone {
			dropped.Inos = append(dropped.Inos, o.Ino)
		}
		if len(gone) > 0 {
			r.deleted += len(gone)
			r.do(w, dropped.Encode(), true)
		}
		r.kept += len(r.orphans.Kept())
		r.noteEnd()
		w.sleep(r.s.duration / 200)
		w.awaitFor(r.s.delay(r.s.duration/40), func() bool { return r.woken })
	}
	r.stopped = true
}

// noteEnd sets over if all programs have ended, and the namespace then has no orphans.
func (r *reaper) noteEnd() {
	for _, m := range r.s.machines {
		if m.process == nil || !r.s.running[m.id].synced {
			return
		}
	}
	left := false
	namespace.Orphans(r.latest(r.w), 0, func(ids.Ino, namespace.Orphan) bool {
		left = true
		return false
	})
	r.w.check(nil, "a scan")
	r.over = r.over || !left
}

// unsettled describes what is not finished yet, if anything. y may be nil.
func (y *reaping) unsettled() error {
	if y == nil {
		return nil
	}
	for _, r := range y.reapers {
		if !r.stopped {
			return errors.New("GS37: orphans are left, or a reaper is still waiting")
		}
	}
	return nil
}

// do submits an operation on the namespace, and returns its outcome.
func (*reaper) do(w *worker, op []byte, background bool) (errs.Kind, []byte) {
	c := w.submit(ids.Namespace, op, nil, background)
	w.finish(c)
	res, _ := c.call.Wait(context.Background())
	return res.Kind, res.Body[tagLen:]
}

func (*reaper) latest(w *worker) index.Reader {
	state, err := w.router.ReadLatest(index.NewScope(context.Background()), ids.Namespace)
	w.check(err, "ReadLatest")
	return state
}

// useTemporary opens a file with O_TMPFILE, and may link it.
func (r *reaper) useTemporary(w *worker) {
	done := r.orphans.TrackCreate()
	kind, body := r.do(w, namespace.Tmpfile{Parent: ids.RootIno, Linkable: true}.Encode(), false)
	if kind != errs.OK { // there is no root yet
		done()
		return
	}
	made, _ := namespace.DecodeCreateResult(body)
	r.pause(w)
	r.counted[made.Ino]++
	defer r.close(made.Ino)
	done()
	r.opened[made.Ino]++
	r.checkExists(w, made.Ino)
	r.pause(w)
	if w.rng.IntN(2) == 0 {
		r.do(w, namespace.Link{Ino: made.Ino, Parent: ids.RootIno, Name: anyName(w.rng)}.Encode(), false)
		r.pause(w)
	}
	r.opened[made.Ino]--
}

// useNamed looks a file up, and later opens it as package vfs does.
func (r *reaper) useNamed(w *worker) {
	entry, ok := r.latest(w).Get(namespace.DirentKey(ids.RootIno, anyName(w.rng)))
	if !ok {
		return
	}
	ino, _, _ := namespace.DecodeDirent(entry)
	r.pause(w)
	r.counted[ino]++
	defer r.close(ino)
	inode, err := namespace.Stat(r.latest(w), ino)
	if err != nil {
		return
	}
	if inode.Nlink == 0 {
		allowed := r.orphans.MayOpen(index.NewScope(context.Background()), ino)
		w.check(nil, "MayOpen")
		if !allowed {
			r.refused++
			return
		}
		r.reopened++
	}
	r.opened[ino]++
	r.checkExists(w, ino)
	r.pause(w)
	r.opened[ino]--
}

func (r *reaper) close(ino ids.Ino) {
	r.counted[ino]--
	if r.counted[ino] == 0 {
		delete(r.counted, ino)
		r.orphans.Unused(ino)
	}
}

// replace removes a file, and creates another under its name.
func (r *reaper) replace(w *worker) {
	file := anyName(w.rng)
	r.do(w, namespace.Unlink{Parent: ids.RootIno, Name: file}.Encode(), false)
	if w.rng.IntN(4) > 0 {
		r.do(w, namespace.Create{Parent: ids.RootIno, Name: file, Mode: namespace.Regular.Mode()}.Encode(), false)
	}
}

// checkExists is called for a file that has just been opened.
func (r *reaper) checkExists(w *worker, ino ids.Ino) {
	_, err := namespace.Stat(r.latest(w), ino)
	w.check(nil, "Stat")
	if err != nil {
		fail("GS36: %s has opened inode %d, which is deleted", name(w.id), ino)
	}
}

// checkOpenFiles is called when an operation has first succeeded, with the state after it.
func (y *reaping) checkOpenFiles(state index.Reader, e *effect) {
	if e.op.sub != ids.Namespace {
		return
	}
	op, _ := namespace.Decode(e.op.op)
	reap, _ := op.(namespace.Reap)
	for _, ino := range reap.Inos {
		_, err := namespace.Stat(state, ino)
		for _, m := range y.s.machines {
			if r := y.reapers[m.id]; err != nil && r != nil && !r.w.dead && r.opened[ino] > 0 {
				fail("GS36: operation %d deletes inode %d, which %s has open", e.op.id, ino, name(m.id))
			}
		}
	}
}

// Self implements orphans.Cluster.
func (r *reaper) Self() ids.NodeID { return r.w.id }

// Members implements orphans.Cluster.
func (r *reaper) Members() (members []ids.NodeID) {
	for _, m := range r.s.machines {
		if m.process != nil {
			members = append(members, m.id)
		}
	}
	return members
}

// Absent implements orphans.Cluster.
func (*reaper) Absent() []ids.NodeID { return nil }

// ReadLatest implements orphans.Cluster.
func (r *reaper) ReadLatest(ctx index.Scope, sub ids.Subgroup) (index.Reader, error) {
	return r.w.router.ReadLatest(ctx, sub)
}

// Applied implements orphans.Cluster.
func (r *reaper) Applied(ctx index.Scope, sub ids.Subgroup) index.Reader {
	return r.w.router.Applied(ctx, sub)
}

// Draft implements orphans.Cluster.
func (r *reaper) Draft(ctx index.Scope) index.Reader { return r.Applied(ctx, ids.Namespace) }

// Do implements orphans.Cluster.
func (r *reaper) Do(_ context.Context, op []byte) ([]byte, error) {
	kind, body := r.do(r.w, op, true)
	if kind != errs.OK {
		return nil, kind
	}
	return body, nil
}

// IsOpen implements orphans.Users.
func (r *reaper) IsOpen(ino ids.Ino) bool { return r.counted[ino] > 0 }

// References implements orphans.Users. Without references, more opens race with a waiver.
func (*reaper) References(ids.Ino) bool { return false }

// InUse implements orphans.Users. At times it makes the round scan.
func (r *reaper) InUse(int) ([]ids.Ino, bool) {
	return slices.Collect(maps.Keys(r.counted)), r.w.rng.IntN(4) > 0
}
