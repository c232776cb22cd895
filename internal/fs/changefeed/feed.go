package changefeed

import (
	"cmp"
	"context"
	"sync"
	"time"

	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/retain"
	"dfs/shards/group"
	"dfs/shards/placement"
	"dfs/shards/router"
)

const (
	pollTimeout = 2 * time.Second        // how long Watch waits for an operation; below the timeout of a client
	pollPeriod  = 100 * time.Millisecond // how often it asks remote groups meanwhile
	pageWeight  = 768 << 10              // see operation.weight; the last operation may add as much
	maxScanned  = 100_000                // operations of one group scanned per response
	maxMarks    = 64                     // positions that a source remembers
)

// A Feed serves the change feed on one node. It is safe for concurrent use. Its methods wait while
// a group is unavailable, and fail with errs.Interrupted if their context ends.
type Feed struct {
	router   *router.Router
	layout   func() placement.Layout
	watchers *watchers
	sources  sync.Map // *source by *group.Replica
}

// New returns a feed, and registers its methods with the router. layout returns a recent durable
// layout without blocking.
func New(r *router.Router, layout func() placement.Layout) *Feed {
	f := &Feed{router: r, layout: layout, watchers: newWatchers()}
	onSource(f, headMethod, (*source).head)
	onSource(f, versionMethod, (*source).version)
	onSource(f, scanMethod, (*source).scan)
	describeMethod.Handle(r, serveDescribe)
	return f
}

// begin returns the starting point of a watch, and the timestamp of the latest operation. It waits
// until everything up to the starting point is durable, and fails with errs.Stale if that is not
// retained.
func (f *Feed) begin(ctx context.Context, req mountcall.WatchRequest) (reply mountcall.WatchReply, err error) {
	if reply.Newest, err = f.newest(ctx, true); err != nil {
		return reply, err
	}
	at := cmp.Or(req.After, reply.Newest)
	if req.Version != 0 {
		at, err = f.timeOf(ctx, req.Version)
	} else if req.After != 0 { // rejects the future, and times before the beginning
		err = f.router.AwaitAt(ctx, ids.Namespace, at)
	}
	if err == nil {
		_, err = describeMethod.CallNamespace(ctx, f.router, describeRequest{From: at})
	}
	if err == nil { // no group may stamp a later operation at or before this point
		_, err = f.scanAll(ctx, at, at)
	}
	reply.Through = at
	return reply, err
}

// timeOf returns the timestamp of a version of the namespace's group. A watch that ran before the
// cluster had several groups has printed versions of the first group, so those count too.
func (f *Feed) timeOf(ctx context.Context, v ids.Version) (hlc.Timestamp, error) {
	current, err := versionMethod.CallNamespace(ctx, f.router, v)
	if kind := errs.KindOf(err); kind != errs.OK && kind != errs.NotFound && kind != errs.Stale {
		return 0, err
	}
	var old versionInfo
	if f.layout().OwnerOf(ids.Namespace) != group.First {
		old, _ = versionMethod.Call(ctx, f.router, group.First, v)
	}
	switch {
	case old.Files && current.Files && old.At != current.At:
		err := errs.New(errs.Invalid, "version %v is ambiguous: it is %v in group 1 and %v in the namespace's",
			v, old.At, current.At)
		return 0, hint.Add(err, "pass one of these times to --after")
	case old.Files:
		return old.At, nil
	case err != nil:
		return 0, hint.Add(err, "dfs status -v prints the newest version")
	}
	return current.At, ctx.Err()
}

// checkRetained fails unless t and all later timestamps are retained. r must own the namespace.
func checkRetained(r *group.Replica, t hlc.Timestamp) error {
	if retain.RulesOf(r.Engine.Applied(ids.Namespace)).PreservesAllSince(t) {
		return nil
	}
	return hint.Add(errs.New(errs.Stale, "the history since %v is not fully retained", t.Time().Format(time.RFC3339)),
		"dfs retention")
}

func notRetained(after hlc.Timestamp) error {
	return hint.Add(errs.New(errs.Stale, "the changes after %v are no longer retained", after), "dfs retention")
}

func forgotten(after, from hlc.Timestamp) error {
	err := errs.New(errs.Stale, "the changes after %v are no longer retained: a group's log was deleted", after)
	return hint.Add(err, "the changes are complete from here on: dfs watch --after %v DIR", from)
}

func missed(g hlc.Gap) error {
	err := errs.New(errs.Stale, "the changes between %v and %v are unknown, because replicas were lost",
		g.After, g.Before)
	return hint.Add(err, "rescan the directory, and then continue with: dfs watch --after %v DIR", g.Before)
}

// awaitOperation returns the timestamp of the newest operation once that exceeds after, or when
// wait has passed.
func (f *Feed) awaitOperation(ctx context.Context, after hlc.Timestamp, wait time.Duration) (hlc.Timestamp, error) {
	timeout := time.NewTimer(wait)
	defer timeout.Stop()
	for {
		applied := f.watchers.wait()
		at, err := f.newest(ctx, false)
		if err != nil || at > after {
			return at, err
		}
		select {
		case <-applied:
		case <-time.After(pollPeriod):
		case <-timeout.C:
			return at, nil
		case <-ctx.Done(): // the client can retry after a restart
			return 0, errs.New(errs.Unavailable, "the node is stopping")
		}
	}
}
