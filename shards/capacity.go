package shards

import (
	"encoding/binary"
	"math"
	"slices"
	"sync/atomic"

	"dfs/internal/codec"
	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/versionlog"
)

// Disk describes the disk of one node, in bytes.
type Disk struct {
	Total int64
	Room  int64 // for new data; negative by as much as the node's reserve is drawn on
}

// unlimited is the disk of a node without Config.Disk.
var unlimited = Disk{Total: 1 << 60, Room: 1 << 60}

// Full reports whether the disk has no room for new data.
func (d Disk) Full() bool { return d.Room <= 0 }

// Low reports whether space is short enough to reclaim it at the cost of more I/O.
func (d Disk) Low() bool { return d.Room < d.Total/10 }

// How far, in bytes, each kind of work may draw on the reserve. New data and backfill stop at zero.
// Deletions go on for as long as the log takes them.
const (
	optionalOverdraft = 16 << 20 // renames, attribute changes, access times, locks
	catchUpOverdraft  = 32 << 20 // data that a returning node has missed
	rejoinOverdraft   = 60 << 20 // missed operations without their data: they may be deletions

	// optionalGrace is how much is logged on a full disk before optionalOverdraft applies, so that
	// optional operations do not stop at once when another program fills the disk.
	optionalGrace = 8 << 20
)

// Capacity describes the space of the cluster, in bytes of file contents.
type Capacity struct {
	// Total and Free assume that data spreads evenly over the shards, as many files do. Both are
	// limited by the member that fills up first, because one full disk stops all writes.
	Total, Free int64
	// FileFree is what a single file can grow by, whichever nodes keep it.
	FileFree int64
}

// diskReport is the body of a ping.
type diskReport struct {
	Disk
	exhausted bool   // optional operations must be refused
	stranded  bool   // see Node.Stranded
	durable   moment // persisted by all members, as far as the sender knows
}

func (r diskReport) encode() []byte {
	b := codec.AppendUvarints([]byte{forPing}, uint64(r.Total), uint64(r.durable.ver), uint64(r.durable.at))
	return codec.AppendBool(codec.AppendBool(binary.AppendVarint(b, r.Room), r.exhausted), r.stranded)
}

func decodeDiskReport(b []byte) (r diskReport, err error) {
	d := codec.NewDecoder(b)
	r.Total = int64(d.Uvarint())
	r.durable = moment{ids.Version(d.Uvarint()), hlc.Timestamp(d.Uvarint())}
	r.Room, r.exhausted, r.stranded = d.Varint(), d.Bool(), d.Bool()
	if !d.Done() || r.Total < 0 {
		return diskReport{}, errs.New(errs.Corrupt, "disk report of %d bytes cannot be read", len(b))
	}
	return r, nil
}

// disks tracks the disks of all nodes.
type disks struct {
	// Owned by Step.
	reports   map[ids.NodeID]diskReport // the latest, this node's included
	fullSince versionlog.LSN            // the end of the log when the local disk became full

	members atomic.Pointer[memberDisks]
}

// memberDisks sums up the reports of the members of the view.
type memberDisks struct {
	Capacity
	exhausted bool  // on any member
	window    int64 // bytes that each member may have in flight without overfilling a disk
	stranded  []ids.NodeID
}

// sumDisks combines the reports of the members. h says which of the shards each of them keeps.
func sumDisks(members []ids.NodeID, reports map[ids.NodeID]diskReport, h *homes, shards int) *memberDisks {
	sum := &memberDisks{Capacity: Capacity{Total: unlimited.Total, Free: unlimited.Room, FileFree: unlimited.Room}}
	for _, node := range members {
		r, ok := reports[node]
		if !ok {
			continue
		}
		kept := 0
		for s := range shards {
			if h.keeps(node, ids.Subgroup(s+1)) {
				kept++
			}
		}
		// A node that keeps no data still logs a checksum of 4 bytes for each block of 4 KiB.
		share := max(float64(kept)/float64(shards), 1.0/1024)
		scaled := func(bytes int64) int64 { return int64(min(float64(max(bytes, 0))/share, math.MaxInt64/2)) }
		sum.Total, sum.Free = min(sum.Total, scaled(r.Total)), min(sum.Free, scaled(r.Room))
		if kept > 0 {
			sum.FileFree = min(sum.FileFree, max(r.Room, 0))
		}
		sum.exhausted = sum.exhausted || r.exhausted
	}
	sum.FileFree = min(sum.FileFree, sum.Free)
	sum.window = sum.FileFree / int64(2*len(members)) // half, because reports lag
	return sum
}

// Capacity returns the space of the cluster according to the members of the last view. It does not
// wait, and lags by a heartbeat at most.
func (n *Node) Capacity() Capacity { return n.disks.members.Load().Capacity }

