package shards

import (
	"bytes"
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/internal/wire"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// A read of corrupt data repairs it from another replica.
func TestRepair(t *testing.T) {
	c := newTestCluster(t, 3)
	c.do(0, ids.Namespace, namespace.Init{}.Encode())
	write := contents.Write{Ino: 77, Off: 0}.Encode()
	call, err := c.members[0].node.Submit(context.Background(), ids.ShardOf(77, 2), write, []byte("precious"))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := call.Wait(context.Background()); err != nil {
		t.Fatal(err)
	}
	c.digests(1)
	m := c.members[1]
	lsn := m.log.lsns[len(m.log.lsns)-1]
	m.log.mu.Lock()
	m.log.corrupt = map[versionlog.LSN]bool{lsn: true}
	m.log.mu.Unlock()
	p := make([]byte, 8)
	if err := m.node.ReadData(t.Context(), uint64(lsn), 0, p); err != nil || string(p) != "precious" {
		t.Fatalf("%q, %v", p, err)
	}
	m.log.mu.Lock() // the second peer's copy may still be arriving
	defer m.log.mu.Unlock()
	if len(m.log.corrupt) != 0 {
		t.Error("the data was not repaired")
	}
}

// A repair also asks peers that connect later, and a local pause does not count towards its
// timeout.
func TestRepairAsksAgain(t *testing.T) {
	f := &silentFabric{}
	n, now := newManualNode(t, f, 2)
	r := &repairWaiter{future: newFuture(), version: 7}
	n.repairer.start(r)
	connect(n, 2)
	*now += repairRetryInterval + n.cfg.Heartbeat
	n.Step()
	if !sentOne[wire.RepairReq](f) {
		t.Errorf("sent %+v, want one RepairReq", f.sent)
	}
	for range 3 {
		*now += time.Hour
		n.Step()
	}
	select {
	case <-r.done:
		t.Errorf("repair ended after three steps: %v", r.err)
	default:
	}
}

// A scrub reports the records that it cannot repair, and goes on to repair later ones.
func TestScrubContinuesAfterFailure(t *testing.T) {
	c := newTestCluster(t, 3)
	c.do(0, ids.Namespace, namespace.Init{}.Encode())
	for i := range int64(4) {
		c.do(0, ids.ShardOf(77, 2), contents.Write{Ino: 77, Off: 8 * i}.Encode(), []byte("precious"))
	}
	for i := range c.members {
		c.digests(i) // waits until the node has applied the writes
	}
	m := c.members[1]
	m.log.mu.Lock()
	m.log.corrupt = map[versionlog.LSN]bool{}
	for i, r := range m.log.recs {
		if r.DataLen() > 0 {
			m.log.corrupt[m.log.lsns[i]] = true
			switch {
			case m.log.unwritable == 0:
				m.log.unwritable = m.log.lsns[i]
			case m.log.torn == 0:
				m.log.torn = m.log.lsns[i]
			}
		}
	}
	m.log.mu.Unlock()
	var sum ScrubResult
	for !sum.Done {
		s, err := m.node.Scrub(sum.Next, 1<<20)
		if err != nil || !s.Done && s.Next <= sum.Next {
			t.Fatalf("from %d on: %+v, %v", sum.Next, s, err)
		}
		sum.Next, sum.Done = s.Next, s.Done
		sum.Repaired += s.Repaired
		sum.Damaged = append(sum.Damaged, s.Damaged...)
	}
	if sum.Repaired != 2 || len(sum.Damaged) != 2 ||
		!strings.Contains(sum.Damaged[1], "to the next good record") {
		t.Errorf("repaired %d and reported %q, want two of each", sum.Repaired, sum.Damaged)
	}
}

// On a single node, a read of corrupt data fails at once.
func TestCorruptionOnSingleNode(t *testing.T) {
	c := newTestCluster(t, 1)
	c.do(0, ids.Namespace, namespace.Init{}.Encode())
	c.do(0, ids.ShardOf(77, 2), contents.Write{Ino: 77}.Encode(), []byte("precious"))
	m := c.members[0]
	m.log.mu.Lock()
	lsn := m.log.lsns[len(m.log.lsns)-1]
	m.log.corrupt = map[versionlog.LSN]bool{lsn: true}
	m.log.mu.Unlock()
	ctx, cancel := context.WithTimeout(t.Context(), repairGiveUpAfter/2)
	defer cancel()
	err := m.node.ReadData(ctx, uint64(lsn), 0, make([]byte, 8))
	if errs.KindOf(err) == errs.Interrupted || err == nil {
		t.Error(err)
	}
}

// newNodeLackingData returns node 1 of 3, whose log has full without its data, and that record's LSN.
func newNodeLackingData(t *testing.T, f *silentFabric, full record.Record) (*Node, *time.Duration, uint64) {
	n, now := newManualNode(t, f, 3)
	lsns, err := n.log.Append([]record.Record{full.WithoutData()})
	if err != nil {
		t.Fatal(err)
	}
	return n, now, uint64(lsns[0])
}

// G9: a read of missing data takes it from a peer, unless it is wrong, erased (R6 of record) or
// reclaimed there.
func TestReadOfMissingData(t *testing.T) {
	const block = record.BlockSize
	full, other := writeRecord(bytes.Repeat([]byte("ab"), 3*block/2)), writeRecord(make([]byte, 3*block))
	tombstone := full.Tombstone()
	tombstone.Erase(full.Data()[block : 2*block])
	for _, c := range []struct {
		off  int
		sent record.Record
		want errs.Kind
	}{
		{block - 2, full, errs.OK}, {block - 1, full, errs.Stale}, {2*block - 1, full, errs.Stale},
		{2 * block, full, errs.OK}, {0, full.AsReclaimed(), errs.Stale},
	} {
		n, _, lsn := newNodeLackingData(t, &silentFabric{}, full)
		p := make([]byte, 2)
		read := n.ReadDataAsync(lsn, c.off, p)
		n.Step()
		if err := receive(n, 2, wire.RepairResp{Version: 7, Record: other}); err != nil || read.Ready() {
			t.Fatalf("after a response with other data: %v, read is done: %t", err, read.Ready())
		}
		if err := receive(n, 3, wire.RepairResp{Version: 7, Record: c.sent}); err != nil || !read.Ready() {
			t.Fatalf("after a valid response: %v, read is done: %t", err, read.Ready())
		}
		if err := read.Wait(t.Context()); errs.KindOf(err) != c.want || err == nil && string(p) != "ab" {
			t.Errorf("read at %d: %q, %v; want %v", c.off, p, err, c.want)
		}
	}
}

// G9: a read waits for every replica, and fails once all have denied having the data.
func TestReadWaitsForReplicas(t *testing.T) {
	f := &silentFabric{}
	n, now, lsn := newNodeLackingData(t, f, writeRecord([]byte("precious")))
	// deny runs for ten minutes, during which peers answer every request without data.
	deny := func(peers ...ids.NodeID) {
		t.Helper()
		for range 10 * time.Minute / n.cfg.Heartbeat {
			*now += n.cfg.Heartbeat
			n.Step()
			for _, msg := range f.sent {
				for _, p := range peers {
					if m, ok := msg.(wire.RepairReq); ok {
						if err := receive(n, p, wire.RepairResp{Version: m.Version}); err != nil {
							t.Fatal(err)
						}
					}
				}
			}
			f.sent = nil
		}
	}
	read := n.ReadDataAsync(lsn, 0, make([]byte, 8))
	deny()
	connect(n, 2)
	deny(2)
	if read.Ready() {
		t.Fatalf("the read ended while node 3 was absent: %v", read.Wait(t.Context()))
	}
	if away := n.StatusNow().Awaited; !slices.Equal(away, []ids.NodeID{3}) {
		t.Errorf("readers wait for nodes %v, want 3", away)
	}
	connect(n, 3)
	deny(2, 3)
	if !read.Ready() || errs.KindOf(read.Wait(t.Context())) != errs.IO {
		t.Errorf("after all replicas denied: done %t, want errs.IO", read.Ready())
	}

	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	if err := n.ReadData(canceled, lsn, 0, make([]byte, 8)); errs.KindOf(err) != errs.Interrupted {
		t.Errorf("canceled read: %v, want errs.Interrupted", err)
	}
	if deny(); len(n.repairer.pending) > 0 {
		t.Error("the request of a canceled read remains")
	}
	n.Close()
	if err := n.ReadData(t.Context(), lsn, 0, make([]byte, 8)); errs.KindOf(err) != errs.Unavailable {
		t.Errorf("read on a stopped node: %v, want errs.Unavailable", err)
	}
}
