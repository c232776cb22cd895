package shards

import (
	"bytes"
	"context"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/internal/wire"
	"dfs/shards/placement"
	"dfs/versionlog/record"
)

// A chunk from another node may hold an erased block next to live ones (R6 of record).
func TestRemoteReadOfErasedBlock(t *testing.T) {
	const block = record.BlockSize
	n, _ := newManualNode(t, &silentFabric{}, 3)
	data := make([]byte, 3*block)
	meta := buildRecord(record.Header{Kind: record.Op, Version: 7}, nil, data)
	tombstone := meta.Tombstone()
	tombstone.Erase(data[block : 2*block])
	chunk := &chunkRead{future: newFuture(), meta: meta, data: data}
	chunk.finish(nil)
	wants := map[int]errs.Kind{block - 2: errs.OK, block - 1: errs.Stale, 2*block - 1: errs.Stale, 2 * block: errs.OK}
	for off, want := range wants {
		read := DataRead{reader: n.remote, off: off, p: make([]byte, 2), chunks: []*chunkRead{chunk}}
		if err := read.Wait(t.Context()); errs.KindOf(err) != want {
			t.Errorf("read at %d: %v, want %v", off, err, want)
		}
	}
}

// Remote reads and repairs wait for every replica, and fail once all have denied having the data.
func TestReadWaitsForReplicas(t *testing.T) {
	f := &silentFabric{}
	n, now := newManualNode(t, f, 3)
	n.locator.current = n.cfg.place([]ids.NodeID{2, 3})
	data := []byte("remote data")
	meta := writeRecord(data).WithoutData()
	w := &chunkRead{future: newFuture(), key: chunkKey{7, 0}, meta: meta, sub: 1, size: len(data)}
	r := &repairWaiter{future: newFuture(), version: 8, sub: 1}
	// deny runs for ten minutes, during which peers answer every request without data.
	deny := func(peers ...ids.NodeID) {
		t.Helper()
		for range 10 * time.Minute / n.cfg.Heartbeat {
			*now += n.cfg.Heartbeat
			n.Step()
			for len(f.sent) > 0 {
				msg := f.sent[0]
				f.sent = f.sent[1:]
				for _, p := range peers {
					var err error
					switch m := msg.(type) {
					case wire.ReadReq:
						err = receive(n, p, wire.ReadResp{ID: m.ID, Status: wire.ReadMissing})
					case wire.RepairReq:
						err = receive(n, p, wire.RepairResp{Version: m.Version})
					}
					if err != nil {
						t.Fatal(err)
					}
				}
			}
		}
	}
	n.remote.start(w)
	n.repairer.start(r)
	deny()
	connect(n, 2)
	deny(2)
	if w.isDone() || r.isDone() {
		t.Fatalf("read or repair ended while node 3 was absent: %v, %v", w.err, r.err)
	}
	if away := n.StatusNow().Awaited; !slices.Equal(away, []ids.NodeID{3}) {
		t.Errorf("readers wait for nodes %v, want 3", away)
	}
	connect(n, 3)
	deny(2, 3)
	if !w.isDone() || errs.KindOf(w.err) != errs.IO || !r.isDone() || errs.KindOf(r.err) != errs.Unavailable {
		t.Errorf("after all replicas denied: read %v, repair %v; want errs.IO, errs.Unavailable", w.err, r.err)
	}

	// Abandoned requests are dropped.
	w = &chunkRead{future: newFuture(), key: chunkKey{7, 0}, meta: meta, sub: 1, size: len(data)}
	r = &repairWaiter{future: newFuture(), version: 8, sub: 1}
	n.remote.start(w)
	n.repairer.start(r)
	w.abandoned.Store(true)
	r.abandoned.Store(true)
	deny()
	if len(n.remote.pending)+len(n.repairer.pending) > 0 {
		t.Errorf("%d abandoned reads and %d abandoned repairs remain", len(n.remote.pending), len(n.repairer.pending))
	}
}

// A response to a previous incarnation's read is ignored. A read of reclaimed data fails.
func TestLateReadResponse(t *testing.T) {
	data := []byte("remote data")
	meta := writeRecord(data).WithoutData()
	ask := func(incarnation uint32) (n *Node, w *chunkRead, id uint64) {
		f := &silentFabric{}
		n, _ = newIncarnation(t, incarnation, f, 2)
		connect(n, 2)
		n.Step()
		w = &chunkRead{future: newFuture(), key: chunkKey{7, 0}, meta: meta, sub: 1, size: len(data)}
		n.remote.start(w)
		if !sentOne[wire.ReadReq](f) {
			t.Fatalf("sent %+v, want one ReadReq", f.sent)
		}
		return n, w, f.sent[0].(wire.ReadReq).ID
	}
	_, _, late := ask(1)
	n, w, id := ask(2)
	stale := wire.ReadResp{ID: late, Status: wire.ReadFound, Data: make([]byte, len(data))}
	if err := receive(n, 2, stale); err != nil || w.peer != 2 || w.tried != 1 {
		t.Fatalf("stale response was not ignored: err %v, peer %d, attempt %d", err, w.peer, w.tried)
	}
	err := receive(n, 2, wire.ReadResp{ID: id, Status: wire.ReadFound, Data: data})
	if err != nil || string(w.data) != string(data) {
		t.Fatalf("read %q, %v", w.data, err)
	}
	n, w, id = ask(3)
	err = receive(n, 2, wire.ReadResp{ID: id, Status: wire.ReadReclaimed})
	if err != nil || errs.KindOf(w.err) != errs.Stale {
		t.Fatalf("read of reclaimed data: %v, %v; want errs.Stale", w.err, err)
	}
}

