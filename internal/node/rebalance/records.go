package rebalance

import (
	"maps"
	"slices"
	"strconv"
	"strings"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/arbiter"
	"dfs/shards/group"
	"dfs/shards/placement"
	"dfs/shards/registry"
)

// Prefixes of registry keys, which end in a decimal ID.
const (
	nodePrefix      = "node/"
	groupPrefix     = "group/"
	inventoryPrefix = "inventory/"
)

func init() {
	registry.Declare[NodeRecord](nodePrefix)
	registry.Declare[postedInventory](inventoryPrefix)
	registry.Declare[uint64](markKey)
}

// NodeKey returns the registry key of a node's NodeRecord.
func NodeKey(node ids.NodeID) string { return nodePrefix + strconv.FormatUint(uint64(node), 10) }

// A NodeRecord is what a node publishes for the planner, in bytes. Free space is not part of it:
// the members of the root group exchange that with their heartbeats.
type NodeRecord struct {
	Zone    string       `json:"zone,omitempty"`
	Machine string       `json:"machine,omitempty"` // see placement.Node
	Disks   []DiskRecord `json:"disks"`             // by ascending number, from 0

	// These cover the groups of which the node is the first running member.
	Sizes  map[ids.Subgroup]int64 `json:"sizes,omitempty"`  // of the subgroups that are not empty
	Copied map[uint64]int64       `json:"copied,omitempty"` // progress of each move
	Stored map[ids.Group]int64    `json:"stored,omitempty"` // size of each log
	// Saved has what compression saves in each log. If a downgrade leaves a stale value behind, the
	// planner may overestimate a move, but never beyond the Sizes of its shards.
	Saved  map[ids.Group]int64 `json:"saved,omitempty"`
	Failed map[uint64]string   `json:"failed,omitempty"` // error of each move whose last attempt has failed

	// Stale has the time of the last change, or 0, of each replica that is out of date and cannot
	// catch up, because the current ones are down.
	Stale map[ids.Group]hlc.Timestamp `json:"stale,omitempty"`

	Report Report `json:"report,omitzero"`
}

// Records is the part of the registry that concerns placement.
type Records struct {
	Layout placement.Layout
	Nodes  map[ids.NodeID]NodeRecord
	Groups map[ids.Group]arbiter.Record
	Fenced uint32 // see router.Routes

	Skipped uint32 // see group.SkipCounter
}

// Decode extracts the records from a snapshot, for the node self.
func Decode(s registry.Snapshot, self ids.NodeID) Records {
	fenced, _ := registry.Get[uint32](s, registry.FenceKey(self))
	skipped, _ := registry.Get[uint32](s, registry.FenceKey(group.SkipCounter))
	layout, _ := registry.Get[placement.Layout](s, placement.LayoutKey)
	return Records{
		Layout:  layout,
		Skipped: skipped,
		Fenced:  fenced,
		Nodes:   decodeAll[ids.NodeID, NodeRecord](s, nodePrefix),
		Groups:  decodeAll[ids.Group, arbiter.Record](s, groupPrefix),
	}
}

func decodeAll[K ids.NodeID | ids.Group, T any](s registry.Snapshot, prefix string) map[K]T {
	all := map[K]T{}
	for _, key := range s.Keys(prefix) {
		id, err := strconv.ParseUint(strings.TrimPrefix(key, prefix), 10, 32)
		if v, ok := registry.Get[T](s, key); ok && err == nil {
			all[K(id)] = v
		}
	}
	return all
}

// differs reports whether two sizes differ by more than a quarter and by more than least.
func differs(a, b, least int64) bool { return max(a-b, b-a) > max(max(a, b)/4, least) }

// update returns the record to publish in place of r, and whether it is worth publishing. Small
// changes are not, and a capacity keeps its value so that they do not disturb the layout.
func (r NodeRecord) update(now NodeRecord) (NodeRecord, bool) {
	changed := r.Zone != now.Zone || r.Machine != now.Machine || !maps.Equal(r.Copied, now.Copied) ||
		!maps.Equal(r.Stale, now.Stale) || !maps.Equal(r.Failed, now.Failed) || !r.Report.sameAs(now.Report)
	for id, stored := range now.Stored {
		changed = changed || differs(r.Stored[id], stored, 16<<20) || differs(r.Saved[id], now.Saved[id], 16<<20)
	}
	now.Disks = slices.Clone(now.Disks)
	for i := range now.Disks {
		d := &now.Disks[i]
		if j := slices.IndexFunc(r.Disks, func(old DiskRecord) bool { return old.Number == d.Number }); j >= 0 {
			d.keep(r.Disks[j])
		}
	}
	changed = changed || !slices.EqualFunc(r.Disks, now.Disks, DiskRecord.equal)
	for _, sizes := range []map[ids.Subgroup]int64{r.Sizes, now.Sizes} {
		for sub := range sizes {
			changed = changed || differs(r.Sizes[sub], now.Sizes[sub], 256<<10)
		}
	}
	return now, changed
}

// estimateSizes estimates subgroups with their history from their current data and the size of the
// log that holds them. The log may also hold garbage, so the share of history is limited.
func estimateSizes(current map[ids.Subgroup]int64, log int64) map[ids.Subgroup]int64 {
	const unit = 64 << 10
	for _, size := range current {
		log -= size
	}
	sizes := map[ids.Subgroup]int64{}
	for sub, size := range current {
		history := min(max(log, 0)/int64(len(current)), max(size, 16<<20))
		size = (size + history) / unit * unit
		if size > 0 {
			sizes[sub] = size
		}
	}
	return sizes
}
