package changefeed

import (
	"cmp"
	"context"

	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/retain"
	"dfs/shards/group"
	"dfs/shards/remote"
)

const (
	maxWatchers = 128       // requests in progress
	replyWeight = 256 << 10 // see weight; the last timestamp may add more
)

// Watch serves mountcall.Watch, except for its Path and the caller's permissions. A request without
// a Dir finds the starting point. Any other returns the next page of events, and waits for an
// operation if there is none. Unless root is 0, only events below that directory are returned.
// Watch fails with errs.Busy if there are too many watchers, and with errs.Stale if the changes are no
// longer retained.
func (f *Feed) Watch(ctx context.Context, req mountcall.WatchRequest, root ids.Ino) (mountcall.WatchReply, error) {
	reply := mountcall.WatchReply{Through: req.After}
	select {
	case f.watchers.slots <- struct{}{}:
		defer func() { <-f.watchers.slots }()
	default:
		return reply, hint.Add(errs.New(errs.Busy, "this node already has %d watchers", maxWatchers),
			"end one, or use another node")
	}
	if req.Dir == 0 {
		return f.begin(ctx, req)
	}
	if req.After <= 0 {
		return reply, errs.New(errs.Invalid, "the request has no cursor")
	}
	upTo, err := f.awaitOperation(ctx, req.After, pollTimeout)
	if err != nil || upTo <= req.After {
		return reply, err
	}
	page, err := f.scanAll(ctx, req.After, upTo)
	if err != nil {
		return reply, err
	}
	if page.First == 0 {
		return mountcall.WatchReply{Through: page.Through}, nil
	}
	return describeMethod.CallNamespace(ctx, f.router, describeRequest{
		From: page.First - 1, Through: page.Through, Ops: page.Ops, Dir: req.Dir, Root: root,
	})
}

// describeMethod returns the events that operations have caused below a directory. Its reply may
// cover only the first of them.
const describeMethod remote.Method[describeRequest, mountcall.WatchReply] = "changefeed.describe"

type describeRequest struct {
	From      hlc.Timestamp // precedes all operations, and must be retained
	Through   hlc.Timestamp
	Ops       []operation // those in (From, Through]; durable, ascending
	Dir, Root ids.Ino     // as for Watch
}

func serveDescribe(ctx context.Context, r *group.Replica, q describeRequest) (reply mountcall.WatchReply, _ error) {
	if n := len(q.Ops); n > 0 && q.Ops[n-1].At > r.Engine.Progress().Time {
		_ = r.Engine.Observe(q.Ops[n-1].At) // it may come from another group; if it is too far ahead, ReadAt says so
		if _, err := r.Engine.ReadAt(ctx, ids.Namespace, q.Ops[n-1].At); err != nil {
			return reply, err
		}
	}
	paths := pathFinder{top: q.Dir, root: q.Root}
	total := 0
	reply.Through = q.Through
	for i, o := range q.Ops {
		if total >= replyWeight && o.At > q.Ops[i-1].At {
			reply.Through = q.Ops[i-1].At
			break
		}
		names := retain.HistoricalReader(r.Index, o.At)
		paths.before = retain.HistoricalReader(r.Index, o.At-1)
		for _, c := range changesOf(r.Index, o) {
			if e := paths.event(names, &c); len(e.Names) > 0 {
				reply.Events = append(reply.Events, e)
				total += weight(e)
			}
		}
	}
	return reply, cmp.Or(r.Index.Err(), checkRetained(r, q.From))
}

// weight bounds the bytes of an encoded event.
func weight(e mountcall.WatchEvent) int {
	n := 128
	for _, name := range e.Names {
		n += 32 + 2*len(name.Path) + 21*len(name.Dirs)
	}
	return n
}
