package purge

import (
	"cmp"
	"context"
	"slices"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/reclaim"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards/group"
	"dfs/shards/remote"
)

// freedMethod deletes the rows of the data that some files had stopped using by their Before. For each file, it
// returns the Before that the purge needs. That is the present in place of hlc.Latest, and otherwise differs only
// for undated history.
const freedMethod remote.Method[freedRequest, []hlc.Timestamp] = "purge.freed"

type freedRequest struct {
	Subs  []ids.Subgroup      // the group's data shards
	Files []retain.PurgedFile // the result is 0 for those in other shards
	// DatedSince is the result of Service.datedSince.
	DatedSince hlc.Timestamp `cbor:",omitempty"`
}

// free prepares the purge of the files that keep a part of their history, and may change their Before. It returns
// the files that lose history after their former Before.
//
// Such a file loses the data that it had stopped using by its Before. But garbage collection only erases rows that are
// deleted. Suppose that a file with a secret is emptied, moved aside and purged, all within a second. The secret
// is then still in the current rows of a garbage generation or a chunk. So free deletes those rows first (PG3).
func (s Service) free(
	ctx context.Context, r *group.Replica, files []retain.PurgedFile,
) (extended map[ids.Ino]hlc.Gap, _ error) {
	names := r.Index.At(ids.Namespace, hlc.Latest)
	var partial []*retain.PurgedFile
	for i, f := range files {
		if inode, _ := namespace.Stat(names, f.Ino); inode.Nlink > 0 || f.Partly {
			partial = append(partial, &files[i])
		}
	}
	if len(partial) == 0 {
		return nil, nil
	}
	datedSince, err := s.datedSince(ctx)
	if err != nil {
		return nil, err
	}
	extended = map[ids.Ino]hlc.Gap{}
	for batch := range slices.Chunk(partial, retain.MaxPurge) {
		var asked []retain.PurgedFile
		for _, f := range batch {
			asked = append(asked, *f)
			if datedSince != 0 {
				continue
			}
			// The replica that answers may be of release 0.2.0, which prunes nothing for a purge.
			if err := s.collector(r).Free(ctx, f.Ino, min(f.Before, r.Engine.Progress().Time)); err != nil {
				return nil, err
			}
		}
		answers, err := askDataOwners(ctx, s.Router, freedMethod, func(subs []ids.Subgroup) freedRequest {
			return freedRequest{subs, asked, datedSince}
		})
		if err != nil {
			return nil, err
		}
		for i, f := range batch {
			var needed hlc.Timestamp
			for _, answer := range answers {
				needed = max(needed, answer[i])
			}
			s.Router.Observe(needed) // a Before counts only up to the timestamp of the purge
			if needed > f.Before {
				extended[f.Ino] = hlc.Gap{After: f.Before - 1, Before: needed}
			}
			if needed > f.Before || f.Before == hlc.Latest {
				f.Before = needed
			}
		}
	}
	return extended, nil
}

func (s Service) serveFreed(ctx context.Context, r *group.Replica, q freedRequest) ([]hlc.Timestamp, error) {
	if err := catchUp(ctx, r, q.Subs); err != nil {
		return nil, err
	}
	now := r.Engine.Progress().Time
	collector := s.collector(r)
	needed := make([]hlc.Timestamp, len(q.Files))
	for i, f := range q.Files {
		sub := ids.ShardOf(f.Ino, r.Engine.DataShards())
		if !slices.Contains(q.Subs, sub) {
			continue
		}
		if f.Before == hlc.Latest {
			f.Before = now
		}
		// A write that is still on its way may get a timestamp before the file has left the path.
		err := awaitFinal(ctx, r, sub, f.Before)
		if err == nil {
			err = collector.Free(ctx, f.Ino, f.Before)
		}
		if err == nil {
			needed[i], err = s.coverUndated(ctx, r, f, q.DatedSince)
		}
		if err != nil {
			return nil, err
		}
	}
	return needed, awaitDeletions(ctx, r, q.Subs)
}

// forgottenMethod deletes the rows of all data in some shards that files had stopped using by a timestamp.
const forgottenMethod remote.Method[forgottenRequest, struct{}] = "purge.forgotten"

type forgottenRequest struct {
	Subs []ids.Subgroup // the group's data shards
	By   hlc.Timestamp
}

// freeForgotten deletes the rows of the data from the time for which history may have no trace of the path.
//
// Suppose that a file with a secret is emptied and moved away in a directory without history, and Prune is late.
// Nothing leads from the path to the file any more. But the secret has expired, so the erasure that follows
// any purge takes the secret once its rows are deleted (PG3).
func (s Service) freeForgotten(ctx context.Context, p *plan) error {
	if s.Router.Format() < dataformat.EndTimes { // a replica may be of release 0.2.0
		return nil
	}
	until := p.forgottenUntil()
	_, err := askDataOwners(ctx, s.Router, forgottenMethod, func(subs []ids.Subgroup) forgottenRequest {
		return forgottenRequest{subs, until}
	})
	return err
}

func (s Service) serveForgotten(ctx context.Context, r *group.Replica, q forgottenRequest) (none struct{}, _ error) {
	if err := catchUp(ctx, r, q.Subs); err != nil {
		return none, err
	}
	for _, sub := range q.Subs {
		for _, ino := range contents.Unfreed(r.Index.At(sub, hlc.Latest), q.By) {
			if err := s.collector(r).Free(ctx, ino, q.By); err != nil {
				return none, err
			}
		}
	}
	return none, cmp.Or(r.Index.Err(), awaitDeletions(ctx, r, q.Subs))
}

// awaitDeletions waits until no crash can bring back a row that has been deleted in some shards.
func awaitDeletions(ctx context.Context, r *group.Replica, subs []ids.Subgroup) error {
	err := catchUp(ctx, r, subs)
	if err == nil && len(subs) > 0 {
		err = awaitFinal(ctx, r, subs[0], r.Engine.Progress().Time)
	}
	if err == nil && !remote.Owns(r, subs...) {
		err = errs.Moved
	}
	return err
}

func (s Service) collector(r *group.Replica) reclaim.Collector {
	return reclaim.Collector{Router: s.Router, Physical: r.Engine.Physical}
}

// awaitFinal waits until no operation of a shard up to a timestamp can arrive or be lost.
func awaitFinal(ctx context.Context, r *group.Replica, sub ids.Subgroup, at hlc.Timestamp) error {
	if err := r.Engine.Observe(at); err != nil {
		return err
	}
	if _, err := r.Engine.ReadAt(ctx, sub, at); errs.KindOf(err) != errs.BeforeBeginning {
		return err
	}
	return nil
}
