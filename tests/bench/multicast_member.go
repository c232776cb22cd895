package bench

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/fabric"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/multicast"
	"dfs/sst"
	"dfs/versionlog/record"
)

// Load describes the traffic of one benchmark case.
type Load struct {
	Members    int           // group size
	Senders    int           // members with a rank below Senders send
	Size       int           // message size in bytes, excluding record overhead
	Window     int           // messages in flight per sender; multicast ignores it if ClosedLoop
	ClosedLoop bool          // a sender waits for each delivery before sending again
	Ring       int           // ring size in bytes
	WarmUp     time.Duration // time before the measurement starts
	Time       time.Duration // duration of the measurement

	Clients int  // replication: concurrent clients per sender; puts: callers in all
	Sync    bool // replication and objects: wait until each write is durable
}

// opLimit is the largest message, in bytes, that is sent as an operation without data. This mirrors
// the filesystem, which sends metadata as operations and file contents as separately checksummed
// data.
const opLimit = 1024

// lengths splits a message into the operation and data lengths of its record.
func (l Load) lengths() (op, data int) {
	if l.Size <= opLimit {
		return l.Size, 0
	}
	return 32, l.Size
}

// Measurement is one member's result for one case.
type Measurement struct {
	Delivered uint64        // messages delivered, from all senders
	Elapsed   time.Duration // by this member's clock
	Steps     uint64
	CPU       time.Duration // CPU time of the whole process that hosts the member
	Latency   Histogram     // from send to local delivery, in a closed loop
}

// member is a member of a standalone multicast group: rings, SST and event loop, without a log or a
// state machine.
type member struct {
	load Load
	rank ids.Rank
	view ids.ViewID
	fab  fabric.Fabric

	bell     *fabric.Doorbell
	stop     chan struct{}
	stopOnce sync.Once // closes stop
	done     sync.WaitGroup

	// Owned by the goroutine that is running step; the doorbell admits one at a time.
	table *sst.Table
	snap  *sst.Snapshot
	group *multicast.Group
	clock hlc.Clock
	rings [][]byte
	// release unregisters this member's ring as a source of fabric writes.
	release func()
	err     error // error from step; set before stop is closed

	heartbeatDue atomic.Bool // the next step pushes the SST row even if unchanged
	delivered    atomic.Uint64
	steps        atomic.Uint64
	ownDelivery  chan struct{} // signals delivery of an own message in a closed loop

	// mu guards the outbox.
	mu           sync.Mutex
	canSend      sync.Cond
	sent         uint64
	ownDelivered atomic.Uint64 // number of own messages delivered
	sending      bool
}

const heartbeat = 100 * time.Millisecond

// maxIntervals limits how many periods of Load.Time a measurement may take when too few messages
// are delivered in one.
const maxIntervals = 50

func node(r ids.Rank) ids.NodeID { return ids.NodeID(r + 1) }

func tableRegion(v ids.ViewID) fabric.RegionID { return fabric.RegionID(uint64(v)<<32 | 1<<31) }

func ringRegion(v ids.ViewID, owner ids.Rank) fabric.RegionID {
	return fabric.RegionID(uint64(v)<<32 | uint64(owner))
}

// newMember creates a member and registers its memory for writes by peers. Call start once all
// members exist.
func newMember(load Load, rank ids.Rank, view ids.ViewID, fab fabric.Fabric) (*member, error) {
	m := &member{
		load: load, rank: rank, view: view, fab: fab,
		bell: fabric.NewDoorbell(), stop: make(chan struct{}), ownDelivery: make(chan struct{}, 1),
	}
	m.canSend.L = &m.mu
	layout := sst.Layout{Members: load.Members}
	mem := fabric.Alloc(8 * layout.Words())
	m.table, m.snap = sst.New(layout, rank, fabric.Words(mem)), sst.NewSnapshot(layout)
	for range load.Members {
		m.rings = append(m.rings, fabric.Alloc(load.Ring))
	}
	var err error
	m.group, err = multicast.New(multicast.Config{
		Table: m.table, View: view, Rings: m.rings, Clock: &m.clock, Relay: multicast.RelayOff,
	})
	if err != nil {
		return nil, err
	}
	if op, data := load.lengths(); !m.group.Outbox().Fits(op, data) {
		return nil, fmt.Errorf("messages of %d bytes do not fit in rings of %d bytes", load.Size, load.Ring)
	}
	for r := range load.Members {
		if ids.Rank(r) != rank {
			fab.Register(ringRegion(view, ids.Rank(r)), m.rings[r])
		}
	}
	fab.Register(tableRegion(view), mem)
	m.release = fab.Source(m.rings[rank])
	return m, nil
}

// start starts the event loop.
func (m *member) start() { m.done.Go(m.loop) }

// signalStop tells the event loop to exit.
func (m *member) signalStop() { m.stopOnce.Do(func() { close(m.stop) }) }

// close stops the event loop and deregisters the member's memory.
func (m *member) close() {
	m.signalStop()
	m.done.Wait()
	m.fab.Deregister(tableRegion(m.view))
	for r := range m.load.Members {
		if ids.Rank(r) != m.rank {
			m.fab.Deregister(ringRegion(m.view, ids.Rank(r)))
		}
	}
	m.release()
}

// tryStep runs the event loop on the calling goroutine if it is idle.
func (m *member) tryStep() { m.bell.RingAndRun(m.stepOrStop, 2) }

// loop runs step on every heartbeat, and when the doorbell rings while no other goroutine is
// running it.
func (m *member) loop() {
	m.bell.Run(m.stepOrStop)
	beat := time.NewTicker(heartbeat)
	defer beat.Stop()
	for {
		select {
		case <-m.stop:
			m.bell.Stop()
			return
		case <-m.bell.Handoff():
			m.bell.Run(m.stepOrStop)
		case <-beat.C:
			m.heartbeatDue.Store(true)
			m.bell.Ring()
		}
	}
}

