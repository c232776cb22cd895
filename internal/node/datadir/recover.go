package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/clock"
	"dfs/shards/arbiter"
	"dfs/shards/placement"
	"dfs/views"
)

// Recovered is the result of Recover.
type Recovered struct {
	Node      ids.NodeID
	Lost      []ids.NodeID
	Remaining []ids.NodeID // the new configuration
	Stale     []ids.Group  // groups that have lost all up-to-date replicas, and with them recent changes
	Gone      []ids.Group  // groups that have lost all replicas of which this node's registry knows
	Holders   []ids.NodeID // the nodes that had the replicas of Gone
	Quorum    bool         // the configuration is unchanged until the node has started, and removes Lost
	// Replicas are this node's replicas of the groups that have lost some. A node that was down does not
	// know whether they are up to date.
	Replicas []RecoveredReplica
	// Unreadable are the groups whose replica on this node cannot be opened, for example for lack of its disk. They
	// may continue from an older copy on another node.
	Unreadable []ids.Group
	// Strangers have joined after this node dropped out of the root group. The recovery takes them for lost.
	Strangers []ids.NodeID
	// DeadDisks are the paths of this node's disks that cannot be read, and have the last replica of some files.
	// Once started, the node waits until the operator mounts those disks or gives them up.
	DeadDisks []string
}

// A RecoveredReplica may continue its group if no other current replica remains.
type RecoveredReplica struct {
	Group     ids.Group
	Namespace bool          // the group holds the namespace
	Upto      hlc.Timestamp // time of the last operation in its log
	Others    []ids.NodeID  // the remaining nodes that had a replica when this node last heard of the group
}

// Recover removes permanently lost nodes from the cluster of a stopped node. A replica that is out of
// date then takes over if only those nodes were up to date (package arbiter).
//
// If the remaining nodes are a quorum, Recover leaves the removal to them: see Dir.Forced. Otherwise
// it changes the node's view state by force. It fails with errs.Invalid if
// there is nothing to do, or if the cluster would continue without any replica of the namespace. It fails with
// errs.Corrupt if this node has the last replica of a shard, and has lost its log, other than with Recovered.DeadDisks.
//
// Recover first passes its result to approve, and changes nothing unless that returns true. If it is
// interrupted after that, it must be repeated with at least the same lost nodes.
func Recover(data string, lost []ids.NodeID, approve func(Recovered) (bool, error)) (r Recovered, err error) {
	i, err := Inspect(data, false)
	if err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, i.Close()) }()
	d := &Dir{Path: data}
	if d.HasLostLog() { // the log may be incomplete
		return r, i.dir.LogLostError(i.id.Node)
	}
	file, state, err := d.OpenView()
	if err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	v := state.View
	node, err := d.nodeFile().read()
	if err != nil {
		return r, err
	}
	begun := node.Recovering
	if len(without(begun, lost)) > 0 {
		return r, d.checkNotRecovering()
	}
	further := without(lost, slices.Concat(begun, node.GivenUp)) // the view may lack those already
	if err := i.id.checkRecoverable(v, further); err != nil {
		return r, err
	}
	var layout placement.Layout
	var records map[ids.Group]arbiter.Record
	if err := i.withIndex(func(x *index.Index) { layout, records = readLayout(x) }); err != nil {
		return r, err
	}
	r = Recovered{Node: i.id.Node, Lost: lost}
	r.Remaining = without(v.NodeIDs(), lost)
	r.Quorum = len(r.Remaining) >= v.Quorum() && len(begun) == 0 && !node.mustAmend() // V10
	i.examineReplicas(&r, slices.Concat(v.NodeIDs(), node.GivenUp), layout, records)
	r.Stale, r.Gone, err = i.id.CheckData(v, lost, layout, records)
	if r.Quorum && (err != nil || len(r.Gone) > 0 || len(r.Stale)+len(r.Replicas) == 0) {
		err := errs.New(errs.Invalid, "a quorum remains: %s", ids.Names(r.Remaining))
		return r, hint.Add(err, "start them, and then: dfs node remove ID")
	}
	if err != nil {
		return r, err
	}
	for _, g := range r.Gone {
		r.Holders = append(r.Holders, without(records[g].Holders(), r.Holders)...)
	}
	slices.Sort(r.Holders)
	if r.DeadDisks, err = i.checkLastReplicas(r, layout, records); err != nil {
		return r, err
	}
	if ok, err := approve(r); !ok {
		return r, err
	}
	if r.Quorum {
		return r, d.nodeFile().update(func(s *nodeState) { s.Forced = lost })
	}
	// The lost nodes have made no change after now. An earlier recovery may not have reached the namespace.
	missed := cmp.Or(node.Missed, new(clock.Period))
	wall := clock.New(clock.Machine(time.Now), node.Clock)
	missed.Until = wall.Now()
	if wall.Poll().Implausible {
		missed.Until = 0
	}
	err = d.nodeFile().update(func(s *nodeState) {
		s.Recovering = lost
		s.Missed = missed
		s.Amended = false
		s.GivenUp = slices.Concat(s.GivenUp, without(lost, s.GivenUp))
	})
	if err != nil {
		return r, err
	}
	last, _ := i.vlog.Last()
	state = RecoveredView(state, lost, last)
	if err := file.Save(state); err != nil {
		return r, err
	}
	if err := d.abandonRotation(); err != nil {
		return r, err
	}
	// Until now, the landmarks had to keep the node from following the others into an older state.
	if err := d.forgetLandmarks(); err != nil {
		return r, err
	}
	return r, d.nodeFile().update(func(s *nodeState) { s.Recovering = nil })
}

