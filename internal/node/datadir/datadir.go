package datadir

import (
	"errors"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/host/config"
	"dfs/internal/host/smallfile"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/clock"
	"dfs/internal/linux/systemd"
)

// Names in the data directory.
const (
	identityName = smallfile.IdentityName
	segmentsName = "segments" // the log
	indexName    = "index"
)

// IsDataDir reports whether dir is a data directory, possibly a damaged one.
func IsDataDir(dir string) bool {
	_, err := ReadIdentity(dir)
	return !errors.Is(err, errs.NotFound)
}

// Dir is a data directory that this process has locked and checked against its configuration
// (ND2).
type Dir struct {
	Path        string
	Created     time.Time
	Identity    Identity
	Shards      int
	Replicas    int
	Group       ids.Group // 0 for the data directory itself; see GroupDir
	Incarnation uint32    // identifies this start of the node (ND3)
	lock        *control.Lock
	opened      os.FileInfo    // of the lock file, if this is the data directory itself
	promised    *atomic.Uint32 // see Promised; nil unless the node runs
	kept        *keptFiles     // nil unless the node or the replica runs
}

// Segments returns the directory of the log.
func (d *Dir) Segments() string { return filepath.Join(d.Path, segmentsName) }

// Index returns the directory of the index.
func (d *Dir) Index() string { return filepath.Join(d.Path, indexName) }

// Close releases the lock.
func (d *Dir) Close() error {
	d.kept.mu.Lock()
	defer d.kept.mu.Unlock()
	d.kept.closed = true
	return d.lock.Release()
}

// Open opens c.Data and starts a new incarnation. c must be valid. Open fails with errs.NotFound if
// c.Data is not a data directory, with errs.Busy if it is locked, and with errs.Invalid if it belongs
// to another node.
func Open(c config.Config) (*Dir, error) {
	if _, err := ReadIdentity(c.Data); err != nil { // before the lock, which writes to the directory
		return nil, WithDiskHint(err, c.Data)
	}
	lock, err := control.TakeLock(c.Data)
	if err != nil {
		return nil, WithDiskHint(err, c.Data)
	}
	d := &Dir{Path: c.Data, lock: lock, kept: newKeptFiles(c.Data), promised: new(atomic.Uint32)}
	if err := d.open(c); err != nil {
		lock.Release()
		return nil, WithDiskHint(err, c.Data)
	}
	return d, nil
}

// createAndLock locks a directory, which it creates if necessary. Locking writes to the directory, so
// it refuses another format first.
func createAndLock(dir string) (*control.Lock, error) {
	if _, err := ReadIdentity(dir); errors.Is(err, errs.NotSupported) || errors.Is(err, errs.Unavailable) {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, WithDiskHint(errs.Wrap(errs.IO, err, "create the data directory"), dir)
	}
	lock, err := control.TakeLock(dir)
	return lock, WithDiskHint(err, dir)
}

func (d *Dir) open(c config.Config) error {
	id, err := ReadIdentity(d.Path)
	if err != nil {
		return err
	}
	if err := id.Check(c); err != nil {
		return err
	}
	state, err := d.nodeFile().read()
	if err != nil {
		return err
	}
	if !state.Left.IsZero() {
		return NewNotMemberError("data directory %s belongs to node %d, which left cluster %q at %s",
			d.Path, id.Node, id.Cluster, state.Left.Format(time.RFC3339))
	}
	if err := d.checkNotRecovering(); err != nil {
		return err
	}
	if err := control.Halted(d.Path); err != nil {
		return err
	}
	if d.opened, err = os.Stat(filepath.Join(d.Path, control.LockName)); err != nil {
		return errs.Wrap(errs.IO, err, "open the data directory")
	}
	d.Created = id.Created
	d.Shards = id.Shards
	d.Replicas = id.Replicas
	d.Identity = id
	// The root group stores only its incarnation there, for which the last view and the clock stand in.
	if err := d.replicaFile().removeIfDamaged(); err != nil {
		return err
	}
	if err := d.start(d.Path, 0, clock.New(clock.Machine(time.Now), state.Clock).Time()); err != nil {
		return err
	}
	// The node is not halted, so the operator has undone any fork. The update also mends a damaged copy.
	return d.nodeFile().update(func(s *nodeState) { s.Forked = false })
}

// start prepares the directory for an engine, whose incarnation will be higher than floor. data is the
// node's data directory.
func (d *Dir) start(data string, floor uint32, now time.Time) (err error) {
	if err := resumeInstall(d.Path); err != nil {
		return err
	}
	if err := d.makeRoomForStart(newNodeSpace); err != nil {
		return err
	}
	if err := makeDirs(data, d.Segments()); err != nil {
		return errs.Wrap(errs.IO, err, "create %s", d.Segments())
	}
	// The last view stands in for a replicaState that has been removed.
	if state, _, err := d.loadView(); err == nil && state.View.Rank(d.Identity.Node) >= 0 {
		floor = max(floor, state.View.Members[state.View.Rank(d.Identity.Node)].Incarnation)
	}
	d.Incarnation, err = d.nextIncarnation(time.Unix(max(now.Unix(), int64(floor)+1), 0))
	return err
}

