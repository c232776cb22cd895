package changefeed

import (
	"context"
	"sync"
	"time"

	"dfs/fusefs"
	"dfs/internal/control"
	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/node/remote"
	"dfs/internal/timefmt"
	"dfs/namespace"
	"dfs/shards/group"
	"dfs/shards/placement"
	"dfs/shards/router"
)

const (
	pollTimeout = 20 * time.Second       // how long Changes waits for an operation
	pollPeriod  = 100 * time.Millisecond // how often it asks remote groups meanwhile
	pageWeight  = 768 << 10              // see operation.weight; the last operation may add as much
	maxScanned  = 100_000                // operations of one group scanned per response
	maxEntries  = 2000
	maxWatchers = 16 // less than the control socket's connection limit
)

// A Feed serves the change feed on one node. It is safe for concurrent use. Its methods wait while
// a group is unavailable, and fail with errs.Interrupted if their context ends.
type Feed struct {
	router   *router.Router
	layout   func() placement.Layout
	physical func() hlc.Timestamp
	watchers *watchers
	sources  sync.Map // *source by *group.Replica
}

// New returns a feed, and registers its methods with the router. layout returns a recent durable
// layout without blocking, and physical the time of the wall clock.
func New(r *router.Router, layout func() placement.Layout, physical func() hlc.Timestamp) *Feed {
	f := &Feed{router: r, layout: layout, physical: physical, watchers: newWatchers()}
	onSource(f, headMethod, (*source).head)
	onSource(f, versionMethod, (*source).version)
	onSource(f, scanMethod, (*source).scan)
	snapshotMethod.Handle(r, serveSnapshot)
	entriesMethod.Handle(r, serveEntries)
	describeMethod.Handle(r, serveDescribe)
	return f
}

// Resolve returns the timestamp that req.Since or req.After names, by default that of the latest
// operation (control.CommandPosition). It waits until everything up to that point is durable, and
// fails with errs.Stale if the point is not retained.
func (f *Feed) Resolve(ctx context.Context, req control.Request) (_ *control.Position, err error) {
	spec := fusefs.Spec{Version: req.After}
	if req.Since != "" {
		if spec, err = f.parseSpec(ctx, req.Since); err != nil {
			return nil, err
		}
	}
	at := spec.At
	switch {
	case spec.Relative():
		at = f.physical() - hlc.Timestamp(spec.Back)
	case spec.Version != 0:
		at, err = f.timeOf(ctx, spec.Version)
	case req.Since == "":
		at, err = f.newest(ctx, true)
	}
	if err == nil && req.Since != "" { // rejects the future, and times before the beginning
		_, err = f.router.ReadAt(ctx, ids.Namespace, at)
	}
	if err == nil {
		_, err = describeMethod.CallNamespace(ctx, f.router, describeRequest{From: at})
	}
	if err == nil { // no group may stamp a later operation at or before this point
		_, err = f.scanAll(ctx, at, at)
	}
	if err != nil {
		return nil, err
	}
	return &control.Position{At: at}, nil
}

// timeOf returns the timestamp of a version of the namespace's group. A watch that ran before the
// cluster had several groups has printed versions of the root group, so those count too.
func (f *Feed) timeOf(ctx context.Context, v ids.Version) (hlc.Timestamp, error) {
	current, err := versionMethod.CallNamespace(ctx, f.router, v)
	if kind := errs.KindOf(err); kind != errs.OK && kind != errs.NotFound && kind != errs.Stale {
		return 0, err
	}
	switch old, _ := versionMethod.Call(ctx, f.router, group.Root, v); {
	case old.Files && current.Files && old.At != current.At:
		err := errs.New(errs.Invalid, "version %v is ambiguous: it is %v in the root group and %v in the namespace's",
			v, old.At, current.At)
		return 0, hint.Add(err, "pass one of these times to --after")
	case old.Files:
		return old.At, nil
	case err != nil:
		return 0, hint.Add(err, "dfs status prints the newest version")
	}
	return current.At, ctx.Err()
}

// snapshotMethod returns the timestamp of a snapshot, or 0.
const snapshotMethod remote.Method[snapshotRequest, hlc.Timestamp] = "changefeed.snapshot"

type snapshotRequest struct {
	Name   []byte
	Latest bool // a snapshot that is not yet applied on the replica counts too
}

