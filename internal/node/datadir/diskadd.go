package datadir

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"dfs/internal/api/control"
	"dfs/internal/host/smallfile"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/mountpoint"
	"dfs/nvm"
	"dfs/versionlog"
)

// MaxDisks is the number of disks that a node can have, with its data directory.
const MaxDisks = 33

const (
	rootPrefix = "dfs-"  // of DiskEntry.Root
	labelName  = "label" // the file in that directory with the Label
)

// A Label says to which node a disk belongs. It holds no secret.
type Label struct {
	Cluster   string     `json:"cluster" cbor:"2,keyasint,omitempty"`
	Authority string     `json:"authority,omitempty" cbor:"3,keyasint,omitempty"`
	Node      ids.NodeID `json:"node" cbor:"4,keyasint,omitempty"`
}

// String names the node and its cluster.
func (l Label) String() string {
	return fmt.Sprintf("node %d of a cluster called %q", l.Node, l.Cluster)
}

func (id Identity) label() Label {
	return Label{id.Cluster, id.Authority, id.Node}
}

// A NewDiskRequest names a directory to use as a disk.
type NewDiskRequest struct {
	Path  string // absolute
	Mount string // the node's mount point, if any
	Force bool   // accept a filesystem that the node uses already
}

// A candidate is a directory that has been found fit to be a disk.
type candidate struct {
	path string
	root string // of this node, if the directory has one
	// moved says that the table has the root under another path. It may then be a copy, such as a snapshot.
	moved bool
}

// examine checks a directory that the node id, with the table t, is to use as a disk. It changes nothing.
func (t *diskTable) examine(id Identity, req NewDiskRequest) (c candidate, err error) {
	c.path = filepath.Clean(req.Path)
	if c.path == t.Disks[0].Path {
		return c, nil
	}
	if req.Mount != "" && mountpoint.CheckDisjoint(req.Mount, c.path) != nil {
		return c, hint.Add(errs.New(errs.Invalid, "%s overlaps the mount point %s", c.path, req.Mount),
			"name the directory at which the disk is mounted")
	}
	if err := control.CheckUnlocked(c.path); err != nil {
		return c, err
	}
	entries, err := os.ReadDir(c.path)
	if err != nil {
		return c, hint.Add(errs.Wrap(errs.Invalid, err, "read the disk"), "mount the disk there first")
	}
	for _, e := range entries {
		var label Label
		text, err := os.ReadFile(filepath.Join(c.path, e.Name(), labelName))
		switch i := slices.IndexFunc(t.Disks, func(d DiskEntry) bool { return d.Root == e.Name() }); {
		case slices.Contains(t.GivenUp, e.Name()):
			err := errs.New(errs.NotPermitted, "the replicas on %s have been given up, and dfs cannot take them back", c.path)
			return c, hint.Add(err, "keep this disk, which may have the last copy of the files that dfs lost lists, "+
				"and add an empty one")
		case i >= 0 && t.Disks[i].Path != c.path && !t.Disks[i].Abandoned && exists(t.Disks[i].root()):
			err := errs.New(errs.Exists, "%s is disk %d or a copy of it, and that is in use at %s",
				c.path, t.Disks[i].Number, t.Disks[i].Path)
			return c, hint.Add(err, "to replace a disk, add an empty one and run dfs disk remove; "+
				"to move one, unmount it first")
		case i >= 0:
			return candidate{c.path, e.Name(), t.Disks[i].Path != c.path}, nil
		case !strings.HasPrefix(e.Name(), rootPrefix) || err != nil || json.Unmarshal(text, &label) != nil:
		case !t.owns(id, label, filepath.Join(c.path, e.Name())) || c.root != "":
			return c, t.foreignDisk(c.path, label)
		default:
			c.root = e.Name()
		}
	}
	if len(t.Disks) == MaxDisks {
		return c, errs.New(errs.TooLarge, "a node can have %d disks besides its data directory", MaxDisks-1)
	}
	if !req.Force && (c.root == "" || t.former == nil) { // a former disk was accepted once
		err = t.checkOwnFilesystem(c.path)
	}
	if err == nil && c.root == "" {
		err = checkDiskSpace(c.path, newNodeSpace)
	}
	return c, err
}

// foreignDisk returns the error for the disk at path, which belongs to the node owner.
func (t *diskTable) foreignDisk(path string, owner Label) error {
	err := errs.New(errs.Exists, "%s has data of another node: %v", path, owner)
	if t.former != nil && owner.Authority == t.former.Authority && owner.Node != t.former.Node {
		return hint.Add(err, "the disk is unchanged, and the recovery from disks needs it on node %d: name it in the "+
			"dfs join of that node, or stop that node and run dfs disk add there", owner.Node)
	}
	return recoverHint(err, owner, path)
}