// LockEmpty creates and locks the directory for a new node. It fails unless the directory is empty,
// apart from leftovers of an interrupted init or join.
func LockEmpty(dir string) (*control.Lock, error) {
	lock, err := createAndLock(dir)
	if err != nil {
		return nil, err
	}
	if id, err := ReadIdentity(dir); err == nil {
		lock.Release()
		err := errs.New(errs.Exists, "%s is the data directory of node %d of cluster %q already",
			dir, id.Node, id.Cluster)
		state, _ := dirAt(dir).nodeFile().read() // only for the hint
		if !state.Left.IsZero() {
			return nil, hint.Add(err, "that node has left the cluster: choose another directory, or move that one away")
		}
		if state.Reassembly != nil {
			return nil, hint.Add(err, "that node is part of an unfinished recovery from disks, which keep their data. "+
				"If you ran dfs node recover --disk both here and on another machine, move that directory away "+
				"and join the other machine. Otherwise keep it, add any forgotten disk with dfs disk add, "+
				"and start the node: %s", systemd.Local.Start(dir))
		}
		return nil, hint.Add(err, "start that node: %s   (or choose another directory)", systemd.Local.Start(dir))
	} else if !errors.Is(err, errs.NotFound) {
		lock.Release()
		return nil, WithDiskHint(err, dir)
	}
	if err := checkEmpty(dir, unfinished(dir)...); err != nil {
		lock.Release()
		return nil, WithDiskHint(err, dir)
	}
	return lock, nil
}

// unfinished returns the names that an interrupted init, join or recovery may have left in a directory.
func unfinished(dir string) []string {
	names := []string{keysName, ConfigName, nodeStateName, nodeStateName + spareSuffix}
	if !exists(dir, segmentsName) {
		names = append(names, replicaStateName, replicaStateName+spareSuffix)
	}
	return names
}

// LockForInit is LockEmpty for the first node of a cluster, but also accepts the directory of a standalone
// node. It then returns that node's identity.
func LockForInit(c config.Config) (_ *control.Lock, standalone *Identity, err error) {
	if id, err := ReadIdentity(c.Data); err != nil || !id.Standalone() {
		lock, err := LockEmpty(c.Data)
		return lock, nil, err
	}
	lock, err := control.TakeLock(c.Data)
	if err != nil {
		return nil, nil, WithDiskHint(err, c.Data)
	}
	id, err := ReadIdentity(c.Data) // again, under the lock
	switch {
	case err != nil:
	case !id.Standalone():
		err = errs.New(errs.Exists, "%s has just become part of cluster %q", c.Data, id.Cluster)
	case c.Shards != 0 && c.Shards != id.Shards:
		err = hint.Add(errs.New(errs.Invalid, "the filesystem in %s has %d shards, which cannot change", c.Data, id.Shards),
			"leave out --shards")
	default:
		return lock, &id, nil
	}
	return nil, nil, errors.Join(err, lock.Release())
}

// CommitStandalone makes the directory of a standalone node that of the first node of a cluster. It gives
// the node its address in the view state, which a standalone node ignores, and then writes the identity.
func CommitStandalone(dir string, id Identity) error {
	file, state, err := (&Dir{Path: dir}).OpenView()
	if err != nil {
		return err
	}
	for i := range state.View.Nodes {
		state.View.Nodes[i].Addr = id.Nodes()[0].Addr
	}
	if err := errors.Join(file.Save(state), file.Close()); err != nil {
		return err
	}
	return writeIdentity(dir, id)
}

// Commit writes the initial view state and then the identity, which makes dir a data
// directory (ND7).
func Commit(dir string, id Identity) error {
	if err := createViewFile(dir); err != nil {
		return err
	}
	return writeIdentity(dir, id)
}

// lostFound is the directory that mkfs creates in the root of an ext4 filesystem.
const lostFound = "lost+found"

// checkEmpty fails unless dir has enough free space and contains only the allowed names and
// leftovers of dfs or mkfs.
func checkEmpty(dir string, allowed ...string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return errs.Wrap(errs.IO, err, "read the data directory")
	}
	for _, e := range entries {
		name := e.Name()
		if name != control.LockName && name != lostFound && name != viewName && !strings.HasSuffix(name, ".tmp") &&
			!slices.Contains(allowed, name) {
			err := errs.New(errs.NotEmpty, "%s is not empty and not a data directory of dfs (it has %s)", dir, name)
			return hint.Add(err, "choose a new or empty directory with --data")
		}
	}
	return checkDiskSpace(dir, newNodeSpace)
}

// nextIncarnation chooses and persists the incarnation of this start. It must be called before the
// node sends any message (ND3). The result is at least the Unix time in seconds, so a node that
// lost its data directory rarely needs SkipIncarnations.
func (d *Dir) nextIncarnation(now time.Time) (uint32, error) {
	file := d.replicaFile()
	last, err := file.read()
	if err != nil {
		return 0, err
	}
	if last.Incarnation == math.MaxUint32 {
		return 0, hint.Add(errs.New(errs.Corrupt, "%s has no incarnation left", file.path), "replace this node")
	}
	next := max(last.Incarnation+1, uint32(min(max(now.Unix(), 0), math.MaxUint32/2)))
	return next, file.update(func(s *replicaState) { s.Incarnation = next })
}

// SkipIncarnations makes the replica in a directory start with an incarnation above last (ND3). The
// replica must not be running.
func SkipIncarnations(dir string, last uint32) error {
	return dirAt(dir).replicaFile().update(func(s *replicaState) { s.Incarnation = max(s.Incarnation, last) })
}

// MarkLeft records that the node has left its cluster, which prevents further starts.
func (d *Dir) MarkLeft(now time.Time) error {
	return d.nodeFile().update(func(s *nodeState) { s.Left = now })
}

// NotMemberError reports that the node has left its cluster or was removed. Restarting it will not
// help.
type NotMemberError struct{ error }

// Unwrap returns the cause, of kind errs.NotPermitted.
func (n NotMemberError) Unwrap() error { return n.error }

// NewNotMemberError returns a NotMemberError with a hint on how to rejoin.
func NewNotMemberError(format string, args ...any) error {
	return NotMemberError{hint.Add(errs.New(errs.NotPermitted, format, args...),
		"to come back, join as a new node with a new directory: dfs join TOKEN")}
}
