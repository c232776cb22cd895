package shards

import (
	"slices"
	"sync/atomic"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/internal/wire"
	"dfs/versionlog"
)

type diskReports map[ids.NodeID]wire.DiskReport

// diskMonitor exchanges disk reports with the peers and uses them for admission control. Any
// goroutine may call hasSpace, admit and mayOverfill.
type diskMonitor struct {
	*env
	log   syncLog
	order *order      // reports include its durable position
	view  *activeView // nil before the first view

	reports   diskReports    // the latest of each node, including this one
	full      bool           // the local disk has no space for new data
	fullSince versionlog.LSN // end of the log when full last changed

	summary  atomic.Pointer[diskSummary]
	peerFull atomic.Bool // another member's disk is full
}

func newDiskMonitor(e *env, log syncLog, o *order) *diskMonitor {
	m := &diskMonitor{env: e, log: log, order: o, reports: diskReports{}}
	disk := e.cfg.Disk()
	m.record(e.cfg.Self.Node, wire.DiskReport{Total: disk.Total, Available: disk.Available})
	return m
}

func (m *diskMonitor) record(node ids.NodeID, r wire.DiskReport) {
	m.reports[node] = r
	m.summarize()
}

func (m *diskMonitor) setView(v *activeView) {
	m.view = v
	m.summarize()
}

func (m *diskMonitor) onPeerDown(p ids.NodeID) {
	m.clearStranded(p)
	m.summarize()
}

func (m *diskMonitor) summarize() {
	members := []ids.NodeID{m.cfg.Self.Node}
	if m.view != nil {
		members = m.view.memberIDs()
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
func (m *diskMonitor) clearStranded(node ids.NodeID) {
	if r := m.reports[node]; r.Stranded {
		r.Stranded = false
		m.reports[node] = r
	}
}

// ping returns a ping with this node's latest report.
func (m *diskMonitor) ping() wire.Ping {
	r := m.reports[m.cfg.Self.Node]
	r.Durable = m.order.durablePosition()
	r.Stranded = m.cfg.NoOpenFiles && m.view == nil && r.Available <= 0
	return wire.Ping{Disk: &r}
}

// poll checks the local disk. It tells the peers at once if the disk became full or its free space
// changed by a sixteenth, and reports smaller changes on a tick.
func (m *diskMonitor) poll(onTick bool) {
	disk, last := m.cfg.Disk(), m.reports[m.cfg.Self.Node]
	if disk.Full() != m.full {
		m.full, m.fullSince = disk.Full(), m.log.End()
		m.logger.Warn("disk space for new data changed", "full", m.full)
	}
	if m.view.isOpen() {
		m.view.setDiskFull(m.full)
	}
	exhausted := disk.Available < -optionalOverdraft && m.log.End()-m.fullSince > optionalGrace
	threshold := int64(64 << 10)
	if !onTick {
		threshold = max(threshold, last.Available/16)
	}
	change := max(disk.Available-last.Available, last.Available-disk.Available)
	if change < threshold && m.full == (last.Available <= 0) && exhausted == last.Exhausted {
		return
	}
	m.record(m.cfg.Self.Node, wire.DiskReport{Total: disk.Total, Available: disk.Available, Exhausted: exhausted})
	m.broadcast(m.ping())
}

func (m *diskMonitor) hasSpace() bool { return !m.peerFull.Load() && !m.cfg.Disk().Full() }

// admit fails with errs.NoSpace if some member's disk is too full for an operation.
func (m *diskMonitor) admit(sub ids.Subgroup, op []byte, data [][]byte) error {
	grows := dataSize(data) > 0 || m.cfg.Machine.Grows(sub, op)
	if grows && !m.hasSpace() || m.summary.Load().exhausted && m.cfg.Machine.Optional(sub, op) {
		return errs.New(errs.NoSpace, "the disk of a node is nearly full: dfs status says which")
	}
	return nil
}

// mayOverfill reports whether the bytes in flight may already fill a disk, so that more data must
// wait. The window stays above the amount that members log without reporting it.
func (m *diskMonitor) mayOverfill(inFlight int) bool {
	return int64(inFlight) > max(m.summary.Load().window, int64(2*m.cfg.RingBytes/quietRingDivisor))
}