// owns reports whether the root of a disk, which has a label, belongs to the node id or to the one that it continues.
func (t *diskTable) owns(id Identity, label Label, root string) bool {
	if m := readManifest(root); m != nil { // it is written first
		label = m.Owner
	}
	return label == id.label() || t.former != nil && label == *t.former
}

// checkOwnFilesystem fails if a directory is on the filesystem of one of the disks, whose space the node would
// count twice, or looks like a mount point at which nothing is mounted.
func (t *diskTable) checkOwnFilesystem(path string) error {
	device := func(path string) (dev uint64) {
		if info, err := os.Stat(path); err == nil {
			dev = info.Sys().(*syscall.Stat_t).Dev
		}
		return dev
	}
	for _, e := range t.Disks {
		if dev := device(path); !e.Abandoned && dev != 0 && dev == device(e.root()) {
			err := errs.New(errs.Invalid, "%s is on the same filesystem as %s: is its disk mounted?", path, e.Path)
			return hint.Add(err, "mount it, or name %s itself; to try dfs out on one disk: dfs disk add --force %s",
				hint.Quote(e.Path), hint.Quote(path))
		}
	}
	listed := slices.ContainsFunc(t.Disks, func(e DiskEntry) bool { return e.Path == path })
	if dev := device(path); dev == device("/") || listed && dev == device(filepath.Dir(path)) {
		return hint.Add(errs.New(errs.Invalid, "no disk is mounted at %s", path),
			"mount it; to use the directory as it is: dfs disk add --force %s", hint.Quote(path))
	}
	return nil
}

// prepare gives a candidate its root, unless it has one. The replicas on one that has moved keep only their logs.
func (c *candidate) prepare(id Identity) error {
	if c.moved {
		root := filepath.Join(c.path, c.root)
		groups, err := listGroups(root)
		for _, g := range groups {
			err = errors.Join(err, retireCopy(groupPath(root, g)))
		}
		return err
	}
	if c.root != "" {
		return nil
	}
	c.root = rootPrefix + strings.ToLower(rand.Text()[:12])
	text, _ := json.Marshal(id.label()) // cannot fail for this type
	if err := makeDirs(c.path, filepath.Join(c.path, c.root, groupsName)); err != nil {
		return hint.Add(errs.Wrap(errs.IO, err, "prepare the disk"), "the user of the node must be able to write to it")
	}
	return smallfile.Replace(filepath.Join(c.path, c.root, labelName), append(text, '\n'))
}

// enter adds a prepared candidate to the table, or takes back the removal of a disk that is in it already.
func (t *diskTable) enter(c candidate) (DiskEntry, error) {
	i := slices.IndexFunc(t.Disks, func(e DiskEntry) bool { return e.Root == c.root })
	if i < 0 {
		t.Last++
		i = len(t.Disks)
		t.Disks = append(t.Disks, DiskEntry{Number: t.Last, Root: c.root})
	}
	if t.Disks[i].Abandoned { // it was given up after examine had run
		return DiskEntry{}, errDiskRemoved
	}
	for j, e := range t.Disks {
		t.Disks[j].Removing = e.Removing || e.Path == c.path // a new disk is mounted in the place of an old one
	}
	t.Disks[i].Path = c.path
	t.Disks[i].Removing = false
	return t.Disks[i], nil
}

// Add makes the node use a directory as a disk. If it has been one before, Add takes back its removal, notes
// its new path, or gives it another chance after a failure.
func (s *Disks) Add(ctx context.Context, req NewDiskRequest) (entry DiskEntry, err error) {
	s.adding.Lock()
	defer s.adding.Unlock()
	id := s.dir.Identity
	t := s.table.Load().clone()
	r, err := ReadReassembly(s.dir.Path)
	if err != nil {
		return entry, err
	}
	if r != nil {
		t.former = &r.Former
	}
	for i, e := range t.Disks { // only in this copy: examine leaves abandoned disks alone, and these may hang
		t.Disks[i].Abandoned = !s.works(e.Number)
	}
	var c candidate
	prepared := make(chan error, 1)
	go func() {
		var err error
		if c, err = t.examine(id, req); err == nil && c.path != s.dir.Path {
			if err = t.checkNoReplicas(c); err == nil {
				err = c.prepare(id)
			}
		}
		prepared <- err
	}()
	select {
	case err = <-prepared:
	case <-ctx.Done():
		return entry, errs.New(errs.Unavailable, "%s does not answer", req.Path)
	}
	if err != nil {
		return entry, err
	}
	err = s.update(func(t *diskTable) (err error) {
		entry, err = t.enter(c)
		return err
	})
	if d := s.disk(entry.Number); err == nil && (!s.works(entry.Number) || d.dir != entry.root()) {
		s.watch(entry)
		s.awaitProbes()
	}
	if info, _ := s.Find(fmt.Sprint(entry.Number)); err == nil && info.State != DiskWorks {
		err = errs.New(errs.Unavailable, "%s is disk %d, but is not in use yet: %s", entry.Path, entry.Number,
			cmp.Or(info.Reason, "it does not answer, or earlier calls to it have not returned"))
		err = hint.Add(err, "the node uses it as soon as it works; see: dfs disk list")
	}
	return entry, err
}

