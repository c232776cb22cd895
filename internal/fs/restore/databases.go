package restore

import (
	"path"
	"slices"
	"strings"
	"time"

	"dfs/internal/fs/command"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/locks"
)

// A database consists of several files, and locks one of them at most. This file has the rules by which a restore
// finds that a program is using the files that it would change. A lock protects
//
//   - its own file, and the files that are named after it and may be its log, as db-wal may (logs.go);
//   - if the locked file is too small to hold a page, and so exists only to be locked: its whole directory. If the restore
//     is of a part of that directory, the lock protects only the binary files of its owner. Otherwise the lock of a cron
//     job would stop all restores in a home directory;
//   - the binary files beside it that are open on any mount.
//
// Some databases, such as Berkeley DB, take no lock. So a binary file is also in use while it stays open on the mount
// that has written to it.

// isLockFile reports whether a file may exist only to be locked, on behalf of its whole directory.
func isLockFile(e *entry) bool { return e.Type() == namespace.Regular && e.contents.Size < sectorSize }

// basesOf returns the paths after which a path may be named; see isNamedAfter.
func basesOf(name string) (bases []string) {
	for i := strings.LastIndexByte(name, '/') + 2; i < len(name); i++ {
		if isNamedAfter(name, name[:i]) {
			bases = append(bases, name[:i])
		}
	}
	return bases
}

// postgresPID is the one file that is known by its name. PostgreSQL takes no lock: it creates this file, and removes it
// when it stops.
const postgresPID = "postmaster.pid"

// findDatabases sets p.databases, from the directories that the planner has not listed, and p.binaries.
func (p *planner) findDatabases() error {
	for _, it := range p.items {
		if it.parent.passive && it.isNew() || it == p.top && !p.isNew {
			if err := p.addDatabases(it.parent.cur, basesOf(it.name)...); err != nil {
				return err
			}
		}
	}
	if p.req.At == 0 || p.isNew || p.req.Force {
		return nil // nothing that exists changes, or nothing stops the restore
	}
	if err := p.findBinaries(); err != nil {
		return err
	}
	dirPath := "."
	for _, above := range p.above {
		dirPath = path.Join(dirPath, above.Name)
		inode, _ := namespace.Stat(p.now, above.Ino)
		if inode.Mode&namespace.ModeSticky != 0 {
			continue // in a directory such as /tmp, one user's file must not stop the restores of the others
		}
		dir := &entry{inodeState: &inodeState{ino: above.Ino}, path: dirPath}
		if err := p.addDatabases(dir, postgresPID); err != nil {
			return err
		}
		if err := p.addLockedFiles(dir); err != nil {
			return err
		}
	}
	return nil
}

// addDatabases adds those of some names in a live directory to p.databases that exist.
func (p *planner) addDatabases(dir *entry, names ...string) error {
	for _, name := range names {
		e, err := p.readEntry(dir, name)
		if err != nil {
			return err
		}
		if e != nil {
			p.databases = append(p.databases, e)
		}
	}
	return nil
}

// findBinaries sets p.binaries.
func (p *planner) findBinaries() error {
	changed := p.losingContents()
	binary := make([]bool, len(changed))
	err := p.each(len(changed), func(i int) error {
		head, err := p.readHead(changed[i].inodeState)
		binary[i] = isBinary(head) || err != nil // a file that is being overwritten may be unreadable for a moment
		return nil
	})
	for i, e := range changed {
		if binary[i] {
			p.binaries = append(p.binaries, e)
		}
	}
	return err
}

// addLockedFiles adds the locked files of a directory above the top to p.databases, if they may protect p.binaries.
func (p *planner) addLockedFiles(dir *entry) error {
	if len(p.binaries) == 0 {
		return nil
	}
	owners := map[uint32]bool{}
	for _, e := range p.binaries {
		owners[e.UID] = true
	}
	listed := command.ListEntries(p.now, dir.ino)
	found := make([]*entry, len(listed))
	err := p.each(len(listed), func(i int) (err error) {
		if listed[i].Type == namespace.Regular && len(p.locksOf(listed[i].Ino)) > 0 {
			found[i], err = p.readListed(dir, listed[i])
		}
		return err
	})
	for _, e := range found {
		if e != nil && owners[e.UID] {
			p.databases = append(p.databases, e)
		}
	}
	return err
}

