package rebalance

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/rpc"
	"dfs/shards/placement"
	"dfs/shards/registry"
	"dfs/views"
)

// DiskGrace is how long a disk may be out of order before other disks take its replicas, unless
// Settings.RebuildAfter is shorter. It covers a disk that is mounted a little after its node has started. A
// node that returns has only missed some changes, but a disk seldom returns by itself.
const DiskGrace = 30 * time.Second

// A DiskRecord is what a node publishes about one of its disks.
type DiskRecord struct {
	Number   ids.Disk    `json:"number,omitempty"`
	Path     string      `json:"path,omitempty"`
	Capacity int64       `json:"capacity"`         // bytes that dfs uses or can use
	Groups   []ids.Group `json:"groups,omitempty"` // of which it has the node's replica
	// Replaced are the groups of which it has an older replica, until the one that replaces that has caught up.
	Replaced []ids.Group `json:"replaced,omitempty"`

	Fault  string        `json:"fault,omitempty"`  // "" if it works; see control.Disk.State
	Reason string        `json:"reason,omitempty"` // for Fault
	Since  hlc.Timestamp `json:"since,omitempty"`  // when it stopped working

	Overfull  bool `json:"overfull,omitempty"` // see placement.Disk
	Removing  bool `json:"removing,omitempty"`
	Abandoned bool `json:"abandoned,omitempty"` // see placement.Disk

	// Unmeasured says that Capacity lacks some of the node's data, such as a replica that is stopped or moving.
	Unmeasured bool `json:"-"`
}

// keep takes over those values from the published record of the disk that are still good.
func (d *DiskRecord) keep(old DiskRecord) {
	if d.Fault != "" || d.Unmeasured || !differs(old.Capacity, d.Capacity, 16<<20) {
		d.Capacity = old.Capacity
	}
	if d.Fault != "" && old.Fault != "" { // also across a restart
		d.Since = old.Since
	}
}

func (d DiskRecord) equal(o DiskRecord) bool {
	return bytes.Equal(rpc.Marshal(d), rpc.Marshal(o))
}

// Abandoned reports whether the operator has given up a node's replica of a group, with its disk.
func Abandoned(s registry.Snapshot, node ids.NodeID, g ids.Group) bool {
	r, _ := registry.Get[NodeRecord](s, NodeKey(node))
	return r.diskOf(g).Abandoned
}

// diskOf returns the disk with the node's replica of a group, or the zero value.
func (r NodeRecord) diskOf(g ids.Group) DiskRecord {
	if i := slices.IndexFunc(r.Disks, func(d DiskRecord) bool { return slices.Contains(d.Groups, g) }); i >= 0 {
		return r.Disks[i]
	}
	return DiskRecord{}
}

// node returns what the planner knows about a configured node.
func (s *State) node(p views.Peer) placement.Node {
	since, down := s.downSince[p.Node]
	r := s.Nodes[p.Node]
	n := placement.Node{ID: p.Node, Zone: r.Zone, Machine: r.Machine, Condition: placement.Condition{
		Down: down, Lost: down && s.Monotonic-since >= s.RebuildAfter, Leaving: p.Leaving, // RB2
	}}
	n.Host, _, _ = net.SplitHostPort(p.Addr) // a standalone node has no address
	for _, d := range r.Disks {
		broken := d.Fault != ""
		n.Disks = append(n.Disks, placement.Disk{
			Number: d.Number, Capacity: d.Capacity, Groups: d.Groups, Abandoned: d.Abandoned, Overfull: d.Overfull,
			Free:      s.free(p.Node, d),
			Condition: placement.Condition{Down: broken, Lost: broken && s.Now >= s.rebuildAt(d), Leaving: d.Removing},
		})
	}
	if n.Disks == nil { // it has not published its record yet
		free := s.Disks[placement.DiskID{Node: p.Node}].Available
		n.Disks = []placement.Disk{{Capacity: free, Free: free}}
	}
	return n
}

// free returns the space for new data on a disk, or 0 if the disk or its node is down.
//
// If the node's heartbeats have not brought that number, free estimates it from the record. The planner
// would otherwise take the disk for full, and move its replicas away.
func (s *State) free(node ids.NodeID, d DiskRecord) int64 {
	space, reported := s.Disks[placement.DiskID{Node: node, Number: d.Number}]
	if reported || d.Fault != "" || !s.running(node) {
		return space.Available
	}
	free := d.Capacity
	for _, g := range d.Groups {
		var stored int64
		for _, r := range s.Nodes {
			stored = max(stored, r.Stored[g])
		}
		free -= stored
	}
	return max(free, 0)
}

