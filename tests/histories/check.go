package histories

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"slices"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
)

// A view is a View, and the moment whose state it must show.
type view struct {
	View
	moment int
}

func (v view) String() string {
	if v.Snapshot != "" {
		return fmt.Sprintf("the snapshot %s of %s", v.Snapshot, v.Dir)
	}
	return fmt.Sprint("moment ", v.moment)
}

func (h *History) snapshotViews() (views []view) {
	for _, s := range h.snapshots {
		views = append(views, view{View{Dir: s.dir, Snapshot: s.name}, s.moment})
	}
	return views
}

// momentViews returns some moments at random.
func (h *History) momentViews(count int) (views []view) {
	for _, i := range h.rng.Perm(len(h.moments))[:min(count, len(h.moments))] {
		views = append(views, view{View{At: h.moments[i].at, Dir: "."}, i})
	}
	return views
}

func (h *History) allViews() []view {
	return append(h.snapshotViews(), h.momentViews(len(h.moments))...)
}

// CheckCopy checks that a backup has all that the cluster must retain (GS60). With keepsPurged, the backup
// may be older than the purges.
func (h *History) CheckCopy(r Reader, keepsPurged bool) {
	copied := *h
	copied.reader = r
	copied.keepsPurged = keepsPurged
	copied.checkViews(copied.allViews())
}

// CheckErased checks that the bytes of a backup or of a disk have nothing that was purged (GS61). It returns how
// many other cells they have.
func (h *History) CheckErased(where string, data []byte) (others int) {
	findCells(data, func(c cell) {
		if h.erased[c] {
			h.cluster.Fatalf("GS61: the purge is reported as erased, but %s has cell %d, %s", where, c, h.describe(c))
		}
		others++
	})
	return others
}

// read returns the cells of a file.
func (h *History) read(v View, p string) (contents, error) {
	data, err := h.reader.Read(v, p)
	found, ok := parseContents(data)
	if err == nil && !ok {
		h.cluster.Fatalf("GS60: %s in %+v has bytes that nobody has written, after %v", p, v, found)
	}
	return found, err
}

// isRefusal reports whether an error is one with which dfs refuses history that it has discarded.
func isRefusal(err error) bool {
	kind := errs.KindOf(err)
	return kind == errs.Stale || kind == errs.NotFound || kind == errs.BeforeBeginning
}

// checkViews reads all files of some views, and lists a directory of each (GS60, GS61).
func (h *History) checkViews(views []view) {
	for _, v := range views {
		h.insist(fmt.Sprint("the read of ", v), func() error {
			for _, p := range h.moments[v.moment].paths() {
				if !within(p, v.Dir) {
					continue
				}
				if err := h.checkFile(v, p); err != nil {
					return err
				}
			}
			return h.checkDir(v, pick(h.rng, slices.DeleteFunc(slices.Clone(Dirs), func(dir string) bool {
				return !within(dir, v.Dir)
			})...))
		})
	}
}

// checkNoted checks that the time which the last step has noted, or else the moment that the commands name for
// that time, has all calls of the step (GS65).
func (h *History) checkNoted() {
	var at hlc.Timestamp
	h.insist("the search for late calls", func() (err error) {
		at, err = h.cluster.Complete(h.noted)
		if isRefusal(err) && !h.mustList(view{moment: len(h.moments) - 1}, ".") {
			return nil
		}
		return err
	})
	if at == 0 {
		return
	}
	if at != h.noted {
		h.LateTimes++
	}
	h.cluster.Logf("GS65: the noted time %d leads to %d", h.noted, at)
	h.checkViews([]view{{View{At: at, Dir: "."}, len(h.moments) - 1}})
}

// mustShow reports whether a view must have the contents of a file.
func (h *History) mustShow(v view, f *file) bool {
	_, now := h.cluster.Clocks()
	retained := h.mustRetain(f, v.moment, now) && h.moments[v.moment].at >= f.losesUntil
	return v.moment >= f.mayLose && (v.Snapshot != "" || retained)
}

// mustShowAll reports whether moment i must have all that was at and below a path.
func (h *History) mustShowAll(top string, i int) bool {
	for p, f := range h.moments[i].names {
		if within(p, top) && !h.mustShow(view{moment: i}, f) {
			return false
		}
	}
	return h.mustList(view{moment: i}, top)
}

// mustList reports whether a view must have the names at and below a path.
func (h *History) mustList(v view, top string) bool {
	keep := h.policy
	for dir, shortest := range h.shortest {
		if within(top, dir) || within(dir, top) {
			keep = min(keep, shortest)
		}
	}
	_, now := h.cluster.Clocks()
	return v.Snapshot != "" || keep > 0 && time.Duration(now-h.moments[v.moment].at) < keep
}

