package bench

import (
	"sync"
	"sync/atomic"

	"dfs/internal/fabric"
	"dfs/internal/leaf/ids"
)

// memFabric is a fabric.Fabric for members in one process, which measures the cost of the protocol
// without a network. A write is an immediate copy into the peer's region. Control messages are
// dropped, and links never fail.
type memFabric struct {
	self  ids.NodeID
	wake  func()
	peers map[ids.NodeID]*memFabric // all fabrics, including this one; fixed before any write
	dirty []*memFabric              // peers written to since the last Flush

	mu      sync.RWMutex // read-locked during a copy
	regions map[fabric.RegionID][]byte

	sent, discarded atomic.Uint64
}

// newMemFabrics returns connected fabrics for the nodes 1 to n.
func newMemFabrics(n int, wake func(r ids.Rank)) []*memFabric {
	peers := map[ids.NodeID]*memFabric{}
	all := make([]*memFabric, n)
	for r := range all {
		all[r] = &memFabric{
			self: node(ids.Rank(r)), peers: peers, regions: map[fabric.RegionID][]byte{},
			wake: func() { wake(ids.Rank(r)) },
		}
		peers[all[r].self] = all[r]
	}
	return all
}

func (f *memFabric) Register(id fabric.RegionID, mem []byte) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.regions[id] = mem
}

func (f *memFabric) Deregister(id fabric.RegionID) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.regions, id)
}

func (f *memFabric) Source([]byte) (release func()) { return func() {} }

// withRegion calls fn with the size bytes at off in a peer's region. If the range is not
// registered, it counts the write as discarded (F4).
func (f *memFabric) withRegion(peer ids.NodeID, id fabric.RegionID, off, size int, fn func(dst []byte)) {
	p := f.peers[peer]
	p.mu.RLock()
	defer p.mu.RUnlock()
	mem := p.regions[id]
	if off < 0 || off > len(mem) || size > len(mem)-off {
		p.discarded.Add(1)
		return
	}
	fn(mem[off : off+size])
	f.sent.Add(uint64(size))
	for _, d := range f.dirty {
		if d == p {
			return
		}
	}
	f.dirty = append(f.dirty, p)
}

func (f *memFabric) Write(peer ids.NodeID, region fabric.RegionID, off int, src []byte) {
	f.withRegion(peer, region, off, len(src), func(dst []byte) { copy(dst, src) })
}

func (f *memFabric) WriteWords(peer ids.NodeID, region fabric.RegionID, off int, words []uint64) {
	f.withRegion(peer, region, off, 8*len(words), func(dst []byte) {
		for i, at := 0, fabric.Words(dst); i < len(words); i++ {
			atomic.StoreUint64(&at[i], words[i])
		}
	})
}

func (f *memFabric) Send(ids.NodeID, []byte) {}

func (f *memFabric) Flush() {
	for _, p := range f.dirty {
		p.wake()
	}
	f.dirty = f.dirty[:0]
}

func (f *memFabric) Stats() fabric.Stats {
	return fabric.Stats{Sent: f.sent.Load(), Discarded: f.discarded.Load()}
}

func (f *memFabric) Disconnect(ids.NodeID, error) {}

func (f *memFabric) ReceivedFrom(ids.NodeID) uint64 { return 0 }

func (f *memFabric) Close() error { return nil }