// parseSpec parses the syntax that follows "@t=". As in the mount, a snapshot name takes precedence
// over a time.
func (f *Feed) parseSpec(ctx context.Context, text string) (fusefs.Spec, error) {
	s, invalid := fusefs.ParseSpec(text, timefmt.Local())
	at, err := snapshotMethod.CallNamespace(ctx, f.router, snapshotRequest{[]byte(text), invalid != nil})
	if err != nil || at != 0 {
		return fusefs.Spec{At: at}, err
	}
	return s, invalid
}

func serveSnapshot(ctx context.Context, r *group.Replica, q snapshotRequest) (hlc.Timestamp, error) {
	if q.Latest {
		if _, err := r.Engine.ReadLatest(ctx, ids.Namespace); err != nil {
			return 0, err
		}
	}
	if at, err := namespace.FindSnapshot(r.Engine.Applied(ids.Namespace), string(q.Name)); err == nil {
		return at, nil
	}
	return 0, nil
}

// checkRetained fails unless t is retained. r must own the namespace.
func checkRetained(r *group.Replica, t hlc.Timestamp) error {
	if r.Engine.Retained().Has(t) {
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

const entriesMethod remote.Method[control.Request, *control.Entries] = "changefeed.entries"

// Entries returns a page of directory req.Ino as of req.At, starting after req.Name
// (control.CommandEntries). It fails with errs.Stale if that state is not retained.
func (f *Feed) Entries(ctx context.Context, req control.Request) (*control.Entries, error) {
	return entriesMethod.CallNamespace(ctx, f.router, req)
}

func serveEntries(ctx context.Context, r *group.Replica, req control.Request) (*control.Entries, error) {
	_ = r.Engine.Observe(req.At) // it may come from another group; if it is too far ahead, ReadAt says so
	names, err := r.Engine.ReadAt(ctx, ids.Namespace, req.At)
	if err != nil {
		return nil, err
	}
	out := &control.Entries{}
	namespace.List(names, req.Ino, string(req.Name), func(name string, ino ids.Ino, t namespace.Type) bool {
		out.More = len(out.Entries) == maxEntries
		if !out.More {
			out.Entries = append(out.Entries, control.Entry{
				Name: []byte(name), Ino: ino, Dir: t == namespace.Directory,
			})
		}
		return !out.More
	})
	if thinned(r.Index, req.Ino, req.At) {
		err := errs.New(errs.Stale, "the history of directory %d at %v was thinned", req.Ino, req.At)
		return nil, hint.Add(err, "dfs retention")
	}
	return out, checkRetained(r, req.At)
}

// Changes returns a page of the changes after a timestamp, waiting up to pollTimeout for a new
// operation (control.CommandChanges). It fails with errs.Stale if the changes are no longer
// retained, and with errs.Busy if there are too many watchers.
func (f *Feed) Changes(ctx context.Context, after hlc.Timestamp) (*control.Changes, error) {
	if after <= 0 {
		return nil, hint.Add(errs.New(errs.Invalid, "this dfs watch is older than the node"), "start it again")
	}
	select {
	case f.watchers.slots <- struct{}{}:
		defer func() { <-f.watchers.slots }()
	default:
		return nil, errs.New(errs.Busy, "this node already has %d watchers", maxWatchers)
	}
	upTo, err := f.awaitOperation(ctx, after)
	if err != nil || upTo <= after {
		return &control.Changes{Through: after}, err
	}
	page, err := f.scanAll(ctx, after, upTo)
	if err != nil || page.First == 0 {
		return &control.Changes{Through: page.Through}, err
	}
	changes, err := describeMethod.CallNamespace(ctx, f.router, describeRequest{From: page.First - 1, Ops: page.Ops})
	return &control.Changes{Changes: changes, Through: page.Through}, err
}

// awaitOperation returns the timestamp of the newest operation once that exceeds after, or when
// pollTimeout has passed.
func (f *Feed) awaitOperation(ctx context.Context, after hlc.Timestamp) (hlc.Timestamp, error) {
	timeout := time.NewTimer(pollTimeout)
	defer timeout.Stop()
	for {
		applied := f.watchers.wait()
		at, err := f.newest(ctx, false)
		if err != nil || at > after {
			return at, err
		}
		var poll <-chan time.Time
		if !f.router.Direct() || f.layout().Split() {
			poll = time.After(pollPeriod)
		}
		select {
		case <-applied:
		case <-poll:
		case <-timeout.C:
			return at, nil
		case <-ctx.Done(): // the client can retry after a restart
			return 0, errs.New(errs.Unavailable, "the node is stopping")
		}
	}
}
