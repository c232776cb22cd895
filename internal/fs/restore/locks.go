package restore

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"time"

	"dfs/internal/fs/command"
	"dfs/internal/fs/state"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/namespace/locks"
)

// A program that holds a lock on a file relies on what it has read of it. So a restore does not start while a
// file that it would change is locked. It also locks the files that it overwrites itself, because a database
// may hold its lock only during each transaction.

const (
	// lockPatience is how long a restore waits for locks to go. The kernel releases some in the background, so
	// they outlast their program by a moment.
	lockPatience = time.Second
	lockPoll     = 20 * time.Millisecond
	// maxHeldLocks is the number of files that a restore keeps locked from start to end. It locks any others
	// only while it writes them.
	maxHeldLocks = 4096
)

// changesPath reports whether an item gives its path another file, or changes the file there.
func (it *item) changesPath() bool { return it.isNew() || it.moved || !it.isDir() && it.update }

// leavesPath reports whether the restore removes or renames an entry.
func (e *entry) leavesPath() bool { return e.surplus() || e.item != nil && e.item.path != e.path }

// sensitive returns the live entries on which a lock means that a program uses what the plan changes. openDirs
// is the result of job.openDirs.
func (p *plan) sensitive(openDirs map[string]bool) (found []*entry) {
	// by path
	changed := map[string]bool{}
	above := map[string]bool{}
	mark := func(name string) {
		changed[name] = true
		for _, base := range basesOf(name) {
			changed[base] = changed[base] || !p.lookalikes[name]
		}
		for dir := path.Dir(name); !above[dir]; dir = path.Dir(dir) {
			above[dir] = true
		}
	}
	for _, it := range p.items {
		if it.changesPath() {
			mark(it.path)
		}
	}
	for _, e := range p.entries {
		if e.leavesPath() {
			mark(e.path)
		}
	}
	for _, e := range slices.Concat(p.entries, p.databases) {
		if changed[e.path] || above[e.path] || above[path.Dir(e.path)] && isLockFile(e) ||
			openDirs[path.Dir(e.path)] {
			found = append(found, e)
		}
	}
	return found
}

// excludePrograms fails with errs.Busy if a program has locked what a plan changes. Unless the restore is a
// dry run, it then holds locks until the job ends.
func (j *job) excludePrograms(p *plan) error {
	openDirs, err := j.openDirs(p)
	if err != nil {
		return err
	}
	sensitive := p.sensitive(openDirs)
	if j.req.Force {
		sensitive = slices.DeleteFunc(sensitive, func(e *entry) bool { return !command.IsStaging(e.name) })
	} else if err := j.checkPostgres(p, sensitive); err != nil {
		return err
	}
	written := overwritten(p.inodes)
	if !j.req.DryRun {
		slices.SortFunc(written, func(a, b *entry) int { return cmp.Compare(b.contents.Size, a.contents.Size) })
		if _, err := j.lock(written[:min(len(written), maxHeldLocks)]); err != nil {
			return err
		}
	}
	return j.awaitUnlocked(sensitive, func(e *entry) (*locks.Lock, error) {
		for _, l := range locks.Held(j.store.Applied(j.c.Ctx, ids.Namespace), e.ino) {
			if !j.locks.Owns(l) && !j.store.Silent(l.Owner.Node) {
				return &l, nil
			}
		}
		return nil, nil
	})
}

// overwritten returns the live files to which items write.
func overwritten(items []*item) (files []*entry) {
	for _, it := range items {
		if it.write && it.cur != nil {
			files = append(files, it.cur)
		}
	}
	return files
}

// lock locks files, and returns the inodes that the job had not locked before.
func (j *job) lock(files []*entry) (added []ids.Ino, _ error) {
	files = slices.DeleteFunc(files, func(e *entry) bool { return j.req.Force || j.locks.Has(e.ino) })
	for _, e := range files {
		added = append(added, e.ino)
	}
	return added, j.awaitUnlocked(files, func(e *entry) (*locks.Lock, error) {
		return j.locks.TryLock(j.c.Ctx, e.ino)
	})
}

// lockStagedDirs locks those directories of a batch that have a temporary name, until the restore ends. Otherwise
// a restore on another mount would take them for the remains of a crash, and empty them.
func (j *job) lockStagedDirs(batch []*item) error {
	dirs := slices.DeleteFunc(slices.Clone(batch), func(it *item) bool { return !it.hidden || it.staging == "" })
	return state.InParallel(j.store.Scheduler(), len(dirs), func(i int) error {
		_, err := j.locks.TryLock(j.c.Ctx, dirs[i].ino) // another holder's lock would serve as well
		return stepError(dirs[i].path, err)
	})
}

// awaitUnlocked calls probe for each file until that finds no program's lock, for up to lockPatience.
func (j *job) awaitUnlocked(files []*entry, probe func(*entry) (*locks.Lock, error)) error {
	for waited := time.Duration(0); len(files) > 0; waited += lockPoll {
		if _, err := j.reads.Newest(j.c.Ctx); err != nil {
			return err
		}
		holders := make([]*locks.Lock, len(files))
		err := state.InParallel(j.store.Scheduler(), len(files), func(i int) (err error) {
			holders[i], err = probe(files[i])
			return err
		})
		var locked []*entry
		for i, l := range holders {
			if l != nil {
				locked = append(locked, files[i])
			}
		}
		files = locked
		if err != nil || len(files) == 0 {
			return err
		}
		if waited >= lockPatience || j.store.Scheduler().Sleep(j.c.Ctx, lockPoll) != nil {
			return errLocked(files[0], cmp.Or(holders...))
		}
	}
	return nil
}

func describeProcess(pid uint32, node ids.NodeID) string {
	if pid == 0 {
		return "a process on " + node.Name()
	}
	return fmt.Sprintf("process %d on %s", pid, node.Name())
}

func errLocked(e *entry, l *locks.Lock) error {
	holder := describeProcess(l.PID, l.Owner.Node)
	if command.IsStaging(e.name) {
		return hint.Add(errs.New(errs.Busy, "%s is restoring files into %q", holder, path.Dir(e.path)),
			"wait until it has finished")
	}
	err := errs.New(errs.Busy, "%q is locked by %s", e.path, holder)
	return hint.Add(err, stopHint)
}

const stopHint = "stop that program first, or restore elsewhere with --to; " +
	"--force goes ahead, which can corrupt a database that is in use"
