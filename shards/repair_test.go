package shards

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/repair"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// A read of corrupt data repairs it from another replica.
func TestRepair(t *testing.T) {
	c := newTestCluster(t, 3)
	c.do(0, ids.Namespace, namespace.Init{}.Encode())
	write := contents.Write{Ino: 77, Off: 0}.Encode()
	call, err := c.members[0].node.Submit(context.Background(), ids.ShardOf(77, 2), write, []byte("precious"),
		SubmitOptions{})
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
	if err := m.node.Data().ReadData(t.Context(), uint64(lsn), 0, p); err != nil || string(p) != "precious" {
		t.Fatalf("%q, %v", p, err)
	}
	m.log.mu.Lock() // the second peer's copy may still be arriving
	defer m.log.mu.Unlock()
	if len(m.log.corrupt) != 0 {
		t.Error("the data was not repaired")
	}
}

// With RepairTimeout set, a read does not wait for ever for the replica that has a good copy.
func TestRepairTimeout(t *testing.T) {
	c := newTestCluster(t, 2)
	c.repair = time.Second
	c.kill(0)
	c.start(0)
	c.do(0, ids.ShardOf(77, 2), contents.Write{Ino: 77}.Encode(), []byte("precious"))
	c.kill(1)
	m := c.members[0]
	m.log.mu.Lock()
	lsn := m.log.lsns[slices.IndexFunc(m.log.recs, func(r record.Record) bool { return r.DataLen() > 0 })]
	m.log.corrupt = map[versionlog.LSN]bool{lsn: true}
	m.log.mu.Unlock()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := m.node.Data().ReadData(ctx, uint64(lsn), 0, make([]byte, 8)); errs.KindOf(err) != errs.Corrupt {
		t.Errorf("read: %v", err)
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
	var sum repair.ScrubResult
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
	ctx, cancel := context.WithTimeout(t.Context(), 2500*time.Millisecond) // half of what a repair waits
	defer cancel()
	err := m.node.Data().ReadData(ctx, uint64(lsn), 0, make([]byte, 8))
	if errs.KindOf(err) == errs.Interrupted || err == nil {
		t.Error(err)
	}
}
