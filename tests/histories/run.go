package histories

import (
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
)

// Config describes a history.
type Config struct {
	Seed     uint64
	Steps    int           // about so many, before the final checks
	AllKinds bool          // the history has all kinds of steps, and not a random subset
	Policy   time.Duration // for how long the cluster retains every moment: 20 s to a minute, or Forever
	// Keeps has the durations of keep rules besides none and Forever. Cluster.Pass must be able to outlast them.
	Keeps []time.Duration
	// Patience is the time in which a cluster without faults must finish what it does in the background.
	Patience time.Duration
	// Timed makes the history check GS63, which needs a cluster whose processors are never busy.
	Timed bool
}

// Counts says how often a history has reached some cases.
type Counts struct {
	Steps, HalfDone, Snapshots, Purges, ErasedCells, Restores, Audits int
	Reads, RefusedReads, LateTimes, IncompletePurges                  int
}

// Add adds the counts of another history.
func (c *Counts) Add(other Counts) {
	c.Steps += other.Steps
	c.HalfDone += other.HalfDone
	c.Snapshots += other.Snapshots
	c.Purges += other.Purges
	c.ErasedCells += other.ErasedCells
	c.Restores += other.Restores
	c.Audits += other.Audits
	c.Reads += other.Reads
	c.RefusedReads += other.RefusedReads
	c.LateTimes += other.LateTimes
	c.IncompletePurges += other.IncompletePurges
}

// A History is a model, and the run that has made it.
type History struct {
	model
	Counts

	cfg         Config
	cluster     Cluster
	reader      Reader // the cluster, except in CheckCopy
	rng         *rand.Rand
	draft       *moment       // the state that the current step is making
	focus       string        // the path of the latest change, at which further steps are aimed
	prologue    func() error  // unless it is nil, makes the first calls of a change
	noted       hlc.Timestamp // see note; 0 if the step has noted no time
	held        []heldFile
	erased      map[cell]bool // the cells of all purges
	erasing     bool          // the latest purge is not reported as erased yet
	keepsPurged bool          // see CheckCopy

	lastCell   cell
	lastSerial uint32
}

// A heldFile stays open between steps.
type heldFile struct {
	File
	file *file
}

// Run makes a history on a cluster, and checks it. The cluster is left calm.
func Run(c Cluster, cfg Config) *History {
	h := &History{cfg: cfg, cluster: c, reader: c, rng: rand.New(rand.NewPCG(cfg.Seed, 0x4157))}
	h.model = model{
		policy: cfg.Policy, moments: []*moment{{names: map[string]*file{}, data: map[*file]contents{}}},
		rules: map[string]time.Duration{}, shortest: map[string]time.Duration{}, quotas: map[string]Quota{},
	}
	h.insist("the first sync", func() (err error) {
		h.last().at, err = c.Sync()
		return err
	})
	steps := h.chooseSteps()
	for len(h.moments) <= cfg.Steps {
		pick(h.rng, steps...)()
		h.pause()
		h.pollErasure()
	}
	for len(h.held) > 0 {
		h.release()
	}
	h.checkViews(h.snapshotViews())
	h.checkViews(h.momentViews(len(h.moments) / 3))
	h.auditAtRest()
	h.checkViews(h.allViews())
	h.Steps = len(h.moments)
	return h
}

func pick[T any](rng *rand.Rand, from ...T) T { return from[rng.IntN(len(from))] }

func (h *History) oneIn(n int) bool { return h.rng.IntN(n) == 0 }

// pause lets nothing to a minute pass.
func (h *History) pause() {
	if h.oneIn(3) {
		most := pick(h.rng, 100*time.Millisecond, time.Second, 10*time.Second, 30*time.Second, time.Minute)
		h.cluster.Pass(time.Duration(h.rng.Int64N(int64(most))))
	}
}

// maxAttempts bounds the repetitions of a call that fails because of faults.
const maxAttempts = 200

// insist repeats fn in a new job until it succeeds. Only a fault may make it fail.
func (h *History) insist(what string, fn func() error) {
	for attempt := 1; ; attempt++ {
		h.cluster.Begin()
		err := fn()
		if err == nil {
			return
		}
		h.cluster.Logf("%s fails: %v", what, err)
		if !h.cluster.Troubled() || attempt == maxAttempts {
			h.cluster.Fatalf("GS64: %s fails: %v", what, err)
		}
		h.cluster.Recover()
	}
}

// command is a step that is safe to repeat, and is repeated until it is durable.
func (h *History) command(what string, fn func() error) {
	h.cluster.Logf("step %d: %s", len(h.moments), what)
	h.draft = h.last().next()
	h.draft.undated = !h.cluster.Upgraded()
	h.insist(what, func() (err error) {
		err = fn()
		if err == nil {
			h.draft.at, err = h.cluster.Sync()
		}
		return err
	})
	h.commit()
}

