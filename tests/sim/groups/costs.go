package groups

import (
	"time"

	"dfs/internal/fabric"
	"dfs/internal/leaf/ids"
)

// costs is what work takes on one machine. The zero value makes all work free.
type costs struct {
	stepCost    time.Duration // CPU time of one step of an engine
	memberCost  time.Duration // added to a step for each member of its view
	packetCost  time.Duration // CPU time to send or to receive one batch of writes and messages
	recordCost  time.Duration // CPU time to log and to apply one record
	requestCost time.Duration // CPU time of the application for one operation
	kibCost     time.Duration // CPU time to send or to log 1 KiB
	diskRate    int64         // bytes per second that a sync writes; 0 for no limit
	slowdown    float64       // CPU work takes 1+slowdown times as long
}

// A resource does one piece of work at a time.
type resource struct {
	freeAt time.Duration
	busy   time.Duration // in total
}

// use adds work, and returns how long it takes until that is done.
func (r *resource) use(now, work time.Duration) time.Duration {
	r.freeAt, r.busy = max(r.freeAt, now)+work, r.busy+work
	return r.freeAt - now
}

// spend charges the machine's processor. The process does not run again until that time is over.
func (m *machine) spend(d time.Duration) {
	if m.c.charging {
		m.cpu.use(m.c.now(), d+time.Duration(m.slowdown*float64(d)))
	}
}

func (m *machine) received() { m.spend(m.packetCost) }

// writeToDisk returns how long it takes until the disk, which all groups share, has written bytes.
func (m *machine) writeToDisk(bytes int64) time.Duration {
	if m.diskRate == 0 {
		return 0
	}
	return m.disk.use(m.c.now(), time.Duration(bytes*int64(time.Second)/m.diskRate))
}

// meteredFabric charges for what a node sends.
type meteredFabric struct {
	fabric.Fabric
	m     *machine
	peers map[ids.NodeID]bool // that have unflushed traffic
	bytes int
}

func (m *machine) meter(f fabric.Fabric) fabric.Fabric {
	if m.packetCost == 0 {
		return f
	}
	return &meteredFabric{Fabric: f, m: m, peers: map[ids.NodeID]bool{}}
}

func (f *meteredFabric) Send(peer ids.NodeID, msg []byte) {
	f.peers[peer], f.bytes = true, f.bytes+len(msg)
	f.Fabric.Send(peer, msg)
}

func (f *meteredFabric) Write(peer ids.NodeID, region fabric.RegionID, off int, src []byte) {
	f.peers[peer], f.bytes = true, f.bytes+len(src)
	f.Fabric.Write(peer, region, off, src)
}

func (f *meteredFabric) WriteWords(peer ids.NodeID, region fabric.RegionID, off int, words []uint64) {
	f.peers[peer], f.bytes = true, f.bytes+8*len(words)
	f.Fabric.WriteWords(peer, region, off, words)
}

func (f *meteredFabric) Flush() {
	f.m.spend(f.m.packetCost*time.Duration(len(f.peers)) + f.m.kibCost*time.Duration(f.bytes)>>10)
	f.m.packets += len(f.peers)
	clear(f.peers)
	f.bytes = 0
	f.Fabric.Flush()
}