// abandonRotation applies KeyState.Recovered to the stored state.
func (d *Dir) abandonRotation() error {
	state, err := d.LoadKeyState()
	if err != nil || state.Ring.Generation() == 1 {
		return err
	}
	creds, err := LoadCredentials(d.Path, time.Now)
	if err != nil {
		return err
	}
	return d.SaveKeyState(state.Recovered(creds.Name.Node, creds.Authority().Generation()))
}

// checkNotRecovering fails with errs.Invalid if Recover has been interrupted.
func (d *Dir) checkNotRecovering() error {
	state, err := d.nodeFile().read()
	lost := state.Recovering
	if len(lost) == 0 {
		return err
	}
	command := "dfs node recover --data " + hint.Quote(d.Path)
	for _, n := range lost {
		command += fmt.Sprintf(" --lost %d", n)
	}
	err = errs.New(errs.Invalid, "the recovery from the loss of %s was interrupted", ids.Names(lost))
	return hint.Add(err, "this node's data is intact; finish the recovery: %s", command)
}

// without returns a copy of nodes that lacks those in gone.
func without(nodes, gone []ids.NodeID) []ids.NodeID {
	return slices.DeleteFunc(slices.Clone(nodes), func(n ids.NodeID) bool { return slices.Contains(gone, n) })
}

// RecoveredView returns the view state with which a survivor continues without the lost nodes. last is the last
// version in its log of the root group.
//
// The log may be ahead of the view state, because a node that returns first catches up with the open view, and is
// admitted only then. If the majority is lost in between, the next view must still get a higher number than
// those records have. Otherwise versions would repeat, or go backwards.
func RecoveredView(state views.PersistentState, lost []ids.NodeID, last ids.Version) views.PersistentState {
	state = state.Without(lost)
	state.View.ID = max(state.View.ID, last.View())
	return state
}

// Forced returns the nodes that Recover has declared lost, and that the node must remove from its
// cluster as soon as it has a quorum.
func (d *Dir) Forced() (lost []ids.NodeID, err error) {
	state, err := d.nodeFile().read()
	return state.Forced, err
}

// ClearForced durably makes Forced return no nodes.
func (d *Dir) ClearForced() error {
	return d.nodeFile().update(func(s *nodeState) { s.Forced = nil })
}