func (h *History) checkFile(v view, p string) error {
	f := h.moments[v.moment].names[p]
	want := h.moments[v.moment].data[f]
	found, err := h.read(v.View, p)
	switch {
	case isRefusal(err) && h.mustShow(v, f):
		h.cluster.Fatalf("GS60: %v has lost %s, %v: %v", v, p, f, err)
	case isRefusal(err):
		h.RefusedReads++
	case err != nil:
		return err
	case !found.equal(want):
		h.cluster.Fatalf("GS60: in %v, %s has %v instead of %v", v, p, found, want)
	case v.moment < f.lost && !h.keepsPurged:
		h.cluster.Fatalf("GS61: %v still shows %s, %v, which is purged", v, p, f)
	default:
		h.Reads++
	}
	return nil
}

// checkDir checks the names in a directory. The name of a file may go with the file's history.
func (h *History) checkDir(v view, dir string) error {
	found, err := h.reader.List(v.View, dir)
	if isRefusal(err) && h.mustList(v, dir) {
		h.cluster.Fatalf("GS60: %v has lost %s: %v", v, dir, err)
	}
	if isRefusal(err) {
		return nil
	}
	if err != nil {
		return err
	}
	names := h.moments[v.moment].names
	for _, name := range sortedKeys(found) {
		if names[path.Join(dir, name)] == nil {
			h.cluster.Fatalf("GS60: %v shows %s in %s, which was not there", v, name, dir)
		}
	}
	for _, p := range sortedKeys(names) {
		if _, listed := found[path.Base(p)]; path.Dir(p) == dir && !listed && h.mustShow(v, names[p]) {
			h.cluster.Fatalf("GS60: %v does not list %s", v, p)
		}
	}
	return nil
}

// checkRestored checks the draft after a restore from source (GS64). Unless the source is complete, the restore
// may have left paths alone.
func (h *History) checkRestored(top string, source *moment, complete bool) {
	shows := func(m *moment, p string) bool {
		f := h.draft.names[p]
		return (f == nil) == (m.names[p] == nil) && h.draft.data[f].equal(m.contentsAt(p))
	}
	for _, p := range slices.Concat(h.draft.paths(), h.last().paths(), source.paths()) {
		switch {
		case !within(p, top) && shows(h.last(), p):
		case within(p, top) && shows(source, p):
		case within(p, top) && !complete && (shows(h.last(), p) || h.draft.names[p] == nil):
		default:
			h.cluster.Fatalf("GS64: after the restore of %s, %s is %v with %v; it had %v, and the source has %v",
				top, p, h.draft.names[p], h.draft.contentsAt(p), h.last().contentsAt(p), source.contentsAt(p))
		}
	}
}

// findStored describes the first cell on a disk that is forbidden, or returns "".
func (h *History) findStored(forbidden func(cell) bool) (found string) {
	h.cluster.Scan(func(where string, data []byte) {
		findCells(data, func(c cell) {
			if found == "" && forbidden(c) {
				found = fmt.Sprintf("%s has cell %d, %s", where, c, h.describe(c))
			}
		})
	})
	return found
}

// describe names the last version that has had a cell.
func (h *History) describe(c cell) (text string) {
	h.eachVersion(func(v version) {
		if slices.ContainsFunc(v.pieces, func(p piece) bool { return p.cell == c }) {
			text = fmt.Sprintf("which %v has last had in step %d", v.file, v.moment)
		}
	})
	return text
}

// pollErasure searches the disks if the purges have just been reported as erased (GS61).
func (h *History) pollErasure() {
	if !h.erasing {
		return
	}
	erased := false
	h.insist("the list of the purges", func() (err error) {
		erased, err = h.cluster.Erased()
		return err
	})
	if !erased {
		return
	}
	if len(h.erased) > 0 {
		h.cluster.Scan(func(where string, data []byte) { h.CheckErased(where, data) })
	}
	h.ErasedCells = len(h.erased)
	h.erasing = false
}

func (h *History) awaitErasure() {
	const period = 250 * time.Millisecond
	for waited := time.Duration(0); h.erasing; h.pollErasure() {
		if h.cluster.Troubled() && waited > h.cfg.Patience/4 {
			defer h.cluster.Calm()()
		}
		if waited > h.cfg.Patience {
			h.cluster.Fatalf("GS61: the nodes do not finish the erasure")
		}
		h.cluster.Wait(period)
		waited += period
	}
}

// decoy is a path that no file ever has. Its purge makes each replica erase its dead data.
const decoy = "decoy"

