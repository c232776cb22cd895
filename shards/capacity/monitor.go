package capacity

import (
	"maps"
	"slices"
	"sync/atomic"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/internal/loop"
	"dfs/shards/internal/wire"
	"dfs/shards/statemachine"
	"dfs/versionlog"
)

type diskReports map[ids.NodeID]wire.DiskReport

// Config is what a Monitor needs from its engine.
type Config struct {
	Machine statemachine.Machine
	Disk    func() Disk // measures the local disk
	LogEnd  func() versionlog.LSN
	Durable func() wire.Position // the last operation that all members have persisted

	OtherDisks func() map[ids.Disk]Disk // optional; see shards.Config

	MinWindow   int  // bytes that a member may have in flight however little space is left
	NoOpenFiles bool // no file is open on this node before its first view
}

// A Monitor exchanges disk reports with the peers and uses them for admission control. Any goroutine
// may call Admit, Capacity, HasSpace, MayOverfill, Reports, OtherDisks and Stranded. The other methods
// belong to the event loop.
type Monitor struct {
	cfg  Config
	loop *loop.Loop

	members   []ids.NodeID   // of the last view; nil before the first
	reports   diskReports    // the latest of each node, including this one
	full      bool           // the local disk has no space for new data
	fullSince versionlog.LSN // end of the log when full last changed

	told map[ids.NodeID]bool // the peers that have been sent this node's latest report

	summary  atomic.Pointer[diskSummary]
	peerFull atomic.Bool // another member's disk is full
}

// NewMonitor returns a monitor that knows only the local disk.
func NewMonitor(l *loop.Loop, cfg Config) *Monitor {
	m := &Monitor{cfg: cfg, loop: l, reports: diskReports{}, told: map[ids.NodeID]bool{}}
	disk := cfg.Disk()
	m.OnReport(l.Self, wire.DiskReport{Total: disk.Total, Available: disk.Available})
	return m
}

// OnReport records a node's report.
func (m *Monitor) OnReport(node ids.NodeID, r wire.DiskReport) {
	m.reports[node] = r
	m.summarize()
}

// OnViewInstalled sets the members whose disks count.
func (m *Monitor) OnViewInstalled(members []ids.NodeID) {
	m.members = members
	m.summarize()
}

// SetPeerFull records whether the row of any other member says that its disk is full.
func (m *Monitor) SetPeerFull(full bool) { m.peerFull.Store(full) }

// Full reports whether the last Poll found no space for new data.
func (m *Monitor) Full() bool { return m.full }

// DurableAt returns the durable position in a node's latest report.
func (m *Monitor) DurableAt(node ids.NodeID) wire.Position { return m.reports[node].Durable }

// OnPeerDown stops counting p as stranded.
func (m *Monitor) OnPeerDown(p ids.NodeID) {
	m.clearStranded(p)
	m.summarize()
}

func (m *Monitor) summarize() {
	members := []ids.NodeID{m.loop.Self}
	if m.members != nil {
		members = m.members
	}
	sum := sumDisks(members, m.reports)
	for node, r := range m.reports { // in any order: the result is a set
		if slices.Contains(members, node) {
			m.clearStranded(node)
		} else if r.Stranded {
			sum.stranded = append(sum.stranded, node)
		}
	}
	m.summary.Store(sum)
}

// clearStranded is called when a node may have entered a view since its last report.
func (m *Monitor) clearStranded(node ids.NodeID) {
	if r := m.reports[node]; r.Stranded {
		r.Stranded = false
		m.reports[node] = r
	}
}

// Ping sends this node's latest report to a peer.
func (m *Monitor) Ping(to ids.NodeID) {
	r := m.reports[m.loop.Self]
	r.Durable = m.cfg.Durable()
	r.Stranded = m.cfg.NoOpenFiles && m.members == nil && r.Available <= 0
	m.loop.Send(to, wire.Ping{Disk: &r})
	m.told[to] = true
}

// Poll checks the local disk. It tells the peers at once if the disk became full or its free space
// changed by a sixteenth, and reports smaller changes on a tick.
//
// A tick also tells the peers that have missed a change. A peer counts as connected only from its first
// message on, so a change just after the link has come up reaches nobody. That is when a new node first
// measures its further disks, and a disk that is idle may not change again for hours.
func (m *Monitor) Poll(onTick bool) {
	if m.measure(onTick) {
		clear(m.told)
	} else if !onTick {
		return
	}
	for _, p := range m.loop.Peers() {
		if !m.told[p] {
			m.Ping(p)
		}
	}
}

