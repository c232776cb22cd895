package purge

import (
	"cmp"
	"context"
	"slices"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards/group"
	"dfs/shards/remote"
	"dfs/shards/router"
)

// freedPollPeriod is how often a replica looks whether the chunks of a file have been freed.
const freedPollPeriod = 250 * time.Millisecond

// freedMethod waits until the chunks of some files have lost the bytes that the files had replaced by their
// Before, and returns contents.FreedBy for each file.
const freedMethod remote.Method[freedRequest, []hlc.Timestamp] = "purge.freed"

type freedRequest struct {
	Subs  []ids.Subgroup      // the group's data shards
	Files []retain.PurgedFile // the result is 0 for those in other shards
}

// coverChunks raises the Before of the files that keep a name, as far as PG3 requires.
//
// Such a file loses the rows that have ended by its Before. Suppose that a secret in a large file is
// overwritten, and the file is purged a second later. The secret's chunk still has the secret as a
// current row, which the purge would not touch. So coverChunks waits until that row has ended too.
func coverChunks(ctx context.Context, r *router.Router, names index.Reader, files []retain.PurgedFile) error {
	if r.Format() < dataformat.Striping {
		return nil
	}
	var linked []*retain.PurgedFile
	for i, f := range files {
		if inode, _ := namespace.Stat(names, f.Ino); inode.Nlink > 0 {
			linked = append(linked, &files[i])
		}
	}
	for batch := range slices.Chunk(linked, retain.MaxPurge) {
		if err := remote.Retry(ctx, r, func() error { return coverBatch(ctx, r, batch) }); err != nil {
			return err
		}
	}
	return nil
}

func coverBatch(ctx context.Context, r *router.Router, files []*retain.PurgedFile) error {
	var asked []retain.PurgedFile
	for _, f := range files {
		asked = append(asked, *f)
	}
	groups, subs := dataOwners(r)
	answers, err := remote.Each(ctx, r, groups, func(ctx context.Context, g ids.Group) ([]hlc.Timestamp, error) {
		return freedMethod.Call(ctx, r, g, freedRequest{subs[g], asked}, subs[g]...)
	})
	for _, freed := range answers {
		for i, at := range freed {
			files[i].Before = max(files[i].Before, at)
			r.Observe(at) // a Before counts only up to the timestamp of the purge
		}
	}
	return err
}

func (s Service) serveFreed(ctx context.Context, r *group.Replica, q freedRequest) ([]hlc.Timestamp, error) {
	if err := catchUp(ctx, r, q.Subs); err != nil {
		return nil, err
	}
	now := r.Engine.Progress().Time
	freed := make([]hlc.Timestamp, len(q.Files))
	for i, f := range q.Files {
		sub := ids.ShardOf(f.Ino, r.Engine.DataShards())
		for done := !slices.Contains(q.Subs, sub); !done; {
			freed[i], done = contents.FreedBy(r.Index, sub, f.Ino, min(f.Before, now))
			if !done && (!remote.Owns(r, sub) || s.Router.Scheduler().Sleep(ctx, freedPollPeriod) != nil) {
				return nil, cmp.Or(ctx.Err(), error(errs.Moved))
			}
		}
	}
	return freed, r.Index.Err()
}
