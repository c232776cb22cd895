package shards

import (
	"context"
	"encoding/binary"
	"fmt"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"dfs/internal/fabric/tcp"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/multicast"
	"dfs/namespace"
	"dfs/versionlog/record"
	"dfs/views"
)

// dataRecords returns the writes whose data the node has, and those for which it has only metadata.
func (m *member) dataRecords() (full, metadataOnly map[ids.Version]record.Record) {
	full, metadataOnly = map[ids.Version]record.Record{}, map[ids.Version]record.Record{}
	m.log.mu.Lock()
	defer m.log.mu.Unlock()
	for _, r := range m.log.recs {
		switch {
		case r.DataLen() == 0:
		case r.MetadataOnly():
			metadataOnly[r.Header().Version] = r
		default:
			full[r.Header().Version] = r
		}
	}
	for v := range full {
		delete(metadataOnly, v)
	}
	return full, metadataOnly
}

func (c *testCluster) readAll(i int, ino ids.Ino, size int) []byte {
	c.t.Helper()
	m := c.members[i]
	r, err := m.node.ReadLatest(context.Background(), ids.ShardOf(ino, 2))
	if err != nil {
		c.t.Fatal(err)
	}
	var all []byte
	contents.Map(r, ino, 0, int64(size), func(p contents.Piece) bool {
		buf := make([]byte, p.Len)
		if !p.Hole {
			if err := m.node.Data().ReadData(context.Background(), p.LSN, int(p.Off), buf); err != nil {
				c.t.Fatalf("node %d: %v", i+1, err)
			}
		}
		all = append(all, buf...)
		return true
	})
	return all
}

// member is a node of a test cluster over loopback.
type member struct {
	node     *Node
	fab      *tcp.Fabric
	log      *memLog
	durable  views.PersistentState
	inc      uint32
	addr     string
	listener net.Listener // held until the first start, so that no other socket takes the port
	stop     context.CancelFunc
	ended    chan error
	ahead    atomic.Int64 // offset of the wall clock, in nanoseconds
}

func (m *member) physical() hlc.Timestamp {
	return hlc.FromTime(time.Now()) + hlc.Timestamp(m.ahead.Load())
}

type testCluster struct {
	t       testing.TB
	members []*member
	soft    time.Duration
	repair  time.Duration // Config.RepairTimeout

	onApply func(node *Node, sub ids.Subgroup, op []byte) // optional
}

func newTestCluster(t testing.TB, n int) *testCluster {
	c := &testCluster{t: t}
	for range n {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		c.members = append(c.members, &member{log: &memLog{}, addr: l.Addr().String(), listener: l})
	}
	for i := range c.members {
		c.start(i)
	}
	t.Cleanup(func() {
		for i := range c.members {
			c.kill(i)
		}
	})
	return c
}