func (l *loader) locksOf(ino ids.Ino) []locks.Lock {
	return locks.Held(l.c.Store.Applied(l.c.Ctx, ids.Namespace), ino)
}

// openDirs returns the paths of the directories in which another mount, or this one, has one of p.binaries open.
//
// A mount that is alone in a directory has rights to all files there. But the planner has read the live files, which has
// reduced those to the files that are open.
func (j *job) openDirs(p *plan) (map[string]bool, error) {
	dirs := map[string]bool{}
	if len(p.binaries) == 0 {
		return dirs, nil
	}
	newest, err := j.reads.Newest(j.c.Ctx)
	if err != nil {
		return nil, err
	}
	for _, e := range p.binaries {
		file := namespace.FileRef{Home: e.Home, Ino: e.ino}
		if j.fs.IsOpen(e.ino) || namespace.OthersHave(newest, file, namespace.Uses, j.store.Self()) {
			dirs[path.Dir(e.path)] = true
		}
	}
	return dirs, nil
}

// checkWriters fails with errs.Busy if one of p.binaries is open on the mount that has written to it.
func (j *job) checkWriters(p *plan) error {
	for _, e := range p.binaries {
		if j.fs.IsBeingWritten(e.ino) {
			return hint.Add(errs.New(errs.Busy, "%q is open for writing on this machine", e.path), stopHint)
		}
	}
	return j.awaitRemoteWriters(slices.Clone(p.binaries))
}

// closePatience is how long a restore waits for another mount to give up the rights to a file. A mount keeps them
// for up to two seconds after the file is closed.
const closePatience = 5 * time.Second

// awaitRemoteWriters is checkWriters for the other mounts. Their rights show that a file is open, but not whether it
// is open for writing. So awaitRemoteWriters refuses a file that is open on the mount of its last change, and only if
// the file consists of pages, which a video or a running program seldom does.
func (j *job) awaitRemoteWriters(files []*entry) error {
	files = slices.DeleteFunc(files, func(e *entry) bool {
		writer := e.contents.Author.Node
		isPaged := e.contents.Size%sectorSize == 0
		return !isPaged || writer == 0 || writer == j.store.Self() || j.store.Silent(writer)
	})
	for waited := time.Duration(0); len(files) > 0; waited += lockPoll {
		newest, err := j.reads.Newest(j.c.Ctx)
		if err != nil {
			return err
		}
		files = slices.DeleteFunc(files, func(e *entry) bool {
			return !namespace.HasOpen(newest, namespace.FileRef{Home: e.Home, Ino: e.ino}, e.contents.Author.Node)
		})
		if len(files) > 0 && (waited >= closePatience || j.store.Scheduler().Sleep(j.c.Ctx, lockPoll) != nil) {
			e := files[0]
			err := errs.New(errs.Busy, "%q is open on %s, which has written to it", e.path, e.contents.Author.Node.Name())
			return hint.Add(err, stopHint)
		}
	}
	return nil
}

// checkPostgres fails with errs.Busy if a PostgreSQL server may be using a directory in which a plan changes
// something.
func (j *job) checkPostgres(p *plan, sensitive []*entry) error {
	for _, e := range sensitive {
		if path.Base(e.path) != postgresPID || e.Mtime < e.BirthTime() { // a copy is older than its inode
			continue
		}
		open := func(other *entry) bool { return j.fs.IsOpen(other.ino) && e.dir.holds(other) }
		closed := slices.Contains(p.entries, e) && !slices.ContainsFunc(p.entries, open) // on this mount
		if node := e.Author.Node; j.store.Silent(node) || node == j.store.Self() && closed {
			continue // it has crashed
		}
		return hint.Add(errs.New(errs.Busy, "%q shows that PostgreSQL is running, as %s",
			e.path, describeProcess(e.Author.Process, e.Author.Node)), "stop it first; if it has crashed, use --force")
	}
	return nil
}