// Recovered reports whether Recover has changed the view state by force, and in which period the cluster
// may have gone on without this node. Recover sets only missed.Until. An unknown bound is 0.
func (d *Dir) Recovered() (missed clock.Period, ok bool) {
	state, _ := d.nodeFile().read() // cannot fail, because Open has left the state in memory
	if state.Missed == nil {
		return clock.Period{}, false
	}
	return *state.Missed, true
}

// MustAmend reports whether Recover has changed the view state by force, and the survivors have not all amended the
// registry yet (AR10).
func (d *Dir) MustAmend() bool {
	state, _ := d.nodeFile().read() // cannot fail, because Open has left the state in memory
	return state.mustAmend()
}

func (s nodeState) mustAmend() bool { return s.Missed != nil && !s.Amended }

// SetAmended durably makes MustAmend report false.
func (d *Dir) SetAmended() error {
	return d.nodeFile().update(func(s *nodeState) { s.Amended = true })
}

// Evidence returns what the replicas of a node know of their groups, and the groups whose replica cannot be opened.
// The node must not have opened its disks yet. evidence is never nil.
func (d *Dir) Evidence() (evidence map[ids.Group]arbiter.Evidence, unreadable []ids.Group) {
	evidence = map[ids.Group]arbiter.Evidence{}
	t, err := readDiskTable(d.Path)
	if err != nil { // the node is about to fail for that
		return evidence, nil
	}
	for _, g := range t.groups() {
		e, _, err := examineReplica(d.Identity, t.path(g), g)
		if err != nil {
			unreadable = append(unreadable, g)
		} else {
			evidence[g] = e
		}
	}
	return evidence, unreadable
}

// examineReplica returns the evidence of a stopped replica, and the time of its last operation. A replica that has
// lost one of its files joins its group like a new one, so zero values describe what that file had.
func examineReplica(id Identity, path string, g ids.Group) (e arbiter.Evidence, upto hlc.Timestamp, _ error) {
	replica := &Inspection{id: id, dir: Dir{Path: path, Group: g}}
	if err := replica.openLog(false); err != nil {
		return e, 0, err
	}
	e.Last, upto = replica.vlog.Last()
	state, _, _ := replica.dir.loadView()
	e.View = state.View
	if !replica.dir.HasLostLog() {
		stored, _ := replica.dir.replicaFile().read()
		e.Epoch = stored.Epoch
	}
	return e, upto, replica.vlog.Close()
}

// SetRecovered durably sets the result of Recovered.
func (d *Dir) SetRecovered(missed clock.Period) error {
	return d.nodeFile().update(func(s *nodeState) { s.Missed = &missed })
}

// ClearRecovered durably makes Recovered report false.
func (d *Dir) ClearRecovered() error {
	return d.nodeFile().update(func(s *nodeState) {
		s.Missed = nil
		s.Amended = false
		s.GivenUp = nil
	})
}

// checkRecoverable fails if recovery without the lost nodes is impossible.
func (id Identity) checkRecoverable(v views.View, lost []ids.NodeID) error {
	for _, n := range lost {
		switch {
		case n == id.Node:
			return errs.New(errs.Invalid, "this is the data of node %d itself", n)
		case v.ID > 0 && !v.Configured(n):
			return errs.New(errs.Invalid, "there is no node %d in the cluster, only %s", n, ids.Names(v.NodeIDs()))
		}
	}
	if v.ID == 0 {
		return errs.New(errs.Invalid, "node %d has never been in a view: there is nothing to recover", id.Node)
	}
	return nil
}

// CheckData fails if all replicas of the namespace are lost. It returns the groups with files whose remaining
// replicas are out of date, and those of which none remains.
func (id Identity) CheckData(
	v views.View, lost []ids.NodeID, layout placement.Layout, records map[ids.Group]arbiter.Record,
) (stale, gone []ids.Group, err error) {
	remains := func(n ids.NodeID) bool { return v.Configured(n) && !slices.Contains(lost, n) }
	for sub := range ids.Subgroup(id.Shards + 1) {
		g := layout.OwnerOf(sub)
		replicas := records[g].Holders()
		switch hasCopy := slices.ContainsFunc(replicas, remains); {
		case slices.Contains(stale, g) || slices.Contains(gone, g):
		case !hasCopy && sub == ids.Namespace:
			err := errs.New(errs.Invalid, "all copies of the namespace are lost with %s", ids.Names(replicas))
			return nil, nil, hint.Add(err, "start one of these if it is not lost after all; "+
				"otherwise restore a backup into a new cluster: dfs backup restore --help")
		case !hasCopy:
			gone = append(gone, g)
		case !slices.ContainsFunc(records[g].Members, remains):
			stale = append(stale, g)
		}
	}
	return stale, gone, nil
}

