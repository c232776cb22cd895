package datadir

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"dfs/internal/host/smallfile"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards"
	"dfs/shards/group"
)

// A Reassembly says which node's disks a new data directory continues.
type Reassembly struct {
	Former Label        `cbor:"1,keyasint,omitempty"`
	Lost   []ids.NodeID `cbor:"2,keyasint,omitempty"` // the nodes whose disks the operator does not expect back
	// GivenUp is Manifest.GivenUp. The groups have gone on without those disks, whose logs may be longer.
	GivenUp []string `cbor:"3,keyasint,omitempty"`
}

// SetReassembly precedes the creation of a data directory. m is the manifest of the node that the directory
// continues, or nil for a new node.
func SetReassembly(data string, m *Manifest, lost []ids.NodeID) error {
	d := dirAt(data)
	if m == nil { // an interrupted attempt may have set it
		return d.clearReassembly()
	}
	if err := SkipIncarnations(data, m.Incarnation+1); err != nil {
		return err
	}
	return d.nodeFile().update(func(s *nodeState) { s.Reassembly = &Reassembly{m.Owner, lost, m.GivenUp} })
}

func (d *Dir) clearReassembly() error {
	return d.nodeFile().update(func(s *nodeState) { s.Reassembly = nil })
}

// ReadReassembly returns nil unless a data directory is waiting for the reassembly of its cluster.
func ReadReassembly(data string) (*Reassembly, error) {
	state, err := dirAt(data).nodeFile().read()
	return state.Reassembly, err
}

// A Survey is what the disks of one node have for a reassembly.
type Survey struct {
	Manifest *Manifest          `json:"manifest"` // the latest; nil if no disk has one
	Copies   map[ids.Group]Copy `json:"copies"`
	Notes    []string           `json:"notes,omitempty"` // on the disks and replicas that are missing or unusable
}

// A Copy is the best replica of a group that a node has.
type Copy struct {
	Disk ids.Disk      `json:"disk"`
	Last ids.Version   `json:"last"` // the last operation in its log; never 0
	Time hlc.Timestamp `json:"time"` // of that operation
	// Rewinding says that the replica was out of date, and had not been reconciled with the other groups yet.
	Rewinding bool `json:"rewinding,omitempty"`
	// StateDamaged says that Rewinding is unknown; see GroupState.Damage.
	StateDamaged bool `json:"state_damaged,omitempty"`
	group.Holdings
}

// Survey opens every replica on the disks of a node that has not opened them yet, as a start would. Where several
// disks have a group, it enters the one with the longest log into the table. It fails with errs.Busy if another node
// is using a disk.
func (d *Dir) Survey() (Survey, error) {
	s := Survey{Copies: map[ids.Group]Copy{}}
	t, err := readDiskTable(d.Path)
	if err != nil || len(t.Disks) == 1 {
		return s, err
	}
	for _, e := range t.Disks[1:] {
		if err := checkIdle(e.root()); err != nil { // the former node may have been started again
			return s, err
		}
		s.Manifest = newer(s.Manifest, readManifest(e.root()))
		groups, err := listGroups(e.root())
		if err != nil {
			s.Notes = append(s.Notes, "its disk "+e.Path+" is unreadable: "+err.Error())
		}
		for _, g := range groups {
			c, err := d.surveyReplica(e, g)
			if errors.Is(err, shards.ErrUndecodable) { // another binary can use the replica, so it is no loss
				return s, errs.Wrap(errs.NotSupported, err, "examine %s", groupPath(e.root(), g))
			} else if err != nil {
				s.Notes = append(s.Notes, groupPath(e.root(), g)+" is unusable: "+err.Error())
			} else if c.Last > s.Copies[g].Last {
				s.Copies[g] = c
				t.Replicas[g] = e.Number
			}
		}
	}
	if s.Manifest != nil {
		for _, former := range s.Manifest.Disks {
			present := func(e DiskEntry) bool { return e.Root == former.Root && exists(e.root()) }
			if !former.Abandoned && !slices.ContainsFunc(t.Disks, present) {
				s.Notes = append(s.Notes, "its disk "+former.Path+" is missing")
			}
		}
	}
	return s, t.save(d.Path, nil)
}