// rebuildAt returns when other disks take the replicas of one that does not work. If the disk has failed while
// the clocks were far ahead, nobody knows how long ago that was, and the rebuild is due.
func (s *State) rebuildAt(d DiskRecord) hlc.Timestamp {
	grace := hlc.Timestamp(min(s.RebuildAfter, DiskGrace))
	if d.Since > s.Now+grace {
		return s.Now
	}
	return d.Since + grace
}

// measured reports whether the heartbeats of a node have brought the space on all those of its disks that work.
func (s *State) measured(node ids.NodeID, disks []DiskRecord) bool {
	return !slices.ContainsFunc(disks, func(d DiskRecord) bool {
		_, ok := s.Disks[placement.DiskID{Node: node, Number: d.Number}]
		return !ok && d.Fault == ""
	})
}

// runs returns a function that reports whether a node and the disk with its replica of a group both work.
func (s *State) runs(g ids.Group) func(ids.NodeID) bool {
	return func(n ids.NodeID) bool { return s.running(n) && s.Nodes[n].diskOf(g).Fault == "" }
}

// disks describes the disks of a node for the status. Unless current is set, only their names are known.
func (s *State) disks(node ids.NodeID, record NodeRecord, current bool) (all []control.Disk) {
	for _, r := range record.Disks {
		space, reported := s.Disks[placement.DiskID{Node: node, Number: r.Number}]
		d := control.Disk{Number: r.Number, Path: r.Path, Groups: r.Groups, Removing: r.Removing, State: control.DiskOK}
		switch {
		case !current:
			d.State = control.DiskUnknown
		case r.Fault != "":
			d.State = r.Fault
			d.Reason = r.Reason
			d.Since = r.Since.Time()
			d.RebuildAt = s.rebuildAt(r).Time()
		case r.Number == 0 && r.Removing && len(r.Groups) == 0:
			d.State = control.DiskSystem
			d.Removing = false
		case reported && space.Full():
			d.State = control.DiskFull
		}
		if r.Fault == "" && current {
			d.Total = space.Total
			d.Free = max(space.Available, 0)
		}
		all = append(all, d)
	}
	return all
}

// CheckDiskRemoval returns sentences on the groups that lose changes if this node gives up a disk. Unless force
// is set, it fails with errs.NotPermitted if there are any, and with errs.NoSpace if the data will not fit.
// broken says that the disk does not work, so that its replicas cannot be moved.
func (s *State) CheckDiskRemoval(number ids.Disk, broken, force bool) (losses []string, _ error) {
	disks := s.Nodes[s.Self].Disks
	i := slices.IndexFunc(disks, func(d DiskRecord) bool { return d.Number == number })
	if i < 0 { // it has just been added
		return nil, nil
	}
	for _, g := range disks[i].Groups {
		if broken && len(s.Layout.Owned(g)) > 0 && len(s.staying(g, s.Groups[g].Members, s.Self)) == 0 {
			losses = append(losses, s.lossOf(s.Self, g)...)
		}
	}
	for _, g := range disks[i].Replaced {
		if !slices.ContainsFunc(s.Groups[g].Members, s.runs(g)) {
			losses = append(losses, s.subject(g)+" has no current replica that runs, and would lose its older one here")
		}
	}
	switch {
	case force:
		return losses, nil
	case len(losses) > 0:
		return nil, hint.Add(errs.New(errs.NotPermitted, "without that disk, %s", strings.Join(losses, "; ")),
			"bring the disk back   (or accept that: --force)")
	case broken || disks[i].Removing: // the cluster does without its space already
		return nil, nil
	}
	without := s.Cluster().WithoutDisk(placement.DiskID{Node: s.Self, Number: number})
	return nil, checkFit(without, s.Layout, fmt.Sprint("without ", disks[i].Path))
}

// CheckDiskRemoval is State.CheckDiskRemoval for the present state. It needs a quorum.
func (c *Controller) CheckDiskRemoval(ctx context.Context, number ids.Disk, broken, force bool) ([]string, error) {
	s, ok := c.current()
	for ; ok && !s.measured(s.Self, c.cfg.Disks()); s, ok = c.current() { // a disk that has just been added must count
		if err := c.cfg.Scheduler.Sleep(ctx, tickPeriod/5); err != nil {
			return nil, err
		}
	}
	if !ok {
		return nil, hint.Add(errs.New(errs.Unavailable, "the node is not in a view"), "see why: dfs status")
	}
	if err := c.publish(ctx); err != nil {
		return nil, err
	}
	if _, err := c.cfg.Registry.Refresh(ctx); err != nil {
		return nil, err
	}
	s, _ = c.current()
	return s.CheckDiskRemoval(number, broken, force)
}

// HasFurtherDisks reports whether a node has other disks than its data directory.
func (c *Controller) HasFurtherDisks(node ids.NodeID) bool {
	s, _ := c.current()
	return len(s.Nodes[node].Disks) > 1
}
