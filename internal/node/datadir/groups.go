package datadir

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"dfs/internal/host/smallfile"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/views"
)

const (
	groupsName    = "groups"
	deletedSuffix = ".deleted"
)

// groupPath returns the directory of a group on the disk with a root.
func groupPath(root string, g ids.Group) string {
	return filepath.Join(root, groupsName, strconv.Itoa(int(g)))
}

// Groups returns the groups other than the root of which the node with a data directory has a replica, on
// any disk, in ascending order.
func Groups(data string) ([]ids.Group, error) {
	t, err := readDiskTable(data)
	if err != nil {
		return nil, err
	}
	return t.groups(), nil
}

// listGroups returns the groups that have a directory on the disk with a root, in ascending order.
func listGroups(root string) ([]ids.Group, error) {
	entries, err := os.ReadDir(filepath.Join(root, groupsName))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, errs.Wrap(errs.IO, err, "list the groups")
	}
	var all []ids.Group
	for _, e := range entries {
		if g, err := strconv.ParseUint(e.Name(), 10, 16); err == nil && g > 0 {
			all = append(all, ids.Group(g))
		}
	}
	slices.Sort(all)
	return all, nil
}

// GroupDir is the directory of a node's replica of a group other than the root. It need not exist.
// While an engine runs on it, use the Dir that Start has returned.
type GroupDir struct {
	Dir
	Disk *Disk  // set by Disks.GroupDir
	root string // of its disk
	data string // the node's data directory, whose lock covers this one
	node stateFile[nodeState]
}

// groupDir returns the directory of a group on the disk with a root.
func (d *Dir) groupDir(root string, g ids.Group) *GroupDir {
	return &GroupDir{data: d.Path, root: root, node: d.nodeFile(), Dir: Dir{
		Path: groupPath(root, g), Group: g, Created: d.Created, Identity: d.Identity, Shards: d.Shards,
	}}
}

// InDataDir reports whether the replica is in the node's data directory, and not on another disk.
func (g *GroupDir) InDataDir() bool { return g.root == g.data }

// GroupState is the part of a GroupDir that decides whether and how its engine starts.
type GroupState struct {
	Epoch  uint32 // 0 if the replica does not exist
	Formed bool   // the view state has a view

	RolledBack bool // see MarkRolledBack

	Rewind uint32 // see SetRewind
	Since  hlc.Timestamp

	// Damage is set, and all other fields are zero, if no copy of the replicaState is intact. The replica
	// may then have forgotten a rewind. The caller must rule that out before it calls Adopt.
	Damage error
}

// State reads the replica's state. A damaged view state counts as missing, which makes the
// replica join its group like a new one.
func (g *GroupDir) State() (s GroupState, err error) {
	stored, err := g.replicaFile().read()
	if errors.Is(err, errs.Corrupt) {
		return GroupState{Damage: err}, nil
	}
	if err != nil || stored.Epoch == 0 {
		return s, err
	}
	view, _, err := g.loadView()
	if errors.As(err, new(*viewLostError)) {
		err = createViewFile(g.Path)
	}
	if err != nil {
		return s, err
	}
	return GroupState{
		Epoch: stored.Epoch, Formed: view.View.ID > 0, RolledBack: exists(g.Path, rolledBackName),
		Rewind: stored.Rewind, Since: stored.Since,
	}, nil
}

// Adopt creates the replica if necessary, replaces its view state with the result of fn, and then
// sets its epoch. It keeps the log, and replaces a damaged replicaState.
func (g *GroupDir) Adopt(epoch uint32, fn func(views.PersistentState) views.PersistentState) error {
	err := makeDirs(g.root, g.Segments())
	if err == nil { // an interrupted attempt may have left the directories unsynced
		err = errors.Join(smallfile.SyncDir(filepath.Dir(g.Path)), smallfile.SyncDir(g.root))
	}
	if err != nil {
		return errs.Wrap(errs.IO, err, "create %s", g.Path)
	}
	if _, _, err := g.loadView(); errors.As(err, new(*viewLostError)) {
		if err := createViewFile(g.Path); err != nil {
			return err
		}
	}
	file, state, err := g.OpenView()
	if err != nil {
		return err
	}
	var incarnation uint32 // stands in for a damaged replicaState, since fn may drop the view (ND3)
	if rank := state.View.Rank(g.Identity.Node); rank >= 0 {
		incarnation = state.View.Members[rank].Incarnation
	}
	if err := errors.Join(file.Save(fn(state)), file.Close()); err != nil {
		return err
	}
	if err := g.replicaFile().removeIfDamaged(); err != nil {
		return err
	}
	return g.replicaFile().update(func(s *replicaState) {
		s.Epoch = epoch
		s.Incarnation = max(s.Incarnation, incarnation)
	})
}

// Start prepares the directory for an engine and chooses its incarnation, which is higher than that
// of any earlier replica of the group on this node (ND3).
func (g *GroupDir) Start() (*Dir, error) {
	node, err := g.node.read()
	if err != nil {
		return nil, err
	}
	d := g.Dir
	d.kept = newKeptFiles(g.root)
	if err := d.start(g.root, node.GroupIncarnation, time.Now()); err != nil || g.InDataDir() {
		return &d, err
	}
	return &d, g.keepIncarnation() // the disk may fail at any time
}

// SetRewind durably records the epoch in which the replica takes over although it is out of date, or
// with 0 that it has been reconciled with the other groups. since is the timestamp of its last change
// before that, or 0 until the takeover is certain.
func (d *Dir) SetRewind(epoch uint32, since hlc.Timestamp) error {
	return d.replicaFile().update(func(s *replicaState) {
		s.Rewind = epoch
		s.Since = since
	})
}

// remove durably removes a file of the directory, if it exists.
func (d *Dir) remove(name string) error {
	path := filepath.Join(d.Path, name)
	err := os.Remove(path)
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		err = smallfile.SyncDir(d.Path)
	}
	if err != nil {
		return errs.Wrap(errs.IO, err, "remove %s", path)
	}
	return nil
}

// Delete removes the replica.
func (g *GroupDir) Delete() error {
	if err := g.keepIncarnation(); err != nil {
		return err
	}
	return deleteDir(g.Path)
}

// deleteDir atomically removes the directory of a replica, if it exists.
func deleteDir(path string) error {
	deleted := path + deletedSuffix
	err := os.RemoveAll(deleted)
	if err == nil && !isMissing(path) {
		err = os.Rename(path, deleted)
	}
	if err == nil {
		err = smallfile.SyncDir(filepath.Dir(path))
	}
	if err == nil {
		err = os.RemoveAll(deleted)
	}
	if err != nil {
		return errs.Wrap(errs.IO, err, "delete %s", path)
	}
	return nil
}

// keepIncarnation makes Start exceed the replica's incarnation after it is deleted.
func (g *GroupDir) keepIncarnation() error {
	own, err := g.replicaFile().read()
	if errors.Is(err, errs.Corrupt) {
		return nil // the clock stands in, as after the loss of the data directory
	}
	if err != nil || own.Incarnation == 0 {
		return err
	}
	return g.node.update(func(s *nodeState) { s.GroupIncarnation = max(s.GroupIncarnation, own.Incarnation) })
}
