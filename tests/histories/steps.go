package histories

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"slices"
	"time"

	"dfs/internal/leaf/errs"
)

// The lengths of files and writes, in cells. With tiny chunks, a write of 32 cells is striped unless it
// lies within the first 16.
const (
	smallCells   = 12
	stripedCells = 200
)

// chooseSteps picks a subset of the kinds of steps, so that histories differ in character. It may set a rule
// or a quota from the start.
func (h *History) chooseSteps() []func() {
	steps := []func(){h.write, h.write, h.write, h.rewrite, h.rename, h.replaceSecret}
	for _, step := range []func(){
		h.scatter, h.truncate, h.punch, h.copy, h.copy, h.link, h.remove, h.removeOpen, h.useHeld,
		h.snapshot, h.snapshot, h.removeSnapshot, h.setKeep, h.setQuota, h.purgeAny, h.restore, h.look, h.burst,
	} {
		if h.oneIn(2) || h.cfg.AllKinds {
			steps = append(steps, step)
		}
	}
	if h.oneIn(6) || h.cfg.AllKinds {
		steps = append(steps, h.forgetSecret)
	}
	if h.oneIn(2) {
		h.setKeep()
		if h.oneIn(2) && h.cfg.Timed {
			steps = append(steps, h.auditOnce)
		}
	}
	if h.oneIn(5) {
		h.setQuota()
	}
	return steps
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

func (h *History) anyPath() string { return path.Join(pick(h.rng, Dirs...), pick(h.rng, "x", "y")) }

// anyFile returns the path of a file, and prefers the focus. It writes a file if there is none.
func (h *History) anyFile() (_ string, ok bool) {
	if len(h.last().names) == 0 {
		h.write()
	}
	if len(h.last().names) == 0 {
		return "", false
	}
	if h.last().names[h.focus] == nil || h.oneIn(3) {
		h.focus = pick(h.rng, h.last().paths()...)
	}
	return h.focus, true
}

// anyTarget returns a path to write to, at which there may be no file.
func (h *History) anyTarget() string {
	if h.focus == "" || h.oneIn(3) {
		h.focus = h.anyPath()
	}
	return h.focus
}

// dirAbove returns some directory that has a path. With root, that may be the root.
func (h *History) dirAbove(p string, root bool) string {
	dir := path.Dir(cmp.Or(p, h.anyPath()))
	if above := path.Dir(dir); h.oneIn(4) && (root || above != ".") {
		return above
	}
	return dir
}

// edit is a step that opens a file, or creates it, and calls fn.
func (h *History) edit(what, p string, fn func(heldFile) error) {
	h.change(what+" "+p, func() error {
		f, err := h.open(p)
		if err != nil {
			return err
		}
		err = fn(f)
		h.note()
		return cmp.Or(err, f.Close())
	})
}

func (h *History) open(p string) (heldFile, error) {
	opened, err := h.cluster.Open(p, h.draft.names[p] == nil)
	if err != nil {
		return heldFile{}, err
	}
	f := h.fileOf(opened.Ino())
	if known := h.draft.names[p]; known != nil && known != f {
		h.cluster.Fatalf("GS60: %s is %v instead of %v", p, f, known)
	}
	h.draft.names[p] = f
	h.draft.data[f] = h.draft.data[f].resized(len(h.draft.data[f]))
	return heldFile{opened, f}, nil
}

// writeAt writes new cells.
func (h *History) writeAt(f heldFile, off, length int) error {
	fresh := make(contents, length)
	for i := range fresh {
		h.lastCell++
		fresh[i].cell = h.lastCell
	}
	if length > 1 {
		h.cluster.Logf("inode %d gets %v at %d", f.file.ino, fresh, off)
	}
	h.lastCell++ // so that a run of cells is from one write
	h.draft.data[f.file] = h.draft.data[f.file].with(off, h.place(f.file, fresh))
	return f.WriteAt(fresh.bytes(), int64(off)*cellSize)
}

func (h *History) resize(f heldFile, length int) error {
	h.place(f.file, nil)
	h.draft.data[f.file] = h.draft.data[f.file].resized(length)
	return f.Truncate(int64(length) * cellSize)
}

// writeSome makes a few writes, which may overlap, extend the file or leave holes.
func (h *History) writeSome(f heldFile) (err error) {
	most := pick(h.rng, smallCells, stripedCells, stripedCells)
	for left := 1 + h.rng.IntN(3); left > 0 && err == nil; left-- {
		off := pick(h.rng, 0, h.rng.IntN(most), min(len(h.draft.data[f.file]), 2*stripedCells))
		err = h.writeAt(f, off, 1+h.rng.IntN(most))
	}
	return err
}

func (h *History) write() { h.edit("write to", h.anyTarget(), h.writeSome) }

// rewrite replaces the first bytes of a file, or all, up to three times, in place or as with O_TRUNC.
func (h *History) rewrite() {
	h.edit("rewrite", h.anyTarget(), func(f heldFile) (err error) {
		length := max(len(h.draft.data[f.file]), pick(h.rng, smallCells, stripedCells/2))
		length = min(length, stripedCells)
		if h.oneIn(3) {
			err = h.resize(f, 0)
			length = pick(h.rng, 1, length)
		}
		for left := 1 + h.rng.IntN(3); left > 0 && err == nil; left-- {
			err = h.writeAt(f, 0, length)
		}
		return err
	})
}

// scatter gives a file more extents than one operation deletes.
func (h *History) scatter() {
	h.edit("scatter over", h.anyTarget(), func(f heldFile) (err error) {
		for i := 70; i >= 0 && err == nil; i-- {
			err = h.writeAt(f, 2*i, 1)
		}
		return err
	})
}

func (h *History) truncate() {
	if p, ok := h.anyFile(); ok {
		length := pick(h.rng, 0, h.rng.IntN(len(h.last().data[h.last().names[p]])+smallCells))
		h.edit(fmt.Sprintf("truncate to %d:", length), p, func(f heldFile) error { return h.resize(f, length) })
	}
}

// anyRange returns a range of the cells of a file. It is empty only if the file is.
func (h *History) anyRange(p string) (off, length int) {
	size := len(h.last().data[h.last().names[p]])
	if size == 0 || h.oneIn(3) {
		return 0, size
	}
	off = h.rng.IntN(size)
	return off, 1 + h.rng.IntN(size-off)
}

func (h *History) punch() {
	p, ok := h.anyFile()
	off, length := h.anyRange(p)
	if !ok || length == 0 {
		return
	}
	h.edit(fmt.Sprintf("punch %d at %d in", length, off), p, func(f heldFile) error {
		h.place(f.file, nil)
		h.draft.data[f.file] = h.draft.data[f.file].with(off, make(contents, length))
		return f.Punch(int64(off)*cellSize, int64(length)*cellSize)
	})
}

// copy copies a range of a file into another file, which shares the stored bytes if it can.
func (h *History) copy() {
	from, ok := h.anyFile()
	to := h.anyPath()
	srcOff, length := h.anyRange(from)
	if !ok || length == 0 || h.last().names[to] == h.last().names[from] {
		return
	}
	off := pick(h.rng, srcOff, h.rng.IntN(stripedCells))
	h.edit(fmt.Sprintf("copy %d at %d of %s to %d in", length, srcOff, from, off), to, func(dst heldFile) error {
		src, err := h.open(from)
		if err != nil {
			return err
		}
		pieces := h.place(dst.file, h.draft.data[src.file][srcOff:srcOff+length])
		h.draft.data[dst.file] = h.draft.data[dst.file].with(off, pieces)
		err = dst.CopyFrom(src.File, int64(srcOff)*cellSize, int64(off)*cellSize, int64(length)*cellSize)
		return cmp.Or(err, src.Close())
	})
}

func (h *History) link() {
	from, ok := h.anyFile()
	to := h.anyPath()
	if ok && h.last().names[to] == nil {
		h.change("link "+from+" as "+to, func() error {
			h.draft.names[to] = h.draft.names[from]
			return h.cluster.Link(from, to)
		})
	}
}

func (h *History) rename() {
	if from, ok := h.anyFile(); ok {
		h.move(from)
	}
}

// move gives a file another path, and may replace a file there.
func (h *History) move(from string) {
	to := h.anyPath()
	if f := h.last().names[from]; f == nil || h.last().names[to] == f {
		return
	}
	h.focus = to
	h.change("rename "+from+" to "+to, func() error {
		h.draft.names[to] = h.draft.names[from]
		delete(h.draft.names, from)
		return h.cluster.Rename(from, to)
	})
}

func (h *History) remove() {
	if p, ok := h.anyFile(); ok {
		h.change("remove "+p, func() error {
			delete(h.draft.names, p)
			return h.cluster.Remove(p)
		})
	}
}

// burst is a step whose calls end a burst, so that the mount may queue them.
func (h *History) burst() {
	p, ok := h.anyFile()
	if !ok {
		return
	}
	h.prologue = func() (err error) {
		const pairs = 18 // a burst begins after 32 changes
		scratch := fmt.Sprintf("%s.%d", p, len(h.moments))
		h.draft.writes += 2 * pairs
		for i := 0; i < pairs && err == nil; i++ {
			err = h.cluster.Link(p, scratch)
			if err == nil {
				err = h.cluster.Remove(scratch)
			}
		}
		return err
	}
	pick(h.rng, h.write, h.link, h.rename, h.remove)()
	h.prologue = nil
}

// removeOpen removes a name of a file, and keeps the file open.
func (h *History) removeOpen() {
	if p, ok := h.anyFile(); ok {
		h.change("open and remove "+p, func() error {
			f, err := h.open(p)
			if err != nil {
				return err
			}
			h.held = append(h.held, f)
			delete(h.draft.names, p)
			return h.cluster.Remove(p)
		})
	}
}

// useHeld writes to the file that has been open for the longest time, or closes it.
func (h *History) useHeld() {
	if len(h.held) == 0 {
		h.removeOpen()
		return
	}
	f := h.held[0]
	if f.file.mayLose == everything || h.oneIn(2) {
		h.release()
		return
	}
	h.change(fmt.Sprint("write to the open ", f.file), func() error {
		if err := f.Resume(); err != nil {
			return err
		}
		return h.writeSome(f)
	})
}

// release reads and closes the file that has been open for the longest time.
func (h *History) release() {
	f := h.held[0]
	h.change(fmt.Sprint("close ", f.file), func() error {
		if err := f.Resume(); err != nil {
			return err
		}
		data, err := f.ReadAll()
		found, ok := parseContents(data)
		want := h.last().data[f.file]
		switch {
		case errs.KindOf(err) == errs.Stale && f.file.mayLose == everything:
		case err != nil:
			return err
		case !ok || !found.equal(want):
			h.cluster.Fatalf("GS60: the open %v has %v instead of %v", f.file, found, want)
		}
		h.held = h.held[1:]
		return f.Close()
	})
}

// replaceSecret does what the manual advises after a leak: it replaces the contents of a file, moves the
// file aside, and purges the old path. The file may get a snapshot and further changes in between.
func (h *History) replaceSecret() {
	p := h.anyTarget()
	pick(h.rng, h.scatter, h.rewrite, h.write)()
	h.pause()
	empty := func() { h.edit("empty", p, func(f heldFile) error { return h.resize(f, 0) }) }
	pick(h.rng, empty, empty, h.truncate, h.rewrite, h.punch)()
	h.pause()
	h.move(p)
	if h.oneIn(2) {
		h.snapshot()
		h.pause()
		pick(h.rng, h.rewrite, h.write)()
	}
	h.pause()
	h.purgePath(pick(h.rng, p, p, path.Dir(p)))
}

// forgetSecret is like replaceSecret, but a budget discards the entries of the directory before the purge. The file
// may have come from elsewhere, and may be removed.
func (h *History) forgetSecret() {
	if h.oneIn(2) {
		h.rename()
	}
	p := h.anyTarget()
	for range 2 {
		h.edit("replace the first bytes of", p, func(f heldFile) error { return h.writeAt(f, 0, smallCells) })
	}
	h.pause()
	h.move(p)
	if h.oneIn(3) {
		pick(h.rng, h.rename, h.remove, h.removeOpen, h.snapshot)()
	}
	h.limit(path.Dir(p), Quota{Size: 1 << 20, History: 24 << 10})
	h.crowd(path.Dir(p))
	h.purgePath(pick(h.rng, p, path.Dir(p)))
}

// crowd uses up the budget of a directory with temporary names, so that the directory may lose its
// history while its files keep theirs.
func (h *History) crowd(dir string) {
	const names = 48
	h.change("crowd "+dir, func() error {
		h.draft.writes += 4 * names
		for i := range names {
			scratch := path.Join(dir, fmt.Sprintf("%d.%0200d", len(h.moments), i))
			f, err := h.cluster.Open(scratch, true)
			if err == nil {
				err = cmp.Or(f.Close(), h.cluster.Remove(scratch))
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
	h.cluster.Wait(5 * time.Second)
}

func (h *History) snapshot() {
	s := snapshot{dir: h.dirAbove(h.focus, true), name: fmt.Sprint("s", len(h.moments)), moment: len(h.moments) - 1}
	refused := false
	h.command("snapshot "+s.name+" of "+s.dir, func() error {
		err := unless(errs.Exists, h.cluster.Snapshot(s.dir, s.name))
		refused = errs.KindOf(err) == errs.OverQuota && h.hasBudget(s.dir)
		if refused { // an earlier attempt may have succeeded
			return unless(errs.NotFound, h.cluster.RemoveSnapshot(s.dir, s.name))
		}
		return err
	})
	if refused {
		return
	}
	h.snapshots = append(h.snapshots, s)
	h.Snapshots++
}

// unless returns nil for an error of a kind. A command that is repeated may find its work done.
func unless(kind errs.Kind, err error) error {
	if errs.KindOf(err) == kind {
		return nil
	}
	return err
}

func (h *History) removeSnapshot() {
	if len(h.snapshots) == 0 {
		return
	}
	i := h.rng.IntN(len(h.snapshots))
	s := h.snapshots[i]
	h.checkViews(h.snapshotViews()[i : i+1])
	h.snapshots = slices.Delete(h.snapshots, i, i+1)
	h.command("remove the snapshot "+s.name, func() error {
		return unless(errs.NotFound, h.cluster.RemoveSnapshot(s.dir, s.name))
	})
}

// shorten notes that a directory may from now on keep less.
func (h *History) shorten(dir string, keep time.Duration) {
	if old, ok := h.shortest[dir]; !ok || keep < old {
		h.shortest[dir] = keep
	}
}

func (h *History) setKeep() {
	dir := h.dirAbove(h.anyTarget(), false)
	keep := pick(h.rng, append([]time.Duration{0, 0, 0, Forever}, h.cfg.Keeps...)...)
	h.shorten(dir, keep)
	h.command(fmt.Sprintf("keep %v in %s", keep, dir), func() error { return h.cluster.SetKeep(dir, keep) })
	h.rules[dir] = keep
}

func (h *History) setQuota() {
	dir := h.dirAbove(h.anyTarget(), false)
	h.limit(dir, Quota{Size: pick[int64](h.rng, 32<<10, 1<<20), History: pick[int64](h.rng, 0, 24<<10, 128<<10)})
}

// limit sets the quota of a directory. The directory keeps its budget if q has none.
func (h *History) limit(dir string, q Quota) {
	if q.History != 0 {
		h.shorten(dir, 0)
	} else {
		q.History = h.quotas[dir].History
	}
	h.command(fmt.Sprintf("quota %+v on %s", q, dir), func() error { return h.cluster.SetQuota(dir, q) })
	h.quotas[dir] = q
}

// purgeAny purges a path that some file has or has had, or a directory above it.
func (h *History) purgeAny() {
	if len(h.files) == 0 {
		return
	}
	if paths := pick(h.rng, h.files...).paths; len(paths) > 0 {
		p := pick(h.rng, paths...)
		h.purgePath(pick(h.rng, p, p, h.dirAbove(p, false)))
	}
}

// purgePath is dfs purge, which first removes the files at the path. It may not wait for the nodes.
func (h *History) purgePath(top string) {
	doomed := slices.DeleteFunc(h.last().paths(), func(p string) bool { return !within(p, top) })
	if len(doomed) > 0 {
		h.command("remove all at "+top, func() (err error) {
			for i := 0; i < len(doomed) && err == nil; i++ {
				delete(h.draft.names, doomed[i])
				err = unless(errs.NotFound, h.cluster.Remove(doomed[i]))
			}
			return err
		})
	}
	var result PurgeResult
	refused := false
	h.command("purge "+top, func() error {
		attempt, err := h.cluster.Purge(top)
		result.LosesUntil = max(result.LosesUntil, attempt.LosesUntil)
		result.Incomplete = attempt.Incomplete
		refused = errs.KindOf(err) == errs.Busy && h.mayRefusePurge(top)
		if refused {
			return nil
		}
		return err
	})
	if refused {
		return
	}
	_, now := h.cluster.Clocks()
	h.erased = h.purge(top, now, result)
	h.erasing = true
	h.Purges++
	if result.Incomplete {
		h.IncompletePurges++
	}
	if h.oneIn(3) {
		h.awaitErasure()
	}
}

// restore makes a file or a directory what it was at some moment.
func (h *History) restore() {
	i := h.rng.IntN(len(h.moments))
	source := h.moments[i]
	if len(source.names) == 0 {
		return
	}
	top := pick(h.rng, source.paths()...)
	top = pick(h.rng, top, h.dirAbove(top, false))
	// A restore that fails may leave the bytes in a file that the model never sees.
	unseen := &file{}
	h.files = append(h.files, unseen)
	h.change(fmt.Sprintf("restore %s to moment %d", top, i), func() error {
		h.draft.restores = true
		for _, p := range h.last().paths() {
			if within(p, top) {
				h.place(h.last().names[p], nil)
			}
		}
		for _, p := range source.paths() {
			if within(p, top) {
				h.place(unseen, source.data[source.names[p]])
			}
		}
		err := h.cluster.Restore(top, source.at)
		complete := h.mustShowAll(top, i)
		if complete && isRefusal(err) && !h.cluster.Troubled() {
			h.cluster.Fatalf("GS60: the restore of %s to moment %d fails: %v", top, i, err)
		}
		if err == nil {
			err = h.observe()
		}
		if err == nil {
			delete(h.draft.placed, unseen)
			h.checkRestored(top, source, complete)
			h.Restores++
		}
		return err
	}, errs.Stale, errs.NotFound, errs.BeforeBeginning, errs.Busy)
}

// look reads a few moments and snapshots.
func (h *History) look() { h.checkViews(append(h.momentViews(2), h.snapshotViews()...)) }