// noteDisk records a report.
func (n *Node) noteDisk(node ids.NodeID, r diskReport) {
	n.disks.reports[node] = r
	n.sumMemberDisks()
}

func (n *Node) sumMemberDisks() {
	members, h := []ids.NodeID{n.cfg.Self.Node}, &homes{everywhere: true}
	if v := n.view; v != nil {
		members, h = nil, &v.homes
		for _, m := range v.Members {
			members = append(members, m.Node)
		}
	}
	sum := sumDisks(members, n.disks.reports, h, n.cfg.Shards)
	for node, r := range n.disks.reports { // in any order: the result is a set
		if slices.Contains(members, node) {
			n.disks.unstrand(node)
		} else if r.stranded {
			sum.stranded = append(sum.stranded, node)
		}
	}
	n.disks.members.Store(sum)
}

// Stranded reports whether a node is known to have a full disk and no open files, and to be outside
// the view. Removed files must not be kept for such a node: it may need their space to get back in.
func (n *Node) Stranded(node ids.NodeID) bool {
	return slices.Contains(n.disks.members.Load().stranded, node)
}

// unstrand is called when a node may have entered a view since its last report.
func (d *disks) unstrand(node ids.NodeID) {
	if r := d.reports[node]; r.stranded {
		r.stranded = false
		d.reports[node] = r
	}
}

// onPing takes note of a peer's disk.
func (n *Node) onPing(from ids.NodeID, b []byte) error {
	if len(b) == 0 {
		return nil
	}
	r, err := decodeDiskReport(b)
	if err == nil {
		n.noteDisk(from, r)
	}
	return err
}

// pingMessage returns a ping with this node's latest report.
func (n *Node) pingMessage() []byte {
	r, o := n.disks.reports[n.cfg.Self.Node], n.orders[0]
	r.durable = moment{ids.Version(o.durable.Load()), hlc.Timestamp(o.safe.Load())}
	r.stranded = n.cfg.NoOpenFiles && n.view == nil && r.Full()
	return r.encode()
}

// watchDisk tells the peers about the local disk: at once if it became full or its room changed by
// a sixteenth, and of smaller changes when due is set.
func (n *Node) watchDisk(due bool) {
	r, last := diskReport{Disk: n.cfg.Disk()}, n.disks.reports[n.cfg.Self.Node]
	if r.Full() != n.full {
		n.full, n.disks.fullSince = r.Full(), n.cfg.Log.End()
		n.log.Warn("room for new data", "left", !n.full)
	}
	if v := n.view; v != nil && v.open {
		n.setLow(v)
	}
	r.exhausted = r.Room < -optionalOverdraft && n.cfg.Log.End()-n.disks.fullSince > optionalGrace
	step := int64(64 << 10)
	if !due {
		step = max(step, last.Room/16)
	}
	if max(r.Room-last.Room, last.Room-r.Room) < step && r.Full() == last.Full() && r.exhausted == last.exhausted {
		return
	}
	n.noteDisk(n.cfg.Self.Node, r)
	for _, p := range n.core.Connected() {
		if p != n.cfg.Self.Node {
			n.fab.Send(p, n.pingMessage())
		}
	}
}

// HasRoom reports whether the disks of all members have room for new data.
func (n *Node) HasRoom() bool { return !n.low.Load() && !n.cfg.Disk().Full() }

// refuse fails with errs.NoSpace if a member's disk has no room for an operation.
func (n *Node) refuse(sub ids.Subgroup, op []byte, data [][]byte) error {
	grows := dataSize(data) > 0 || n.cfg.Machine.Grows(sub, op)
	if grows && !n.HasRoom() || n.disks.members.Load().exhausted && n.cfg.Machine.Optional(sub, op) {
		return errs.New(errs.NoSpace, "the disk of a node is nearly full: dfs status says which")
	}
	return nil
}

// overfillsLocked reports whether new data must wait for the data in flight, which may already
// fill a disk. The window stays above what members log without acknowledging it.
func (n *Node) overfillsLocked(o *order) bool {
	return int64(o.outbox.Used()) > max(n.disks.members.Load().window, int64(2*n.cfg.RingBytes/quiet))
}

// admitCopies fails with errs.NoSpace if the disk has no room for data that this node lacks. Data
// that a view change waits for is always admitted.
func (n *Node) admitCopies() error {
	floor := int64(0)
	if f := n.fetching; f != nil && !f.ahead {
		return nil
	} else if f != nil {
		floor = -catchUpOverdraft
	}
	if n.cfg.Disk().Room <= floor {
		return errs.New(errs.NoSpace, "the disk has no room for the data that this node lacks")
	}
	return nil
}