// checkNoReplicas fails if a candidate that is not in the table has replicas. The running node has begun new
// ones in their place, and would delete these.
func (t *diskTable) checkNoReplicas(c candidate) error {
	if c.root == "" || slices.ContainsFunc(t.Disks, func(e DiskEntry) bool { return e.Root == c.root }) {
		return nil
	}
	root := filepath.Join(c.path, c.root)
	groups, err := listGroups(root)
	if len(groups) > 0 {
		err = hint.Add(errs.New(errs.Exists, "%s has replicas from an earlier life of this node", c.path),
			"they may be the last copy of some files: stop the node and repeat this command, which keeps them")
	}
	return err
}

func (s *Disks) works(number ids.Disk) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.disks[number].worksLocked()
}

// AddDisks is Disks.Add for a node that does not run. It fails with errs.Busy if the node does. If exclusive
// is set, the data directory stores no files unless it is among the disks.
//
// A disk may have replicas of which the node knows nothing, because the node has been replaced or has lost its
// list of disks. It continues with their logs, for the groups of which it has no other replica.
func AddDisks(data string, disks []NewDiskRequest, exclusive bool) error {
	id, err := ReadIdentity(data)
	if err != nil || len(disks) == 0 {
		return err
	}
	lock, err := control.TakeLock(data)
	if err != nil {
		return err
	}
	defer lock.Release()
	t, err := readDiskTable(data)
	if err != nil {
		return err
	}
	t.Disks[0].Removing = t.Disks[0].Removing || exclusive
	r, err := ReadReassembly(data)
	if err != nil {
		return err
	}
	if r != nil {
		t.former = &r.Former
		t.GivenUp = r.GivenUp
	}
	for _, req := range disks {
		c, err := t.examine(id, req)
		if err == nil && c.root != "" {
			err = checkIdle(filepath.Join(c.path, c.root))
		}
		if err == nil && c.path != data {
			err = c.prepare(id)
		}
		known := t.Last
		var entry DiskEntry
		if err == nil {
			entry, err = t.enter(c)
		}
		if err == nil && entry.Number > known {
			err = t.adopt(entry)
		}
		if err != nil {
			return err
		}
	}
	return t.save(data, nil)
}

// CheckDisks fails if AddDisks would refuse a directory for a new node in data. It changes nothing, so it
// can precede a join, which uses up its token. continues says that the new node may be the successor of the one
// whose data a disk has.
func CheckDisks(data string, disks []NewDiskRequest, continues bool) error {
	t := &diskTable{Disks: []DiskEntry{{Path: data}}}
	for !exists(t.Disks[0].root()) { // the data directory will be on the filesystem of its parent
		t.Disks[0].Root += "../"
	}
	for _, req := range disks {
		c, err := t.examine(Identity{}, req)
		if continues && errors.Is(err, errs.Exists) {
			err = nil
		}
		if err != nil {
			return err
		}
		t.Disks = append(t.Disks, DiskEntry{Path: c.path})
	}
	return nil
}

// adopt enters the replicas that it finds on a new disk. Of two copies it takes the one that has run last,
// unless that is empty: a node that has started without the disk has begun such a replica.
func (t *diskTable) adopt(e DiskEntry) error {
	lastRun := func(path string) uint32 {
		if !exists(path, segmentsName) {
			return 0
		}
		state, _ := dirAt(path).replicaFile().read() // in doubt, the other copy is better
		return max(state.Incarnation, 1)
	}
	groups, err := listGroups(e.root())
	for _, g := range groups {
		path := groupPath(e.root(), g)
		at, has := t.Replicas[g]
		if has && (!exists(t.entry(at).root()) || hasEmptyLog(path) ||
			lastRun(t.path(g)) >= lastRun(path) && !hasEmptyLog(t.path(g))) {
			continue
		}
		t.Replicas[g] = e.Number
		err = errors.Join(err, retireCopy(path))
	}
	return err
}

