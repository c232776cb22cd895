package shards

import (
	"context"
	"strings"
	"testing"

	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/internal/objects"
	"dfs/namespace"
	"dfs/versionlog"
)

// What cannot be repaired is reported, and what is damaged behind it is repaired all the same.
func TestScrubGoesOn(t *testing.T) {
	c := newTestCluster(t, 3)
	c.do(0, ids.Namespace, namespace.Init{}.Encode())
	for i := range int64(4) {
		c.do(0, ShardOf(77, 2), objects.Write{Ino: 77, Off: 8 * i}.Encode(), []byte("precious"))
	}
	for i := range c.members {
		c.digests(i) // it is there
	}
	m := c.members[1]
	m.log.mu.Lock()
	m.log.bad = map[versionlog.LSN]bool{}
	for i, r := range m.log.recs {
		if r.DataLen() > 0 {
			m.log.bad[m.log.lsns[i]] = true
			switch {
			case m.log.stuck == 0:
				m.log.stuck = m.log.lsns[i]
			case m.log.torn == 0:
				m.log.torn = m.log.lsns[i]
			}
		}
	}
	m.log.mu.Unlock()
	var sum Scrubbed
	for !sum.Done {
		s, err := m.node.Scrub(sum.Next, 1<<20)
		if err != nil || !s.Done && s.Next <= sum.Next {
			t.Fatalf("from %d on: %+v, %v", sum.Next, s, err)
		}
		sum.Next, sum.Done, sum.Repaired, sum.Damaged = s.Next, s.Done, sum.Repaired+s.Repaired, append(sum.Damaged, s.Damaged...)
	}
	if sum.Repaired != 2 || len(sum.Damaged) != 2 || sum.Lost != 0 || !strings.Contains(sum.Damaged[1], "to the next good record") {
		t.Errorf("of four damaged records, one of which cannot be written and one has no head, %d are repaired; reported are %q", sum.Repaired, sum.Damaged)
	}
}

// Where there is no other node nobody waits for one.
func TestDamageOfOneNode(t *testing.T) {
	c := newTestCluster(t, 1)
	c.do(0, ids.Namespace, namespace.Init{}.Encode())
	c.do(0, ShardOf(77, 2), objects.Write{Ino: 77}.Encode(), []byte("precious"))
	m := c.members[0]
	m.log.mu.Lock()
	lsn := m.log.lsns[len(m.log.lsns)-1]
	m.log.bad = map[versionlog.LSN]bool{lsn: true}
	m.log.mu.Unlock()
	ctx, cancel := context.WithTimeout(t.Context(), repairTime/2)
	defer cancel()
	if err := m.node.ReadData(ctx, uint64(lsn), 0, make([]byte, 8)); errs.KindOf(err) == errs.Interrupted || err == nil {
		t.Error(err)
	}
}