// change is a step that is tried once. fn makes its calls, and changes the draft accordingly. The calls may
// be refused with the given kinds of errors, or because of a quota.
func (h *History) change(what string, fn func() error, refusals ...errs.Kind) {
	h.cluster.Logf("step %d: %s", len(h.moments), what)
	h.draft = h.last().next()
	h.draft.undated = !h.cluster.Upgraded()
	h.cluster.Begin()
	h.noted = 0
	var err error
	if h.prologue != nil {
		err = h.prologue()
	}
	if err == nil {
		err = fn()
	}
	if err == nil {
		h.note()
		h.draft.at, err = h.cluster.Sync()
	}
	h.draft.troubled = err != nil || h.cluster.Troubled()
	if err != nil {
		h.cluster.Logf("the step fails: %v", err)
		if len(h.quotas) > 0 {
			refusals = append(refusals, errs.OverQuota, errs.CrossDevice)
		}
		if !h.cluster.Troubled() && !slices.Contains(refusals, errs.KindOf(err)) {
			h.cluster.Fatalf("GS64: %s fails: %v", what, err)
		}
		h.HalfDone++
		h.recover()
	}
	h.commit()
	if err == nil && h.noted != 0 && !h.draft.undated {
		h.checkNoted()
	}
}

// note may note the time, once the current step has made all of its changes.
func (h *History) note() {
	if h.noted == 0 && (h.prologue != nil || h.oneIn(3)) {
		h.noted = h.cluster.Note()
	}
}

// recover makes the draft what a step that has failed has left.
func (h *History) recover() {
	for _, f := range h.held {
		_ = f.Close() // its mount may have ended
	}
	h.held = nil
	h.cluster.Recover()
	h.insist("the sync after an error", func() error {
		_, err := h.cluster.Sync()
		return err
	})
	h.insist("the look after an error", func() (err error) {
		err = h.observe()
		if err == nil {
			h.draft.at, err = h.cluster.Sync()
		}
		return err
	})
}

// observe reads the present names and contents into the draft. The files that are not in moment.placed must
// be unchanged.
func (h *History) observe() error {
	names := map[string]*file{}
	data := map[*file]contents{}
	for _, dir := range Dirs {
		entries, err := h.cluster.List(View{}, dir)
		if err != nil {
			return err
		}
		for _, name := range sortedKeys(entries) {
			p := path.Join(dir, name)
			f := h.fileOf(entries[name])
			names[p] = f
			found, err := h.read(View{}, p)
			if err != nil {
				return err
			}
			old, existed := h.last().data[f]
			_, touched := h.draft.placed[f]
			switch {
			case existed && found.equal(old) && !touched:
				data[f] = old
			case existed && !touched:
				h.cluster.Fatalf("GS60: the step has changed %s from %v to %v", p, old, found)
			case data[f] == nil:
				data[f] = h.place(f, found)
			}
		}
	}
	for _, f := range h.held {
		if data[f.file] == nil {
			data[f.file] = h.last().data[f.file]
		}
	}
	h.draft.names = names
	h.draft.data = data
	return nil
}

// fileOf returns the file with an inode number, and adds it if it is new.
func (h *History) fileOf(ino uint64) *file {
	for _, f := range h.files {
		if f.ino == ino {
			return f
		}
	}
	f := &file{ino: ino, purgedAt: map[int]bool{}}
	h.files = append(h.files, f)
	return f
}

// place returns new pieces with the cells of c, which the current step is about to put into a file.
func (h *History) place(f *file, c contents) contents {
	h.draft.writes += len(c.runs())
	pieces := make(contents, len(c))
	for i, p := range c {
		h.lastSerial++
		pieces[i] = piece{p.cell, h.lastSerial}
	}
	h.draft.placed[f] = append(h.draft.placed[f], pieces...)
	return pieces
}

// commit makes the draft the latest moment.
func (h *History) commit() {
	m := h.draft
	for _, p := range m.paths() {
		if f := m.names[p]; !slices.Contains(f.paths, p) {
			f.paths = append(f.paths, p)
		}
	}
	for f := range m.data {
		if m.has(f, ".") {
			continue
		}
		if slices.ContainsFunc(h.held, func(held heldFile) bool { return held.file == f }) {
			f.outlived = true
		} else {
			delete(m.data, f)
		}
	}
	h.moments = append(h.moments, m)
}

func (f *file) String() string { return fmt.Sprintf("inode %d %v", f.ino, f.paths) }
