package archive

import (
	"context"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"dfs/internal/fs/fsmachine"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/placement"
)

// rowCost estimates the bytes that a row takes on a disk. A replica has the row in its log and in its index.
func rowCost(key, value []byte) int64 { return 2 * int64(len(key)+len(value)+16) }

// A NoRoomError, of kind errs.NoSpace, says that a backup does not fit into a cluster. Sizes are bytes of one replica.
type NoRoomError struct {
	Best         placement.Assignment
	Total        int64
	LargestShard int64
}

func (e *NoRoomError) Error() string {
	d := e.Best.Fullest
	return fmt.Sprintf("the backup does not fit on disk %d of node %d", d.ID.Number, d.ID.Node)
}

// Unwrap returns errs.NoSpace.
func (e *NoRoomError) Unwrap() error { return errs.NoSpace }

// chooseOwners returns the group for each subgroup, or fails with a NoRoomError (BI3). The user
// thus learns that the backup does not fit before the cluster stops serving, and not after hours of
// copying. packs is from findNeeds.
func (r *restore) chooseOwners(ctx context.Context, packs []int) ([]ids.Group, error) {
	r.weighNames()
	loads := r.loads(packs)
	site, err := r.to.Survey(ctx)
	if err != nil {
		return nil, err
	}
	best := site.Fit(loads)
	if best.Fits() {
		return best.Owner, r.x.Err()
	}
	refusal := &NoRoomError{Best: best}
	sizes := make([]int64, r.Shards+1)
	for _, load := range loads {
		refusal.Total += load.Bytes
		for _, sub := range load.Subs {
			sizes[sub] += load.Bytes
		}
	}
	refusal.LargestShard = slices.Max(sizes)
	return nil, refusal
}

// weighNames adds up the rows of the namespace. Its two scans are much faster than Image.versions.
func (r *restore) weighNames() {
	r.names().Scan(nil, nil, func(key, value []byte) bool {
		r.rowCosts[ids.Namespace] += rowCost(key, value)
		return true
	})
	visible := fsmachine.Machine{}.Visible(r.x, r.names())
	r.x.Superseded(ids.Namespace, nil, nil, func(v index.Version) bool {
		if v.Since <= r.At && visible(ids.Namespace, v) {
			r.rowCosts[ids.Namespace] += rowCost(v.Key, v.Value)
		}
		return true
	})
}

// loads returns the bytes of each subgroup's rows, and the bytes of the blobs for each set of
// shards that share them. A shared blob takes space once in each group that owns any of those
// shards, so the total depends on the choice of owners.
func (r *restore) loads(packs []int) (loads []placement.Load) {
	for sub, bytes := range r.rowCosts {
		if bytes > 0 {
			loads = append(loads, placement.Load{Subs: []ids.Subgroup{ids.Subgroup(sub)}, Bytes: bytes})
		}
	}
	bySharers := map[string]*placement.Load{}
	var key []byte
	for _, number := range packs {
		for _, n := range r.needsOf(number, 0) {
			slices.Sort(n.subs)
			key = key[:0]
			for _, sub := range n.subs {
				key = binary.AppendUvarint(key, uint64(sub))
			}
			if bySharers[string(key)] == nil {
				bySharers[string(key)] = &placement.Load{Subs: n.subs}
			}
			bySharers[string(key)].Bytes += int64(n.blob.len)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(bySharers)) {
		loads = append(loads, *bySharers[key])
	}
	return loads
}

// owners returns the groups that import a blob.
func (r *restore) owners(n need) (groups []ids.Group) {
	for _, sub := range n.subs {
		if !slices.Contains(groups, r.owner[sub]) {
			groups = append(groups, r.owner[sub])
		}
	}
	return groups
}
