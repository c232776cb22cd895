package orphans

import (
	"context"
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// A Record is an entry in the list of orphans.
type Record struct {
	Ino ids.Ino
	namespace.Orphan
}

// Round waives the orphans that this mount does not use. On the first member, Round also announces
// new orphans, and deletes the inodes that all members have waived. It then returns the records that
// are Gone, for which the caller must drop the contents and submit namespace.Dropped.
func (m *Mount) Round(ctx context.Context) (gone []Record, _ error) {
	members := m.cfg.Cluster.Members()
	if len(members) == 0 || members[0] != m.cfg.Cluster.Self() {
		_, err := m.waive(ctx)
		return nil, err
	}
	all, err := index.ReadValue(ctx, m.list)
	if err == nil {
		err = m.announce(ctx, all)
	}
	if err != nil {
		return nil, err
	}
	worked, err := m.waive(ctx)
	if err == nil && worked { // the exceptions may have changed
		all, err = index.ReadValue(ctx, m.list)
	}
	if err != nil {
		return nil, err
	}
	return m.reap(ctx, all)
}

// list returns the orphans in the applied state. That state may lag, but a later round finds the newer
// orphans.
func (m *Mount) list(ctx index.Scope) (all []Record) {
	namespace.Orphans(m.cfg.Cluster.Applied(ctx, ids.Namespace), 0, func(ino ids.Ino, o namespace.Orphan) bool {
		all = append(all, Record{ino, o})
		return true
	})
	return all
}

// announce submits an Announce if the last one does not cover all orphans.
func (m *Mount) announce(ctx context.Context, all []Record) error {
	last, err := index.ReadValue(ctx, func(ctx index.Scope) namespace.Announcement {
		return namespace.GetAnnouncement(m.cfg.Cluster.Applied(ctx, ids.Namespace))
	})
	if err == nil && slices.ContainsFunc(all, func(o Record) bool { return !o.Gone && o.Since >= last.At }) {
		_, err = m.cfg.Cluster.Do(ctx, namespace.Announce{Orphans: uint64(len(all))}.Encode())
	}
	return err
}

// reap deletes the orphans that all members have waived, and returns the records that are Gone.
func (m *Mount) reap(ctx context.Context, all []Record) (gone []Record, _ error) {
	// Take the members after the list. A mount that joins later cannot find these orphans by name.
	op := namespace.Reap{Members: m.cfg.Cluster.Members()}
	if len(all) == 0 || len(op.Members) == 0 {
		return nil, nil
	}
	for _, node := range m.cfg.Cluster.Absent() {
		if _, isMember := slices.BinarySearch(op.Members, node); !isMember {
			op.Absent = append(op.Absent, node)
		}
	}
	since := map[ids.Ino]hlc.Timestamp{}
	waived, err := index.ReadValue(ctx, func(ctx index.Scope) (waived []ids.Ino) {
		waives := namespace.GetWaivers(m.cfg.Cluster.Applied(ctx, ids.Namespace), op.Members, op.Absent)
		for _, o := range all {
			if o.Gone {
				gone = append(gone, o)
			} else if waives.Allow(o.Ino, o.Orphan) {
				waived = append(waived, o.Ino)
				since[o.Ino] = o.Since
			}
		}
		return waived
	})
	if err != nil {
		return nil, err
	}
	for batch := range slices.Chunk(waived, m.cfg.Batch) {
		op.Inos = batch
		body, err := m.cfg.Cluster.Do(ctx, op.Encode())
		if err != nil {
			return nil, err
		}
		res, err := namespace.DecodeReapResult(body)
		if err != nil {
			return nil, err
		}
		for _, ino := range res.Files {
			gone = append(gone, Record{ino, namespace.Orphan{Gone: true, Since: since[ino]}})
		}
	}
	return gone, nil
}
