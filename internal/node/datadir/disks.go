package datadir

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/shards"
	"dfs/shards/arbiter"
)

// startPatience is how long OpenDisks waits for the first probe of each disk.
const startPatience = 3 * time.Second

// realTime is the scheduler of the Go runtime.
var realTime *tasks.Scheduler

// Disks are the disks of a running node. It watches them, and assigns replicas to them. It is safe for
// concurrent use, and no method waits for a disk that has been found to hang.
type Disks struct {
	dir *Dir
	log *slog.Logger
	ctx context.Context // ends the watchers

	adding   sync.Mutex // serializes Add
	removing sync.Mutex // serializes FinishRemovals
	updating sync.Mutex // held while the table is written
	table    atomic.Pointer[diskTable]
	manifest atomic.Pointer[[]byte] // the contents of that file; see SetManifest

	mu      sync.Mutex // never held during I/O; also guards the condition of each disk
	disks   map[ids.Disk]*Disk
	wiped   map[ids.Disk]bool // see Wiped
	changed tasks.Signal
}

// OpenDisks watches the disks of the node until ctx ends.
func (d *Dir) OpenDisks(ctx context.Context, log *slog.Logger) (*Disks, error) {
	t, err := readDiskTable(d.Path)
	if err != nil {
		return nil, err
	}
	s := &Disks{dir: d, log: log, ctx: ctx, disks: map[ids.Disk]*Disk{}, wiped: map[ids.Disk]bool{}}
	s.table.Store(t)
	home := NewDisk(d.Path)
	home.set = s
	home.usable = context.Background()
	home.state = DiskWorks
	s.disks[0] = home
	if home.copies, err = surveyGroups(d.Path); err != nil {
		return nil, err
	}
	for _, e := range t.Disks[1:] {
		s.watch(e)
	}
	s.awaitProbes()
	go home.keepMeasuring(ctx)
	go tasks.Every(ctx, probePeriod, s.FinishRemovals)
	return s, nil
}

// awaitProbes briefly waits until the condition of each disk is known.
func (s *Disks) awaitProbes() {
	ctx, cancel := context.WithTimeout(s.ctx, startPatience)
	defer cancel()
	s.mu.Lock()
	defer s.mu.Unlock()
	starting := func(d *Disk) bool { return d.state == DiskStarting }
	_ = realTime.Until(ctx, &s.mu, &s.changed, func() bool { // a late disk starts its replicas late
		return !slices.ContainsFunc(slices.Collect(maps.Values(s.disks)), starting)
	})
}

// Home returns the disk of the data directory. It always counts as working: the node cannot run without it.
func (s *Disks) Home() *Disk { return s.disk(0) }

// disk returns a disk by its number, or nil.
func (s *Disks) disk(number ids.Disk) *Disk {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.disks[number]
}

// Changed returns a channel that is closed when the result of Place or Receives may have changed, except
// for Place.Overfull. The planner reacts to that, by changing the registry.
func (s *Disks) Changed() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.changed.Next()
}