// hasEmptyLog reports whether the log of a replica that does not run is known to have no records.
func hasEmptyLog(path string) bool {
	d := &Dir{Path: path}
	if found, err := d.hasSegments(); !found { // opening would create one
		return err == nil
	}
	dir, err := nvm.OpenOS(d.Segments())
	if err != nil {
		return false
	}
	log, err := versionlog.Open(versionlog.Config{Dir: dir})
	if err != nil {
		return false
	}
	last, _ := log.Last()
	return log.Close() == nil && last == 0
}

// Find returns the disk that a name stands for: its number or its path.
func (s *Disks) Find(name string) (DiskInfo, error) {
	found := slices.DeleteFunc(s.List(), func(d DiskInfo) bool { return d.Path != name && fmt.Sprint(d.Number) != name })
	switch len(found) {
	case 0:
		return DiskInfo{}, hint.Add(errs.New(errs.NotFound, "this node has no disk %s", name), "see: dfs disk list")
	case 1:
		return found[0], nil
	}
	return DiskInfo{}, hint.Add(errs.New(errs.Invalid, "several disks have been mounted at %s", name),
		"name one by its number; see: dfs disk list")
}

// CheckNotLast fails with errs.NotPermitted if the node has no other disk that stays.
func (s *Disks) CheckNotLast(disk DiskEntry) error { return s.table.Load().checkNotLast(disk) }

func (t *diskTable) checkNotLast(disk DiskEntry) error {
	if slices.ContainsFunc(t.Disks, func(e DiskEntry) bool { return e.Number != disk.Number && !e.Removing }) {
		return nil
	}
	return hint.Add(errs.New(errs.NotPermitted, "%s is the last disk of this node", disk.Path),
		"add another one first: dfs disk add DIRECTORY   (or remove the node: dfs node leave)")
}

// Remove begins the removal of a disk. It leaves the list once its replicas are on other disks. With abandon,
// the replicas on a disk that does not work count as lost, and so do the leftovers on one that has no replica.
func (s *Disks) Remove(number ids.Disk, abandon bool) error {
	var entry DiskEntry
	err := s.update(func(t *diskTable) error {
		e := t.entry(number)
		if e == nil {
			return errDiskRemoved
		}
		spent := !s.works(number) || e.Removing && number != 0 && len(t.groupsOn(number)) == 0
		e.Removing = true
		e.Abandoned = e.Abandoned || abandon && spent
		if e.Abandoned && !slices.Contains(t.GivenUp, e.Root) {
			t.GivenUp = append(t.GivenUp, e.Root)
		}
		entry = *e
		return t.checkNotLast(entry)
	})
	if err == nil && entry.Abandoned {
		s.watch(entry)
	}
	return err
}

// IsEmpty reports whether a disk has no replica and, if it works, no leftover.
func (s *Disks) IsEmpty(number ids.Disk) bool {
	return len(s.table.Load().groupsOn(number)) == 0 && !slices.ContainsFunc(s.Groups(), s.disk(number).has)
}

// FinishRemovals takes the disks off the list that are being removed, and that the node no longer needs. It
// deletes the node's files from those that work.
func (s *Disks) FinishRemovals() {
	s.removing.Lock()
	defer s.removing.Unlock()
	for _, d := range s.List()[1:] {
		if d.Removing {
			s.finishRemoval(d.DiskEntry)
		}
	}
}

func (s *Disks) finishRemoval(e DiskEntry) {
	d := s.disk(e.Number)
	err := s.update(func(t *diskTable) error {
		now := t.entry(e.Number)
		if now == nil || !now.Removing || !s.IsEmpty(e.Number) ||
			!now.Abandoned && slices.Contains(slices.Collect(maps.Values(t.Replacing)), e.Number) {
			return errs.Busy
		}
		t.Disks = slices.DeleteFunc(t.Disks, func(o DiskEntry) bool { return o.Number == e.Number })
		maps.DeleteFunc(t.Replacing, func(_ ids.Group, original ids.Disk) bool { return original == e.Number })
		return nil
	})
	if err != nil {
		return // the next call tries again
	}
	s.log.Info("removed a disk", "disk", e.Path)
	err = d.do(d.wipe)
	if err != nil {
		s.log.Warn("cannot delete the node's files from the removed disk", "disk", e.Path, "err", err)
	}
	s.unwatch(e.Number)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.wiped[e.Number] = err == nil
}

// Wiped reports whether FinishRemovals has deleted the node's files from a disk.
func (s *Disks) Wiped(number ids.Disk) bool {
	s.removing.Lock() // it may be doing so
	defer s.removing.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.wiped[number]
}