// G9: with more nodes than replicas, data is stored only on its replicas. Every node can read it,
// even while a replica is down, and a returning replica obtains its data before it rejoins.
func TestDataOnSomeNodes(t *testing.T) {
	const size, replicas = 300_000, 2
	c := newReplicatedCluster(t, 5, replicas)
	c.do(0, ids.Namespace, namespace.Init{}.Encode())
	var nodes []ids.NodeID
	for i := range c.members {
		nodes = append(nodes, ids.NodeID(i+1))
	}
	files := map[ids.Ino][]byte{}
	rng := rand.New(rand.NewPCG(1, 1))
	write := func(by int, ino ids.Ino) {
		data := make([]byte, size)
		for i := range data {
			data[i] = byte(rng.Uint32())
		}
		for off := 0; off < size; off += 100_000 {
			c.do(by, ShardOf(ino, 2), contents.Write{Ino: ino, Off: int64(off)}.Encode(), data[off:off+100_000])
		}
		files[ino] = data
	}
	check := func(what string, at ...int) {
		t.Helper()
		for _, i := range at {
			for ino, want := range files {
				if got := c.readAll(i, ino, size); !bytes.Equal(got, want) {
					t.Fatalf("%s: node %d read wrong contents of file %d", what, i+1, ino)
				}
			}
			full, metadataOnly := c.members[i].dataRecords()
			for v, r := range full {
				if !slices.Contains(placement.ReplicasOf(nodes, r.Subgroup(), replicas), ids.NodeID(i+1)) {
					t.Fatalf("%s: node %d has version %v of shard %d", what, i+1, v, r.Subgroup())
				}
			}
			for v, r := range metadataOnly {
				if slices.Contains(placement.ReplicasOf(nodes, r.Subgroup(), replicas), ids.NodeID(i+1)) {
					t.Fatalf("%s: node %d lacks version %v of shard %d", what, i+1, v, r.Subgroup())
				}
			}
		}
	}
	for ino := range ids.Ino(4) {
		write(int(ino), 70+ino)
	}
	check("healthy", 0, 1, 2, 3, 4)
	gone := int(placement.ReplicasOf(nodes, 1, replicas)[0]) - 1
	c.kill(gone)
	for ino := range ids.Ino(4) {
		write((gone+1+int(ino)%4)%5, 170+ino)
	}
	var left []int
	for i := range c.members {
		if i != gone {
			left = append(left, i)
		}
	}
	check("replica down", left...)
	c.start(gone)
	c.do(gone, ids.Namespace, namespace.Create{Parent: ids.RootIno, Name: "back", Mode: 0o100644}.Encode())
	check("replica restarted", 0, 1, 2, 3, 4)
	for i := range c.members {
		if a, b := c.digests(i), c.digests(0); a != b {
			t.Fatalf("G1: digests differ: %s and %s", a, b)
		}
	}
}

// While its only replica is down, a read waits until the replica returns, the caller cancels, or
// the local node stops.
func TestReadWithReplicaDown(t *testing.T) {
	c := newReplicatedCluster(t, 3, 1)
	c.do(0, ids.Namespace, namespace.Init{}.Encode())
	replica := int(placement.ReplicasOf([]ids.NodeID{1, 2, 3}, 1, 1)[0]) - 1
	ino := ids.Ino(70)
	for ShardOf(ino, 2) != 1 {
		ino++
	}
	reader := (replica + 1) % 3
	c.do(reader, 1, contents.Write{Ino: ino}.Encode(), []byte("precious"))
	m := c.members[reader]
	if err := m.node.Sync(context.Background()); err != nil { // or the write could be lost with the replica
		t.Fatal(err)
	}
	c.kill(replica)
	_, metadataOnly := m.dataRecords()
	if len(metadataOnly) != 1 {
		t.Fatalf("%d records without data", len(metadataOnly))
	}
	m.log.mu.Lock()
	lsn := m.log.lsns[slices.IndexFunc(m.log.recs, func(r record.Record) bool { return r.MetadataOnly() })]
	m.log.mu.Unlock()
	ctx, cancel := context.WithCancel(t.Context())
	failed, answered := make(chan error), make(chan error)
	p := make([]byte, 8)
	go func() { failed <- m.node.ReadData(ctx, uint64(lsn), 0, make([]byte, 8)) }()
	go func() { answered <- m.node.ReadData(t.Context(), uint64(lsn), 0, p) }()
	cancel()
	if err := <-failed; errs.KindOf(err) != errs.Interrupted {
		t.Fatalf("canceled read: %v, want errs.Interrupted", err)
	}
	c.start(replica)
	if err := <-answered; err != nil || string(p) != "precious" {
		t.Fatalf("%q, %v", p, err)
	}
	c.kill(replica)
	m.node.remote.cache = chunkCache{}
	go func() { failed <- m.node.ReadData(t.Context(), uint64(lsn), 0, p) }()
	c.kill(reader)
	if err := <-failed; errs.KindOf(err) != errs.Unavailable {
		t.Fatalf("read on a stopped node: %v, want errs.Unavailable", err)
	}
}