// update durably changes the table, unless change fails.
func (s *Disks) update(change func(*diskTable) error) error {
	s.updating.Lock()
	defer s.updating.Unlock()
	if s.ctx.Err() != nil { // the caller has been blocked on a disk, and the next incarnation may have the file
		return tasks.Interrupted(s.ctx)
	}
	old := s.table.Load()
	t := old.clone()
	if err := change(t); err != nil {
		return err
	}
	if !reflect.DeepEqual(t.stored(), old.stored()) {
		if err := t.save(s.dir.Path, s.dir.kept); err != nil {
			return err
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.table.Store(t)
	s.changed.Broadcast()
	return nil
}

// DiskInfo describes a disk of a running node.
type DiskInfo struct {
	DiskEntry
	State  DiskState
	Reason string      // why it does not work
	Since  time.Time   // when it stopped working
	Space  shards.Disk // zero unless it works
	Groups []ids.Group // of which it has the node's replica, in ascending order
	// Replaced are the groups of which it has a replica that is still being rebuilt on another disk.
	Replaced []ids.Group
	// InTransit says that it also has leftovers, or a part of a replica that is moving there.
	InTransit bool
	// Overfull says that it works, but has no space for its replicas to run.
	Overfull bool
}

// List describes the disks, by ascending number.
func (s *Disks) List() (all []DiskInfo) {
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.table.Load()
	for _, e := range t.Disks {
		info := DiskInfo{DiskEntry: e, State: DiskStarting, Groups: t.groupsOn(e.Number)}
		for _, g := range slices.Sorted(maps.Keys(t.Replacing)) {
			if t.Replacing[g] == e.Number {
				info.Replaced = append(info.Replaced, g)
			}
		}
		if d := s.disks[e.Number]; d != nil {
			info.State = d.state
			info.Reason = d.reason
			info.Since = d.since
		}
		if info.State == DiskWorks {
			d := s.disks[e.Number]
			info.Space = d.space()
			info.InTransit = d.receiving > 0 || len(d.copies) > len(info.Groups)
			info.Overfull = d.overfull()
		}
		all = append(all, info)
	}
	return all
}

// Groups returns the groups of which the node has a replica or a leftover, in ascending order.
func (s *Disks) Groups() []ids.Group {
	s.mu.Lock()
	defer s.mu.Unlock()
	groups := s.table.Load().groups()
	for _, d := range s.disks {
		groups = slices.AppendSeq(groups, maps.Keys(d.copies))
	}
	slices.Sort(groups)
	return slices.Compact(groups)
}

// OnlyReplicas reports whether the node's replicas are all the data that it has. A leftover may have more,
// and so may a disk that does not work.
func (s *Disks) OnlyReplicas() bool {
	return !slices.ContainsFunc(s.List(), func(d DiskInfo) bool { return d.State != DiskWorks && !d.Abandoned }) &&
		!slices.ContainsFunc(s.Groups(), func(g ids.Group) bool { return s.Place(g).Leftover })
}

// Place says where the replica of a group is.
func (s *Disks) Place(g ids.Group) (p arbiter.Place) {
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.table.Load()
	p.Disk, p.Exists = t.Replicas[g]
	p.Works = p.Exists && s.disks[p.Disk].worksLocked()
	original, replacing := t.Replacing[g]
	for number, d := range s.disks {
		if d.copies[g] && (!p.Exists || number != p.Disk) {
			p.Leftover = true
			p.Returned = p.Returned || replacing && number == original
		}
	}
	p.Replacing = replacing
	p.Overfull = p.Works && s.disks[p.Disk].overfull()
	if p.Returned {
		p.Overfull = s.disks[original].overfull()
	}
	return p
}

// Receives reports whether a disk can take a replica.
func (s *Disks) Receives(number ids.Disk) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.table.Load().entry(number)
	return e != nil && !e.Removing && s.disks[number].worksLocked()
}

// Emptiest returns the disk with the most space among those that can take a replica, or else disk 0.
func (s *Disks) Emptiest() ids.Disk {
	var best *DiskInfo
	for _, d := range s.List() {
		if d.State == DiskWorks && !d.Removing && (best == nil || d.Space.Available > best.Space.Available) {
			best = &d
		}
	}
	if best == nil {
		return 0
	}
	return best.Number
}

// GroupDir returns the directory of the replica of a group, on the disk that has it now.
func (s *Disks) GroupDir(g ids.Group) *GroupDir {
	t := s.table.Load()
	dir := s.dir.groupDir(t.entry(t.Replicas[g]).root(), g)
	dir.Disk = s.disk(t.Replicas[g])
	return dir
}

// Assign makes a disk that of the replica of a group, which must not run. If the disk has a leftover, the
// replica keeps its log and joins the group like a new one. If the node had the replica on another disk, the
// new one is Replacing that.
func (s *Disks) Assign(g ids.Group, to ids.Disk) error {
	return s.assign(g, to, func(t *diskTable) {
		from, had := t.Replicas[g]
		if _, replacing := t.Replacing[g]; had && !replacing {
			t.Replacing[g] = from
		}
	})
}

// Restore assigns a replica to the disk of the original that it is Replacing.
func (s *Disks) Restore(g ids.Group) error {
	return s.assign(g, s.table.Load().Replacing[g], func(t *diskTable) { delete(t.Replacing, g) })
}

func (s *Disks) assign(g ids.Group, to ids.Disk, note func(*diskTable)) error {
	err := s.disk(to).do(func(root string) error { return retireCopy(groupPath(root, g)) })
	if err != nil {
		return err
	}
	return s.setDisk(g, to, func(t *diskTable) {
		note(t)
		delete(t.Durable, g)
	})
}

// setDisk enters the disk of a replica into the table. Its former directory becomes a leftover.
func (s *Disks) setDisk(g ids.Group, to ids.Disk, note func(*diskTable)) error {
	if err := s.dir.groupDir(s.dir.Path, g).keepIncarnation(); err != nil { // Start does so on other disks
		return err
	}
	err := s.update(func(t *diskTable) error {
		if e := t.entry(to); e == nil || e.Abandoned {
			return errDiskRemoved
		}
		note(t)
		t.Replicas[g] = to
		if t.Replacing[g] == to {
			delete(t.Replacing, g)
		}
		return nil
	})
	if err == nil {
		s.noteCopy(to, g, true)
	}
	return err
}

// noteCopy records whether a disk has a directory for a group.
func (s *Disks) noteCopy(number ids.Disk, g ids.Group, exists bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if d := s.disks[number]; d.worksLocked() && exists {
		d.copies[g] = true
	} else if d != nil {
		delete(d.copies, g)
	}
	s.changed.Broadcast()
}

// retireCopy removes the view state from a copy of a replica, if there is one. The copy may have forgotten
// promises that the node has made since, but its log is as good as that of any node that was absent.
func retireCopy(path string) error {
	if isMissing(path) {
		return nil
	}
	d := &Dir{Path: path}
	if err := d.remove(viewName); err != nil { // first, because that makes room on a full disk
		return err
	}
	file := d.replicaFile()
	state, err := file.read()
	if errors.Is(err, errs.Corrupt) {
		return nil // the epoch counts as 0; the files stay, so that State reports GroupState.Damage
	}
	if err != nil || state.Epoch == 0 {
		return err
	}
	err = file.update(func(s *replicaState) { s.Epoch = 0 })
	full := errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT)
	if full && state.Rewind == 0 {
		// A full disk may have the last copy of a group, and must remain usable. The removal loses only
		// the incarnation, for which nodeState.GroupIncarnation and the clock stand in.
		return file.remove()
	}
	return err
}