// surveyReplica returns the zero Copy for a replica that is empty, or knows that its log is incomplete.
func (d *Dir) surveyReplica(e DiskEntry, g ids.Group) (c Copy, err error) {
	i := &Inspection{id: d.Identity, dir: Dir{Path: groupPath(e.root(), g), Group: g}}
	if err := resumeInstall(i.dir.Path); err != nil {
		return c, err
	}
	if found, err := i.dir.hasSegments(); !found || i.dir.HasLostLog() {
		return c, err
	}
	if _, _, err := i.dir.loadView(); errors.As(err, new(*viewLostError)) { // see retireCopy
		if err := createViewFile(i.dir.Path); err != nil {
			return c, err
		}
	}
	if err := i.openLog(false); err != nil {
		return c, err
	}
	defer func() { err = cmp.Or(err, i.vlog.Close()) }()
	state, err := i.dir.replicaFile().read()
	if err != nil && !errors.Is(err, errs.Corrupt) {
		return c, err
	}
	c = Copy{Disk: e.Number, Rewinding: state.Rewind != 0, StateDamaged: err != nil}
	c.Last, c.Time = i.vlog.Last()
	read := func(x *index.Index) { c.Holdings = group.HoldingsOf(x, g, d.Shards) }
	err = i.withIndex(read)
	if errors.Is(err, errs.Corrupt) && RemoveIndex(i.dir.Path, AnyCheckpoint) == nil {
		err = i.withIndex(read)
	}
	return c, err
}

// FinishReassembly makes the data directory an ordinary one. No replica must have run yet. planned has the groups
// whose replica on this node the new cluster counts on. Those replicas keep only their logs, because their views
// and epochs belong to the former registry. All other copies leave the node: see keepUnused.
func (s *Disks) FinishReassembly(planned []ids.Group) error {
	t := s.table.Load()
	for _, e := range t.Disks[1:] {
		if !s.works(e.Number) && len(t.groupsOn(e.Number)) == 0 {
			if err := s.setUnsorted(e.Number, true); err != nil {
				return err
			}
			s.watch(e) // the former watcher may be putting the disk into use, and has not seen the mark
			continue
		}
		used := slices.DeleteFunc(t.groupsOn(e.Number), func(g ids.Group) bool { return !slices.Contains(planned, g) })
		if err := s.disk(e.Number).do(func(string) error { return s.prepareReplicas(e, used) }); err != nil {
			return errs.Wrap(errs.KindOf(err), err, "prepare the replicas on %s", e.Path)
		}
	}
	err := s.update(func(t *diskTable) error {
		maps.DeleteFunc(t.Replicas, func(g ids.Group, _ ids.Disk) bool { return !slices.Contains(planned, g) })
		return nil
	})
	if err != nil {
		return err
	}
	return s.dir.clearReassembly()
}

// sortCopies does what FinishReassembly had to leave out on a disk that did not work. It precedes the use of the
// disk. Otherwise the copies of the former cluster, which may be the latest, would count as leftovers.
func (s *Disks) sortCopies(number ids.Disk) error {
	t := s.table.Load()
	e := t.entry(number)
	if e == nil || !e.Unsorted {
		return nil
	}
	// The table has groups on the disk only if the node has restarted, and has repeated its survey.
	if err := s.prepareReplicas(*e, t.groupsOn(number)); err != nil {
		return err
	}
	return s.setUnsorted(number, false)
}

func (s *Disks) setUnsorted(number ids.Disk, unsorted bool) error {
	return s.update(func(t *diskTable) error {
		if e := t.entry(number); e != nil {
			e.Unsorted = unsorted
		}
		return nil
	})
}

// prepareReplicas does the work of FinishReassembly on one disk, whose copies of the groups in used will run.
func (s *Disks) prepareReplicas(e DiskEntry, used []ids.Group) error {
	groups, err := listGroups(e.root())
	for _, g := range groups {
		if slices.Contains(used, g) {
			// The plan has allowed for a forgotten rewind; see Copy.StateDamaged.
			path := groupPath(e.root(), g)
			err = errors.Join(err, retireCopy(path), dirAt(path).replicaFile().removeIfDamaged())
		} else {
			err = errors.Join(err, s.keepUnused(e, g))
		}
	}
	return err
}

// keepUnused moves a copy of a group out of the root of its disk, to where the node never deletes anything.
//
// The survey may have failed to open the copy, or have skipped it because its log is incomplete. It can still be the
// last or the latest copy of some files. In the root, it would be deleted as a replica that no group needs.
func (s *Disks) keepUnused(e DiskEntry, g ids.Group) error {
	from := groupPath(e.root(), g)
	to := filepath.Join(e.Path, fmt.Sprintf("kept-group-%d-%s", g, strings.ToLower(rand.Text()[:8])))
	if err := os.Rename(from, to); err != nil {
		return errs.Wrap(errs.IO, err, "keep the unused replica of group %d", g)
	}
	s.noteCopy(e.Number, g, false)
	s.log.Warn("the recovery from disks does not use a replica; keep it until dfs lost lists nothing and you have "+
		"checked the files", "group", g, "dir", to)
	return errors.Join(smallfile.SyncDir(e.Path), smallfile.SyncDir(filepath.Dir(from)))
}