func (c *testCluster) start(i int) {
	m := c.members[i]
	m.inc++
	var nodes []views.Peer
	peers := map[ids.NodeID]string{}
	for j, o := range c.members {
		nodes = append(nodes, views.Peer{Node: ids.NodeID(j + 1)})
		if j != i {
			peers[ids.NodeID(j+1)] = o.addr
		}
	}
	logger := slog.New(slog.DiscardHandler)
	if testing.Verbose() {
		logger = slog.New(slog.NewTextHandler(os.Stderr, nil)).With("node", i+1)
	}
	node, err := New(Config{
		Machine: fsmachine.Machine{},
		Self:    views.Member{Node: ids.NodeID(i + 1), Incarnation: m.inc}, Nodes: nodes, Shards: 2,
		Log: m.log, Index: index.New(index.NewMem(), index.Config{}), ViewState: m.durable,
		SaveState: func(d views.PersistentState) error { m.durable = d; return nil },
		Physical:  m.physical,
		Logger:    logger, RingBytes: 1 << 20, QuorumTimeout: c.soft, RepairTimeout: c.repair,
		Relay: multicast.RelayOn, RelayFrom: 1,
	})
	if err != nil {
		c.t.Fatal(err)
	}
	l := m.listener
	m.listener = nil
	if l == nil {
		if l, err = net.Listen("tcp", m.addr); err != nil {
			c.t.Fatal(err)
		}
	}
	fab, err := tcp.New(tcp.Config{
		Self: ids.NodeID(i + 1), Peers: peers, Listener: l, Events: node.Events(), Logger: logger,
		Hello: func() []byte { return binary.LittleEndian.AppendUint64(nil, uint64(m.physical())) },
		Check: func(_ ids.NodeID, clock []byte) error {
			return hlc.Check(hlc.Timestamp(binary.LittleEndian.Uint64(clock)), m.physical(), time.Minute)
		},
	})
	if err != nil {
		c.t.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	m.node, m.fab, m.stop, m.ended = node, fab, stop, make(chan error, 1)
	if c.onApply != nil {
		node.OnApply(func(sub ids.Subgroup, _ ids.NodeID, _ hlc.Timestamp, op []byte) { c.onApply(node, sub, op) })
	}
	node.Start(fab)
	fab.Start()
	go func() { m.ended <- node.Run(ctx) }()
}

// kill stops a node and keeps its log.
func (c *testCluster) kill(i int) {
	m := c.members[i]
	if m.stop == nil {
		return
	}
	m.stop()
	if err := <-m.ended; err != nil {
		c.t.Errorf("node %d: %v", i+1, err)
	}
	m.fab.Close()
	m.stop = nil
}

func (c *testCluster) must(r Result, err error) Result {
	c.t.Helper()
	if err != nil || r.Kind != errs.OK {
		c.t.Fatalf("%v, %v", r.Kind, err)
	}
	return r
}

func (c *testCluster) do(i int, sub ids.Subgroup, op []byte, data ...[]byte) Result {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	call, err := c.members[i].node.Submit(ctx, sub, op, slices.Concat(data...), SubmitOptions{})
	if err != nil {
		c.t.Fatal(err)
	}
	return c.must(call.Wait(ctx))
}

func (c *testCluster) digests(i int) string {
	c.t.Helper()
	out := ""
	for sub := range ids.Subgroup(3) {
		r, err := c.members[i].node.ReadLatest(context.Background(), sub)
		if err != nil {
			c.t.Fatal(err)
		}
		if sub == ids.Namespace {
			out += fmt.Sprintf("%x ", namespace.Digest(r))
		} else {
			out += fmt.Sprintf("%x ", contents.Digest(r))
		}
	}
	return out
}

// G1, G2: every node immediately reads what any node has written.
func TestThreeNodes(t *testing.T) {
	c := newTestCluster(t, 3)
	c.do(0, ids.Namespace, namespace.Init{}.Encode())
	for k := range 30 {
		r := c.do(k%3, ids.Namespace, createExclusive(fmt.Sprint("f", k)))
		made, err := namespace.DecodeCreateResult(r.Body)
		if err != nil {
			t.Fatal(err)
		}
		ino := made.Ino
		c.do((k+1)%3, c.members[0].node.DataShard(ino), contents.Write{Ino: ino, Off: 0}.Encode(), make([]byte, 5000))
		for i := range 3 {
			if a, b := c.digests(i), c.digests((i+1)%3); a != b {
				t.Fatalf("G1: digests differ: %s and %s", a, b)
			}
		}
	}
	if err := c.members[1].node.Sync(context.Background()); err != nil {
		t.Fatal(err)
	}
}

// G5: an OnApply callback sees the operation's effect, and runs before any current read can.
func TestOnApply(t *testing.T) {
	c := newTestCluster(t, 3)
	c.do(0, ids.Namespace, namespace.Init{}.Encode())
	callbacks := 0
	c.onApply = func(node *Node, sub ids.Subgroup, op []byte) {
		o, err := contents.Decode(op)
		if w, ok := o.(contents.Write); sub != ids.Namespace && err == nil && ok {
			callbacks++
			if a, _ := contents.Stat(node.cfg.Index.At(sub, hlc.Latest), w.Ino); a.Size < w.Off+100 {
				t.Errorf("G5: callback for a write up to %d saw a file of %d bytes", w.Off+100, a.Size)
			}
			if node.CanReadLatest() {
				t.Error("G5: the write was readable before the callback")
			}
		}
	}
	c.kill(2)
	c.start(2)
	if _, err := c.members[2].node.ReadLatest(t.Context(), ids.Namespace); err != nil {
		t.Fatal(err)
	}
	const writes = 50
	for k := range writes {
		op := contents.Write{Ino: 9, Off: int64(k * 100)}.Encode()
		c.do(k%2, c.members[0].node.DataShard(9), op, make([]byte, 100))
	}
	if _, err := c.members[2].node.ReadLatest(t.Context(), c.members[0].node.DataShard(9)); err != nil {
		t.Fatal(err)
	}
	c.kill(2)
	if callbacks != writes {
		t.Errorf("G5: %d callbacks, want %d", callbacks, writes)
	}
}

// G4, G7: operations submitted while members restart are applied once, in order, on every replica.
func TestRestarts(t *testing.T) {
	c := newTestCluster(t, 3)
	c.do(0, ids.Namespace, namespace.Init{}.Encode())
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	var wg sync.WaitGroup
	const count = 2000
	wg.Go(func() { // node 1 is never killed
		var calls []*Call
		for k := range count {
			call, err := c.members[0].node.Submit(ctx, ids.Namespace, createExclusive(fmt.Sprint("g", k)), nil,
				SubmitOptions{})
			if err != nil {
				t.Error(err)
				return
			}
			calls = append(calls, call)
			if k%100 == 0 {
				if _, err := call.Wait(ctx); err != nil {
					t.Error(err)
					return
				}
			}
		}
		for k, call := range calls {
			if r, err := call.Wait(ctx); err != nil || r.Kind != errs.OK {
				t.Errorf("create %d: %v, %v", k, r.Kind, err)
				return
			}
		}
	})
	for k := range 6 {
		i := 1 + k%2
		c.kill(i)
		c.start(i)
		c.do(i, ids.Namespace, createExclusive(fmt.Sprint("k", k)))
	}
	wg.Wait()
	a, b, d := c.digests(0), c.digests(1), c.digests(2)
	if a != b || a != d {
		t.Fatalf("G1: digests differ: %s, %s, %s", a, b, d)
	}
	r, err := c.members[2].node.ReadLatest(ctx, ids.Namespace)
	if err != nil {
		t.Fatal(err)
	}
	seen := 0
	namespace.List(r, ids.RootIno, "", func(string, ids.Ino, namespace.Type) bool { seen++; return true })
	if seen != count+6 {
		t.Fatalf("%d entries, want %d", seen, count+6)
	}
}

// With QuorumTimeout set, calls fail after a long loss of quorum, and succeed again when it
// returns.
func TestSoft(t *testing.T) {
	ctx := context.Background()
	c := newTestCluster(t, 3)
	c.soft = 300 * time.Millisecond
	c.kill(0)
	c.start(0)
	// retry submits op until it succeeds. On a busy machine, forming a view can take longer than
	// QuorumTimeout.
	retry := func(op []byte) {
		for {
			call, err := c.members[0].node.Submit(ctx, ids.Namespace, op, nil, SubmitOptions{})
			if err == nil {
				_, err = call.Wait(ctx)
			}
			if err == nil {
				return
			}
			if errs.KindOf(err) != errs.IO {
				t.Fatal(err)
			}
		}
	}
	retry(namespace.Init{}.Encode())
	c.kill(1)
	c.kill(2)
	create := namespace.Create{Parent: ids.RootIno, Name: "f", Mode: 0o100644}.Encode()
	var err error
	for err == nil {
		var call *Call
		if call, err = c.members[0].node.Submit(ctx, ids.Namespace, create, nil, SubmitOptions{}); err == nil {
			_, err = call.Wait(ctx)
		}
	}
	if errs.KindOf(err) != errs.IO {
		t.Errorf("call without a quorum: %v, want errs.IO", err)
	}
	for err = nil; err == nil; { // until the lease expires
		_, err = c.members[0].node.ReadLatest(ctx, ids.Namespace)
	}
	if errs.KindOf(err) != errs.IO {
		t.Errorf("read without a quorum: %v, want errs.IO", err)
	}
	c.start(1)
	retry(create)
}