// Replaced records that the replica of a group is no longer Replacing another.
func (s *Disks) Replaced(g ids.Group) error {
	return s.update(func(t *diskTable) error {
		delete(t.Replacing, g)
		return nil
	})
}

// DropLeftovers deletes the leftovers of a group on the disks that work.
func (s *Disks) DropLeftovers(g ids.Group) error {
	t := s.table.Load()
	for _, e := range t.Disks {
		d := s.disk(e.Number)
		if at, exists := t.Replicas[g]; exists && at == e.Number || !d.has(g) {
			continue
		}
		if err := d.do(func(root string) error { return deleteDir(groupPath(root, g)) }); err != nil {
			return err
		}
		s.noteCopy(e.Number, g, false)
	}
	return nil
}

// Forget removes a group from the table, and deletes its leftovers. The replica must not run. If it has not
// been deleted, it becomes a leftover when its disk returns.
func (s *Disks) Forget(g ids.Group) error {
	if err := s.DropLeftovers(g); err != nil { // first, or one on disk 0 would pass for the replica
		return err
	}
	if at, exists := s.table.Load().Replicas[g]; exists && s.disk(at).has(g) {
		s.noteCopy(at, g, false)
	}
	return s.update(func(t *diskTable) error {
		delete(t.Replicas, g)
		delete(t.Durable, g)
		delete(t.Replacing, g)
		return nil
	})
}

// Deleted is Forget for a replica whose directory has been deleted. It does nothing if the disk hung meanwhile,
// and the group has got another replica.
func (s *Disks) Deleted(dir *GroupDir) error {
	if s.GroupDir(dir.Group).Disk != dir.Disk {
		return nil
	}
	return s.Forget(dir.Group)
}

// surveyGroups returns the groups that have a directory on a disk. It removes what an interrupted deletion or
// move has left, as far as it can.
func surveyGroups(root string) (map[ids.Group]bool, error) {
	entries, _ := os.ReadDir(filepath.Join(root, groupsName)) // listGroups reports the error
	for _, e := range entries {
		if suffix := filepath.Ext(e.Name()); suffix == deletedSuffix || suffix == movingSuffix {
			_ = os.RemoveAll(filepath.Join(root, groupsName, e.Name()))
		}
	}
	groups, err := listGroups(root)
	found := map[ids.Group]bool{}
	for _, g := range groups {
		found[g] = true
	}
	return found, err
}

var errDiskRemoved = errs.New(errs.Unavailable, "the disk has been removed")
