package gateway

import (
	"context"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/wire"
)

// StartsReads reports whether a replica may begin to serve a reader. A reader that has begun may finish on
// a sealed copy, but none may begin there. Suppose that a subgroup moves from group A to B, where a mount
// writes to it, and then back to A. If the mount's routes name A again before A has replaced its old
// copy, a reader of that copy would miss the mount's own write.
func StartsReads(replica *group.Replica, sub ids.Subgroup) bool {
	return replica.State(sub) == group.Owned
}

// IsReadable reports whether the rows of a subgroup that were just read from a replica are valid. A
// failed index reports rows as absent, which a caller would take for a missing file or a hole. So
// IsReadable also stops a replica whose index has failed.
func IsReadable(replica *group.Replica, sub ids.Subgroup) bool {
	if err := replica.Index.Err(); err != nil {
		replica.Engine.Abandon(err)
		return false
	}
	return replica.State(sub).Readable()
}

// RowsOf returns the state of a replica that a read with some flags sees.
func RowsOf(replica *group.Replica, sub ids.Subgroup, at hlc.Timestamp, f wire.Flags) index.Reader {
	if f&wire.FlagHistorical != 0 {
		return replica.Application().ReadAt(replica.Index, sub, at)
	}
	return replica.Index.At(sub, at)
}

// EachRow calls fn for the rows of a replica that q selects, until fn returns false. rows is the
// state that q reads. A row is valid only during the call.
func EachRow(replica *group.Replica, rows index.Reader, q *wire.Request, fn func(group.Row) bool) {
	switch q.Verb {
	case wire.VerbGet:
		if value, ok := rows.Get(q.Key); ok {
			fn(group.Row{Key: q.Key, Value: value})
		}
	case wire.VerbLast:
		if key, value, ok := rows.Last(q.Key, q.End); ok {
			fn(group.Row{Key: key, Value: value})
		}
	case wire.VerbScan:
		rows.Scan(q.Key, q.End, func(key, value []byte) bool { return fn(group.Row{Key: key, Value: value}) })
	case wire.VerbHistory:
		replica.Index.History(q.Sub, q.Key, func(since hlc.Timestamp, value []byte, deleted bool) bool {
			return since > q.At || fn(group.Row{Key: q.Key, Value: value, Since: since, Deleted: deleted})
		})
	case wire.VerbChangedKeys:
		replica.Index.ChangedKeys(q.Sub, q.Key, q.End, q.After, q.At, func(key []byte) bool {
			return fn(group.Row{Key: key})
		})
	case wire.VerbHistoryKeys:
		replica.Index.HistoryKeys(q.Sub, q.Key, q.End, func(key []byte) bool { return fn(group.Row{Key: key}) })
	}
}

// ReadData fills ranges from a replica's log; see repair.Repairer.ReadRanges.
type ReadData = func([]shards.DataRange) error

// DataReader returns the ReadData of a local replica.
func (g *Gateway) DataReader(ctx context.Context, replica *group.Replica) ReadData {
	if g.cfg.Scheduler == nil {
		return func(ranges []shards.DataRange) error { return replica.Engine.Data().ReadRanges(ctx, ranges) }
	}
	return func(ranges []shards.DataRange) error {
		for _, rest := range replica.Engine.Data().ReadNearby(ranges) {
			read := replica.Engine.Data().ReadDataAsync(rest.LSN, rest.Off, rest.P)
			g.cfg.Scheduler.Expect(ctx, read.Ready)
			if err := read.Wait(ctx); err != nil {
				return err
			}
		}
		return nil
	}
}
