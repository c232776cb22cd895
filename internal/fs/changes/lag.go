package changes

import (
	"cmp"
	"fmt"
	"slices"
	"sync"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/command"
	"dfs/internal/fs/held"
	"dfs/internal/fs/state"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// FindLag serves mountcall.FindLag. The namespace must have the changes that any mount had queued when
// the call began. awaitWrites must wait for the writes that any mount has buffered.
//
// FindLag reports nothing for a snapshot, which has waited for the calls before it. Nor can it report
// anything once retention has thinned the moments after the given one.
func FindLag(c *command.Call, awaitWrites func(), req mountcall.LagRequest) (reply mountcall.LagReply, err error) {
	names, err := command.SplitPath(req.Path)
	if err != nil {
		return reply, err
	}
	if err := cmp.Or(c.Admit(), c.History.CheckMoment(c.Ctx, req.At)); err != nil {
		return reply, err
	}
	isSnapshot := retain.SnapshotAt(c.Store.Applied(c.Ctx, ids.Namespace), req.At) != 0
	if isSnapshot || req.At < c.Store.Retained(c.Ctx).From {
		return reply, nil
	}
	// The wait for writes gives up on a group that is down, but the search waits for the groups that it
	// reads. Writes may arrive once such a group is back, so a second search follows.
	for range 2 {
		end := hlc.Latest
		if isAnyShardDown(c) { // a replica may serve old moments even so, but not the present
			end = req.At + held.MaxDelay
		}
		isPast := end < c.Store.Physical()
		if !isPast {
			awaitWrites()
		}
		stalled := end != hlc.Latest || isAnyShardDown(c)
		reply, err = searchLag(c, req, names, end)
		if isPast {
			reply.Doubt = cmp.Or(reply.Doubt, fmt.Sprintf("a group is down, so the search has ended at %v", end))
		}
		if err != nil || !stalled || isPast && isAnyShardDown(c) {
			break
		}
	}
	return reply, err
}

func isAnyShardDown(c *command.Call) bool {
	return slices.ContainsFunc(state.DataShards(c.Store), func(sub ids.Subgroup) bool {
		outage, _ := c.Store.Outage(sub)
		return outage > 0
	})
}

// searchLag searches up to end or the present. It tries the directories on the path in the same order as
// command.Call.LookupAt.
func searchLag(
	c *command.Call, req mountcall.LagRequest, names []string, end hlc.Timestamp,
) (none mountcall.LagReply, _ error) {
	now, err := c.History.Present(c.Ctx)
	if err != nil {
		return none, err
	}
	then, err := c.Reads.NamespaceAt(c.Ctx, req.At)
	if err != nil {
		return none, err
	}
	latest := c.Store.Applied(c.Ctx, ids.Namespace)
	live, err := c.WalkLive(latest, names)
	if err != nil {
		return none, err
	}
	until := max(min(now, end), req.At)
	search := held.NewSearch(lagSource{c, newInodeFilter(c, req.At-1, until), new(sync.Map)}, then, req.At, until)
	first := req.Followed
	if first < 0 || first >= len(live) || live[first].Type != namespace.Directory {
		first = 0
	}
	for i := first; i < len(live) && live[i].Type == namespace.Directory; i++ {
		dir := command.Entry{Type: namespace.Directory}
		since := req.At
		dir.Ino, err = c.Viewer.HistoricalDir(then, live[i].Ino)
		if err != nil { // a late call may have created the directory
			inode, _ := namespace.Stat(latest, live[i].Ino)
			if inode.BirthTime() > int64(req.At) || inode.Btime > int64(until) {
				continue
			}
			dir.Ino = live[i].Ino
			since = max(since, hlc.Timestamp(inode.Btime))
		}
		dir.Dir = c.History.ParentOf(c.Store.Before(c.Ctx, ids.Namespace, since+1), dir.Ino)
		if c.Viewer.CheckSearch(dir.Dir, since) != nil {
			continue
		}
		found, err := search.Path(dir, since, names[i:])
		if err != nil {
			return none, err
		}
		if found {
			break
		}
	}
	return search.Result(), c.Ctx.Err()
}

// lagSource is the held.Source of a call.
type lagSource struct {
	c       *command.Call
	changed *inodeFilter
	final   *sync.Map // the subgroups that are known to have all operations of the interval
}

func (s lagSource) Get(sub ids.Subgroup, key []byte, at hlc.Timestamp) ([]byte, bool) {
	return s.c.Store.Before(s.c.Ctx, sub, at+1).Get(key)
}

func (s lagSource) History(sub ids.Subgroup, key []byte, fn func(hlc.Timestamp, []byte, bool) bool) {
	if _, known := s.final.Load(sub); !known {
		if _, err := s.c.Reads.AsOf(s.c.Ctx, sub, s.changed.until); err != nil {
			s.c.Ctx.Fail(err)
			return
		}
		s.final.Store(sub, true)
	}
	s.c.Store.History(s.c.Ctx, sub, key, fn)
}

func (s lagSource) ChangedKeys(sub ids.Subgroup, from, to []byte, after, until hlc.Timestamp, fn func([]byte) bool) {
	s.c.Store.ChangedKeys(s.c.Ctx, sub, from, to, after, until, fn)
}

func (s lagSource) DataShard(ino ids.Ino) ids.Subgroup { return s.c.Store.DataShard(ino) }

func (s lagSource) Changed(entries []command.Entry) ([]command.Entry, error) {
	err := cmp.Or(s.changed.load(entries), s.c.Ctx.Err())
	return slices.DeleteFunc(entries, func(e command.Entry) bool { return !s.changed.has(e.Ino) }), err
}

func (s lagSource) May(dir command.Entry, at hlc.Timestamp, want namespace.Right) bool {
	then, err := s.c.Reads.NamespaceAt(s.c.Ctx, at)
	return err == nil && s.c.Reads.Readable(s.c.Ctx, dir.Ino, at, retain.Metadata) && s.c.MayUse(then, at, dir, want)
}

func (s lagSource) Each(count int, fn func(int)) {
	_ = state.InParallel(s.c.Store.Scheduler(), count, func(i int) error { // a failed read fails the call
		fn(i)
		return nil
	})
}