// measure replaces this node's report if the change is worth telling, and reports whether it did.
func (m *Monitor) measure(onTick bool) (changed bool) {
	disk := m.cfg.Disk()
	last := m.reports[m.loop.Self]
	if disk.Full() != m.full {
		m.full = disk.Full()
		m.fullSince = m.cfg.LogEnd()
		m.loop.Logger.Warn("disk space for new data changed", "full", m.full)
	}
	exhausted := disk.Available < -optionalOverdraft && m.cfg.LogEnd()-m.fullSince > optionalGrace
	threshold := int64(minChange)
	others := last.Others
	if !onTick {
		threshold = max(threshold, last.Available/16)
	} else if m.cfg.OtherDisks != nil {
		others = m.measureOthers()
	}
	change := max(disk.Available-last.Available, last.Available-disk.Available)
	if change < threshold && m.full == (last.Available <= 0) && exhausted == last.Exhausted &&
		slices.EqualFunc(others, last.Others, isSimilar) {
		return false
	}
	m.OnReport(m.loop.Self, wire.DiskReport{
		Total: disk.Total, Available: disk.Available, Exhausted: exhausted, Others: others,
	})
	return true
}

// minChange is the least change of free space that is worth a report, in bytes.
const minChange = 64 << 10

func (m *Monitor) measureOthers() (others []wire.OtherDisk) {
	disks := m.cfg.OtherDisks()
	for _, number := range slices.Sorted(maps.Keys(disks)) {
		d := disks[number]
		others = append(others, wire.OtherDisk{Number: number, Total: d.Total, Available: d.Available})
	}
	return others
}

func isSimilar(a, b wire.OtherDisk) bool {
	return a.Number == b.Number && (a.Available > 0) == (b.Available > 0) &&
		max(a.Available-b.Available, b.Available-a.Available) < minChange
}

// HasSpace reports whether all members have space for new data.
func (m *Monitor) HasSpace() bool { return !m.peerFull.Load() && !m.cfg.Disk().Full() }

// Admit fails with errs.NoSpace if some member's disk is too full for an operation.
func (m *Monitor) Admit(sub ids.Subgroup, op, data []byte) error {
	grows := len(data) > 0 || m.cfg.Machine.Grows(sub, op)
	if grows && !m.HasSpace() || m.summary.Load().exhausted && m.cfg.Machine.Optional(sub, op) {
		return errs.New(errs.NoSpace, "the disk of a node is nearly full: dfs status says which")
	}
	return nil
}

// MayOverfill reports whether the bytes in flight may already fill a disk, so that more data must
// wait.
func (m *Monitor) MayOverfill(inFlight int) bool {
	return int64(inFlight) > max(m.summary.Load().window, int64(m.cfg.MinWindow))
}

// Capacity returns the space of the group according to the members of the last view. It does not
// block, and lags by at most a heartbeat.
func (m *Monitor) Capacity() Space { return m.summary.Load().Space }

// Reports returns the latest disk report of each member of the last view that has sent one. It does
// not block. The caller must not modify the result.
func (m *Monitor) Reports() map[ids.NodeID]Disk { return m.summary.Load().disks }

// OtherDisks is like Reports for the further disks of a member; see Config.OtherDisks.
func (m *Monitor) OtherDisks(node ids.NodeID) map[ids.Disk]Disk {
	disks := map[ids.Disk]Disk{}
	for _, d := range m.summary.Load().others[node] {
		disks[d.Number] = Disk{Total: d.Total, Available: d.Available}
	}
	return disks
}

// Stranded reports whether a node is known to have a full disk and no open files, and to be outside
// the view. Removed files must not be kept for such a node: it may need their space to rejoin.
func (m *Monitor) Stranded(node ids.NodeID) bool {
	return slices.Contains(m.summary.Load().stranded, node)
}

// diskSummary combines the disk reports of a view's members.
type diskSummary struct {
	Space
	exhausted bool  // some member requires optional operations to be refused
	window    int64 // bytes that each member may have in flight without overfilling a disk
	stranded  []ids.NodeID
	disks     map[ids.NodeID]Disk
	others    map[ids.NodeID][]wire.OtherDisk
}

func sumDisks(members []ids.NodeID, reports diskReports) *diskSummary {
	sum := &diskSummary{
		Space: Space{Total: Unlimited.Total, Free: Unlimited.Available},
		disks: make(map[ids.NodeID]Disk, len(members)), others: map[ids.NodeID][]wire.OtherDisk{},
	}
	for _, node := range members {
		r, ok := reports[node]
		if !ok {
			continue
		}
		sum.disks[node] = Disk{Total: r.Total, Available: r.Available}
		sum.others[node] = r.Others
		sum.Total = min(sum.Total, max(r.Total, 0))
		sum.Free = min(sum.Free, max(r.Available, 0))
		sum.exhausted = sum.exhausted || r.Exhausted
	}
	sum.FileFree = sum.Free
	sum.window = sum.FileFree / int64(2*len(members)) // half, because reports lag
	return sum
}
