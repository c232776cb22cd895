package history

import (
	"sync"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/retain"
)

// snapshotNames remembers the last known name of each snapshot, because nodes have only its timestamp and
// the namespace finds it only by name. The zero value is ready to use.
type snapshotNames struct {
	mu     sync.Mutex
	byTime map[hlc.Timestamp]string
}

func (c *snapshotNames) get(at hlc.Timestamp) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.byTime[at]
}

func (c *snapshotNames) add(all []retain.SnapshotInfo) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byTime == nil || len(c.byTime) > 2*retain.MaxAllSnapshots {
		c.byTime = map[hlc.Timestamp]string{}
	}
	for _, s := range all {
		c.byTime[s.At] = s.Name
	}
}

// snapshotOf returns the snapshot through which a historical node was reached, with its current name. A
// removed snapshot keeps its last name while no other has it. Otherwise the result is zero.
func (h *History) snapshotOf(ctx index.Scope, n Node) (none retain.SnapshotInfo) {
	dir := n.Tree.Value().SnapshotOf
	if dir == 0 {
		return none
	}
	r := h.store.Applied(ctx, ids.Namespace)
	name := h.names.get(n.At)
	named, err := retain.FindSnapshot(r, dir, name)
	switch {
	case named.At == n.At:
		return named
	case retain.SnapshotAt(r, n.At) != 0:
		all := retain.Snapshots(r, dir)
		h.names.add(all)
		for _, s := range all {
			if s.At == n.At {
				return s
			}
		}
	case err != nil:
		return retain.SnapshotInfo{Dir: dir, Name: name, At: n.At}
	}
	return none
}
