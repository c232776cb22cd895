package shards

import (
	"slices"
	"testing"
	"time"

	"dfs/internal/fabric"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/capacity"
	"dfs/shards/internal/wire"
	"dfs/versionlog/record"
	"dfs/views"
)

func create(name string) []byte {
	return namespace.Create{Parent: ids.RootIno, Name: name, Mode: 0o100644}.Encode()
}

// silentFabric records what a node sends, and delivers nothing.
type silentFabric struct {
	fabric.Fabric
	disconnected []ids.NodeID
	pings        int
	received     uint64
	sent         []wire.Message // excludes pings and view messages
}

func (f *silentFabric) Register(fabric.RegionID, []byte) {}
func (f *silentFabric) Deregister(fabric.RegionID)       {}
func (f *silentFabric) Source([]byte) func()             { return func() {} }
func (f *silentFabric) Flush()                           {}
func (f *silentFabric) Disconnect(peer ids.NodeID, why error) {
	f.disconnected = append(f.disconnected, peer)
}
func (f *silentFabric) ReceivedFrom(ids.NodeID) uint64 { return f.received }
func (f *silentFabric) Send(_ ids.NodeID, msg []byte) {
	switch m := mustDecode(msg); m.(type) {
	case wire.Ping:
		f.pings++
	case wire.Views:
	default:
		f.sent = append(f.sent, m)
	}
}

// sentOne reports whether exactly one message was sent, and it is an M.
func sentOne[M wire.Message](f *silentFabric) (ok bool) {
	if len(f.sent) == 1 {
		_, ok = f.sent[0].(M)
	}
	return ok
}

func mustDecode(b []byte) wire.Message {
	m, err := wire.Decode(b)
	if err != nil {
		panic(err)
	}
	return m
}

// receive passes m through the codec to n, and returns the handler's error.
func receive(n *Node, from ids.NodeID, m wire.Message) error {
	return n.dispatch(from, mustDecode(m.Encode()))
}

func buildRecord(h record.Header, op []byte, data ...[]byte) record.Record {
	buf := make([]byte, record.Size(len(op), len(slices.Concat(data...))))
	return record.Build(buf, h, op, data...)
}

// writeRecord returns version 7 of shard 1 with the given data.
func writeRecord(data []byte) record.Record {
	h := record.Header{Kind: record.Op, Version: 7, Subgroup: 1}
	return buildRecord(h, []byte("op"), data)
}

// viewOf returns a view of n's cluster whose members are the nodes 1 to size.
func viewOf(n *Node, id ids.ViewID, size ids.NodeID) views.View {
	v := views.View{ID: id, Nodes: n.cfg.Nodes}
	for i := range size {
		v.Members = append(v.Members, views.Member{Node: i + 1, Incarnation: 1})
	}
	return v
}

// wedgeAlone wedges the view of n, and returns the trim for the case that n is the only survivor.
func wedgeAlone(n *Node) *views.Trim {
	rings := n.wedge()
	return &views.Trim{View: n.view.ID, Upto: rings.Received, Pending: rings.Pending}
}

// connect brings up a link from peer and delivers its first message.
func connect(n *Node, peer ids.NodeID) {
	n.Events().Up(peer)
	n.Events().Message(peer, wire.Ping{}.Encode())
}

// newManualNode returns node 1 of a cluster of the given size. The test steps it and moves its
// clock.
func newManualNode(t testing.TB, f fabric.Fabric, nodes int) (n *Node, now *time.Duration) {
	return newIncarnation(t, 1, f, nodes)
}

// newIncarnation is like newManualNode, with a given incarnation.
func newIncarnation(t testing.TB, incarnation uint32, f fabric.Fabric, nodes int) (n *Node, now *time.Duration) {
	t.Helper()
	now = new(time.Duration)
	log := &memLog{disk: capacity.Unlimited}
	cfg := Config{
		Machine: fsmachine.Machine{},
		Self:    views.Member{Node: 1, Incarnation: incarnation}, Shards: 1, Log: log,
		Disk:      func() Disk { return log.disk },
		Index:     index.New(index.NewMem(), index.Config{}),
		SaveState: func(views.PersistentState) error { return nil }, Sync: func() {}, Work: func(fn func()) { fn() },
		Physical:  func() hlc.Timestamp { return hlc.Timestamp(time.Hour + *now) },
		Monotonic: func() time.Duration { return *now },
	}
	for i := range nodes {
		cfg.Nodes = append(cfg.Nodes, views.Peer{Node: ids.NodeID(i + 1)})
	}
	n, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	n.Start(f)
	return n, now
}

// stepUntilServing steps a single-node cluster until it has an open view and a read lease.
func stepUntilServing(t *testing.T, n *Node, now *time.Duration) {
	t.Helper()
	for i := 0; n.view == nil || !n.view.open || !n.lease.valid(); i++ {
		if i > 100 {
			t.Fatal("single node did not start serving")
		}
		*now += n.cfg.Heartbeat
		n.Step()
	}
}

// rowFabric exposes the table of view 2 and counts row pushes.
type rowFabric struct {
	silentFabric
	table  []uint64
	pushes int
}

func (f *rowFabric) Register(id fabric.RegionID, mem []byte) {
	if id == tableRegion(2) {
		f.table = fabric.Words(mem)
	}
}

func (f *rowFabric) Write(ids.NodeID, fabric.RegionID, int, []byte)        {}
func (f *rowFabric) WriteWords(ids.NodeID, fabric.RegionID, int, []uint64) { f.pushes++ }

func createExclusive(name string) []byte {
	return namespace.Create{Parent: ids.RootIno, Name: name, Mode: 0o100644, Exclusive: true}.Encode()
}