// checkLastReplicas is checkLastReplica for all groups with files. It returns Recovered.DeadDisks instead of failing,
// unless the namespace is on such a disk, or a quorum remains and can give the disk up without a recovery.
func (i *Inspection) checkLastReplicas(
	r Recovered, layout placement.Layout, records map[ids.Group]arbiter.Record,
) (deadDisks []string, _ error) {
	for _, g := range slices.Compact(slices.Sorted(slices.Values(layout.Owner))) {
		err := i.checkLastReplica(r, g, records)
		if err == nil {
			continue
		}
		disk := i.disks.entry(i.disks.Replicas[g])
		if _, dead := os.ReadDir(disk.root()); dead == nil || g == layout.OwnerOf(ids.Namespace) || r.Quorum {
			return nil, err
		}
		deadDisks = append(deadDisks, disk.Path)
	}
	return slices.Compact(slices.Sorted(slices.Values(deadDisks))), nil
}

// checkLastReplica fails if a group would remain only on this node, and its replica there has no usable log.
func (i *Inspection) checkLastReplica(r Recovered, g ids.Group, records map[ids.Group]arbiter.Record) error {
	isOther := func(n ids.NodeID) bool { return n != r.Node && slices.Contains(r.Remaining, n) }
	if slices.Contains(r.Gone, g) || slices.ContainsFunc(records[g].Holders(), isOther) {
		return nil
	}
	replica := &Inspection{id: i.id, dir: Dir{Path: i.disks.path(g), Group: g}}
	if found, err := replica.dir.hasSegments(); !found {
		return cmp.Or(err, replica.dir.LogLostError(r.Node))
	}
	if err := replica.openLog(false); err != nil {
		return err
	}
	last, _ := replica.vlog.Last()
	state, _, _ := replica.dir.loadView()
	rebuilding := state.View.ID == 0 && exists(replica.dir.Path, asideName) // in a new epoch, it has no marker
	if err := replica.vlog.Close(); err != nil || last == 0 || rebuilding || replica.dir.HasLostLog() {
		return cmp.Or(err, replica.dir.LogLostError(r.Node))
	}
	return nil
}

// examineReplicas sets r.Replicas, r.Unreadable and r.Strangers. known are the nodes of which the
// root group has told this node.
func (i *Inspection) examineReplicas(
	r *Recovered, known []ids.NodeID, layout placement.Layout, records map[ids.Group]arbiter.Record,
) {
	for _, g := range i.disks.groups() {
		e, upto, err := examineReplica(i.id, i.disks.path(g), g)
		if err != nil {
			r.Unreadable = append(r.Unreadable, g)
			continue
		}
		configured := e.View.NodeIDs()
		if e.View.ID > records[g].View {
			r.Strangers = append(r.Strangers, without(configured, slices.Concat(known, records[g].Holders()))...)
		}
		if slices.Contains(records[g].Former, i.id.Node) { // the takeover may have cleared its view state
			configured = append(configured, records[g].Nodes...)
		}
		if slices.ContainsFunc(r.Lost, func(n ids.NodeID) bool { return slices.Contains(configured, n) }) {
			others := slices.DeleteFunc(records[g].Holders(), func(n ids.NodeID) bool {
				return n == r.Node || !slices.Contains(r.Remaining, n)
			})
			r.Replicas = append(r.Replicas, RecoveredReplica{g, layout.OwnerOf(ids.Namespace) == g, upto, others})
		}
	}
	r.Strangers = slices.Compact(slices.Sorted(slices.Values(r.Strangers)))
}