// promptly is the time in which replaced bytes must be freed once nothing retains them. The manual gives them
// two seconds of grace, and the tasks that follow each take up to a second.
const promptly = 8 * time.Second

// auditOnce overwrites a file below some rule and checks GS63, once in a history.
func (h *History) auditOnce() {
	if h.Audits > 0 {
		return
	}
	h.Audits++
	h.focus = path.Join(pick(h.rng, sortedKeys(h.rules)...), "x")
	h.rewrite()
	h.rewrite()
	defer h.cluster.Calm()()
	began := h.cluster.Monotonic()
	now, _ := h.cluster.Clocks()
	h.cluster.Logf("audit")
	h.cluster.Wait(promptly / 2)
	for {
		waited := h.cluster.Monotonic() - began
		problem := h.audit(now+hlc.Timestamp(time.Second), false) // the clocks differ by less
		if problem == "" {
			return
		}
		if waited >= promptly {
			h.cluster.Fatalf("GS63: %v after the last change, %s", waited, problem)
		}
		h.cluster.Wait(time.Second / 2)
	}
}

// auditAtRest lets all history expire that can, and checks GS62.
func (h *History) auditAtRest() {
	h.cluster.Calm()
	h.cluster.Logf("the history ends")
	const period = 2 * time.Second
	for waited := time.Duration(0); ; waited += period {
		h.cluster.Pass(time.Minute + time.Second)
		h.cluster.Wait(period)
		problem := h.checkQuotas()
		if problem == "" {
			problem = h.audit(hlc.Latest, true)
		}
		if problem == "" {
			return
		}
		h.cluster.Logf("not at rest yet: %s", problem)
		if waited > h.cfg.Patience/2 {
			h.cluster.Fatalf("GS62: in a quiet cluster, %s", problem)
		}
	}
}

// What dfs du may count for the rows of the index, in bytes.
const (
	stepAllowance  = 512  // for each step and each write
	writeAllowance = 2048 // more for each write, if its moment may be retained or a snapshot follows
)

// An inventory has the bounds of what a cluster stores.
type inventory struct {
	current            *amount
	required           *amount // the snapshots and the moments that never expire show it
	allowed            *amount // including the current versions
	snapshots          *amount // the part of allowed that snapshots show
	repeated           *amount // the writes that a mount may have stored twice
	lingering          *amount // the versions that may still count as current
	rows, snapshotRows int64   // the allowances for the rows
}

// inventory returns what the cluster stores once it has discarded the history that has expired by now. Unless
// the cluster is at rest, it may still have the files that are removed, what a fault has left behind, and
// undated versions.
func (h *History) inventory(now hlc.Timestamp, atRest bool) inventory {
	in := inventory{
		current: newAmount(), required: newAmount(), allowed: newAmount(), snapshots: newAmount(),
		repeated: newAmount(), lingering: newAmount(),
	}
	in.rows, in.snapshotRows = h.rowAllowances(now, atRest)
	h.eachVersion(func(v version) {
		if h.isCurrent(v) {
			in.current.add(v.pieces)
		}
		unfinished := v.passing && h.moments[v.moment].troubled
		shown := !v.passing && h.inSnapshot(v.file, v.moment, ".")
		kept := v.moment >= v.file.lost && (h.mayBeInSnapshot(v) || h.mayRetain(v, now))
		lingers := !atRest && (unfinished || h.isUndated(v) || !h.last().has(v.file, "."))
		if lingers {
			in.lingering.add(v.pieces)
		}
		if kept || lingers {
			in.allowed.add(v.pieces)
			if unfinished {
				in.repeated.add(v.pieces)
			}
		}
		if kept && h.mayBeInSnapshot(v) {
			in.snapshots.add(v.pieces)
		}
		lasts := !v.passing && h.leastKeep(v.file) == Forever && h.moments[v.moment].has(v.file, ".") &&
			h.moments[v.moment].at >= v.file.losesUntil
		countsAsLive := !atRest && h.isUndated(v)
		if v.moment >= v.file.mayLose && (shown || lasts) && !countsAsLive {
			in.required.add(v.pieces)
		}
	})
	return in
}

// rowAllowances returns what dfs du may count for rows: in all history, and in snapshots.
func (h *History) rowAllowances(now hlc.Timestamp, atRest bool) (all, snapshots int64) {
	for i, m := range h.moments {
		retained := !atRest
		shown := slices.ContainsFunc(h.snapshots, func(s snapshot) bool { return s.moment >= i })
		for f := range m.placed {
			retained = retained || h.mayRetain(version{file: f, moment: i, passing: true}, now)
		}
		least := stepAllowance * int64(1+m.writes)
		all += least
		snapshots += least
		if retained || shown {
			all += writeAllowance * int64(m.writes)
		}
		if shown {
			snapshots += writeAllowance * int64(m.writes)
		}
	}
	return all, snapshots
}