// stepOrStop runs one step. On an error it stops the sender and the event loop.
func (m *member) stepOrStop() (again bool) {
	if m.err != nil {
		return false
	}
	again, err := m.step()
	if err == nil {
		return again
	}
	m.err = err
	m.mu.Lock()
	m.sending = false
	m.canSend.Broadcast()
	m.mu.Unlock()
	m.signalStop()
	return false
}

// step runs one iteration of the loop described in package multicast. Deliveries count as logged
// immediately.
func (m *member) step() (again bool, err error) {
	if m.heartbeatDue.Swap(false) {
		m.table.Touch()
	}
	m.mu.Lock()
	if m.group.Collect() {
		m.canSend.Signal()
	}
	m.mu.Unlock()
	if err := m.table.Snapshot(m.snap); err != nil {
		return false, err
	}
	eff, err := m.group.Step(m.snap, hlc.FromTime(time.Now()))
	if err != nil {
		return false, err
	}
	for r := range m.load.Members {
		if to := ids.Rank(r); to != m.rank {
			m.group.WritesFor(to, func(ring ids.Rank, w multicast.Range) {
				m.fab.Write(node(to), ringRegion(m.view, ring), w.Off, m.rings[ring][w.Off:w.Off+w.Len])
			})
		}
	}
	m.push()
	if n := len(eff.Deliveries); n > 0 {
		m.deliver(eff.Deliveries)
		m.group.Logged(eff.Deliveries[n-1].Seq)
		m.push()
	}
	m.steps.Add(1)
	return eff.More, nil
}

// push sends this member's SST row to the peers if it has changed.
func (m *member) push() {
	if !m.table.Dirty() {
		return
	}
	for r := range m.load.Members {
		if ids.Rank(r) != m.rank && m.table.DirtyFor(ids.Rank(r)) {
			m.fab.WriteWords(node(ids.Rank(r)), tableRegion(m.view), m.table.RowOffset(), m.table.Row())
		}
	}
	m.table.Pushed()
	m.fab.Flush()
}

func (m *member) deliver(ds []multicast.Delivery) {
	own := uint64(0)
	for i := range ds {
		if ds[i].Sender == m.rank {
			own++
		}
	}
	m.delivered.Add(uint64(len(ds)))
	if own == 0 {
		return
	}
	m.ownDelivered.Add(own)
	if m.load.ClosedLoop {
		m.ownDelivery <- struct{}{} // never blocks: only one message is in flight
		return
	}
	m.mu.Lock()
	m.canSend.Signal()
	m.mu.Unlock()
}

// measure generates load, if this member is a sender, and counts deliveries.
func (m *member) measure() (c Measurement, err error) {
	m.mu.Lock()
	m.sending = true
	m.mu.Unlock()
	var latency Histogram
	counting := &atomic.Bool{}
	var sender sync.WaitGroup
	switch {
	case int(m.rank) >= m.load.Senders:
	case m.load.ClosedLoop:
		sender.Go(func() { m.sendClosedLoop(&latency, counting) })
	default:
		sender.Go(m.sendWindow)
	}
	m.wait(m.load.WarmUp)
	counting.Store(true)
	cpu, start, before, steps := cpuTime(), time.Now(), m.delivered.Load(), m.steps.Load()
	for range maxIntervals {
		m.wait(m.load.Time)
		if m.delivered.Load()-before >= uint64(2*m.load.Senders) {
			break
		}
	}
	c.Delivered, c.Elapsed = m.delivered.Load()-before, time.Since(start)
	c.Steps, c.CPU = m.steps.Load()-steps, cpuTime()-cpu
	m.mu.Lock()
	m.sending = false
	m.canSend.Broadcast()
	m.mu.Unlock()
	sender.Wait()
	c.Latency = latency
	select {
	case <-m.stop:
		return c, m.err
	default:
		return c, nil
	}
}

// wait sleeps for d or until the member is stopped.
func (m *member) wait(d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-m.stop:
	}
}

// send appends one message to the ring, blocking while the ring or the window is full. It returns
// false once sending has been stopped.
func (m *member) send(payload []byte, window uint64) bool {
	op, data := m.load.lengths()
	m.mu.Lock()
	var slot multicast.Reservation
	for ok := false; !ok; {
		if !m.sending {
			m.mu.Unlock()
			return false
		}
		if m.sent-m.ownDelivered.Load() < window {
			slot, ok = m.group.Outbox().Reserve(op, data)
		}
		if !ok {
			m.canSend.Wait()
		}
	}
	m.sent++
	h := record.Header{Origin: node(m.rank), Incarnation: 1, Counter: m.sent, Subgroup: 1, Kind: record.Op}
	m.mu.Unlock()
	record.Build(slot.Buf, h, payload[:op], payload[:data])
	m.mu.Lock()
	m.group.Outbox().Commit(slot)
	m.mu.Unlock()
	if m.load.ClosedLoop {
		m.tryStep() // this goroutine would only wait otherwise
	} else {
		m.bell.Ring()
	}
	return true
}

func (m *member) sendWindow() {
	payload := make([]byte, max(m.load.Size, opLimit))
	for m.send(payload, uint64(m.load.Window)) {
	}
}

func (m *member) sendClosedLoop(latency *Histogram, counting *atomic.Bool) {
	payload := make([]byte, max(m.load.Size, opLimit))
	for {
		count, start := counting.Load(), time.Now()
		if !m.send(payload, 1) {
			return
		}
		select {
		case <-m.ownDelivery:
		case <-m.stop:
			return
		}
		if count {
			latency.Add(time.Since(start))
		}
	}
}