// mostBytes returns the most that dfs du may count as history for the data of an amount.
func (h *History) mostBytes(a *amount, in inventory) int64 {
	rewritten, known := h.cluster.Rewritten()
	if !known {
		rewritten = a.copiedBytes(newAmount())
	}
	return a.copiedBytes(in.current) + rewritten + in.repeated.copiedBytes(newAmount())
}

// audit compares dfs du and the disks with the inventory, and describes the first difference.
func (h *History) audit(now hlc.Timestamp, atRest bool) (problem string) {
	in := h.inventory(now, atRest)
	var du Usage
	h.insist("dfs du", func() (err error) {
		du, err = h.cluster.Usage()
		return err
	})
	none := newAmount()
	mostLive := in.current.copiedBytes(none)
	if !atRest {
		mostLive += in.lingering.copiedBytes(in.current) + in.repeated.copiedBytes(none)
	}
	mostHistory := h.mostBytes(in.allowed, in) + in.rows
	mostSnapshots := h.mostBytes(in.snapshots, in) + in.snapshotRows
	for _, column := range []struct {
		name               string
		least, bytes, most int64
	}{
		{"current data in dfs du", in.current.sharedBytes(none), du.Live, mostLive},
		{"history in dfs du", in.required.sharedBytes(in.current), du.History, mostHistory},
		{"snapshots in dfs du", 0, du.Snapshots, mostSnapshots},
		{"history in the budgets", 0, du.Budgeted, mostHistory},
		{"snapshots in the budgets", 0, du.BudgetedSnapshots, mostSnapshots},
	} {
		if column.bytes < column.least || column.bytes > column.most {
			return fmt.Sprintf("there are %d bytes of %s instead of %d to %d",
				column.bytes, column.name, column.least, column.most)
		}
	}
	h.insist("the purge of the decoy", func() error {
		_, err := h.cluster.Purge(decoy)
		return err
	})
	h.erasing = true
	h.awaitErasure()
	return h.findStored(func(c cell) bool { return !in.allowed.cells[c] })
}

// checkQuotas compares the quotas of a cluster at rest with the model, and describes the first difference.
// A file that has had names inside and outside of a quota may count for either side.
func (h *History) checkQuotas() (problem string) {
	for _, dir := range slices.Sorted(maps.Keys(h.quotas)) {
		inside := func(p string) bool { return within(p, dir) }
		outside := func(p string) bool { return !within(p, dir) }
		var least, most, charged int64
		for f, data := range h.last().data {
			for _, p := range data {
				if p.serial != 0 && slices.ContainsFunc(f.paths, inside) {
					most += cellSize
				}
				if p.cell != 0 && !slices.ContainsFunc(f.paths, outside) {
					least += cellSize
				}
			}
		}
		h.insist("dfs quota", func() (err error) {
			charged, err = h.cluster.Charged(dir)
			return err
		})
		if charged < least || charged > most {
			return fmt.Sprintf("the quota of %s counts %d bytes instead of %d to %d", dir, charged, least, most)
		}
		if h.isWithinBudgets(dir) && h.refusesFiles(dir) {
			return fmt.Sprintf("the quota of %s refuses new files, although its snapshots are within the budget", dir)
		}
	}
	return ""
}

// isWithinBudgets reports whether all snapshots together fit into the history budget of each quota over a directory.
// The blocks that the current files have left nearly unused must fit too.
func (h *History) isWithinBudgets(dir string) bool {
	in := h.inventory(hlc.Latest, true)
	const blockSize = 4 << 10
	var fragments int64
	for _, data := range h.last().data {
		fragments += blockSize * int64(len(data.runs()))
	}
	needed := max(h.mostBytes(in.snapshots, in)+in.snapshotRows, fragments)
	for top, q := range h.quotas {
		if within(dir, top) && q.History != 0 && q.History < needed {
			return false
		}
	}
	return true
}

// refusesFiles reports whether a quota refuses an empty file in a directory.
func (h *History) refusesFiles(dir string) (refuses bool) {
	h.insist("the creation of a file", func() error {
		p := path.Join(dir, decoy)
		f, err := h.cluster.Open(p, true)
		refuses = errs.KindOf(err) == errs.OverQuota
		if err == nil {
			err = cmp.Or(f.Close(), h.cluster.Remove(p))
		}
		return unless(errs.OverQuota, err)
	})
	return refuses
}
