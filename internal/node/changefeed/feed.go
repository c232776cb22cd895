package changefeed

import (
	"context"
	"errors"
	"time"

	"dfs/fusefs"
	"dfs/internal/control"
	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/index"
	"dfs/internal/timefmt"
	"dfs/namespace"
	"dfs/shards"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

const (
	pollTimeout = 20 * time.Second // how long Changes waits for an operation
	maxChanges  = 1000             // changes per response
	maxScanned  = 100_000          // operations scanned per response
	maxEntries  = 2000
	maxWatchers = 16 // less than the control socket's connection limit
)

// A Feed serves the change feed of one node. It is safe for concurrent use.
type Feed struct {
	engine      *shards.Node
	log         *versionlog.Log
	index       *index.Index
	wrapTimeout func(context.Context, error) error
	watchers    *watchers
}

// New returns a feed over the engine's log and index. The engine must not have started.
// WrapTimeout adds the cause to the error of a read that timed out.
func New(
	engine *shards.Node, log *versionlog.Log, x *index.Index, wrapTimeout func(context.Context, error) error,
) *Feed {
	f := &Feed{engine: engine, log: log, index: x, wrapTimeout: wrapTimeout, watchers: newWatchers()}
	engine.OnApply(func(ids.Subgroup, ids.NodeID, hlc.Timestamp, []byte) { f.watchers.wake() })
	return f
}

// Resolve returns the version and timestamp that req.Since or req.After names, by default the
// latest (control.CommandPosition). It waits until everything up to that point is durable, and
// fails with errs.Stale if the point is not retained.
func (f *Feed) Resolve(ctx context.Context, req control.Request) (*control.Position, error) {
	m := &control.Position{Version: req.After}
	if req.Since != "" {
		s, err := f.parseSpec(ctx, req.Since)
		if err != nil {
			return nil, err
		}
		m.Version, m.At = s.Version, s.At
		if s.Relative() {
			m.At = f.engine.Physical() - hlc.Timestamp(s.Back)
		}
	}
	var err error
	switch {
	case m.Version != 0:
		if m.At, err = f.engine.TimeOf(m.Version); err != nil {
			return nil, hint.Add(err, "dfs status prints the newest version")
		}
	case req.Since == "":
		m.Version, m.At = f.log.Last()
	}
	if _, err = f.engine.ReadAt(ctx, ids.Namespace, m.At); err != nil {
		return nil, f.wrapTimeout(ctx, err)
	}
	if m.Version == 0 {
		if m.Version, err = f.log.VersionAt(m.At); err != nil {
			return nil, err
		}
	}
	return m, f.checkRetained(m.At)
}

// parseSpec parses the syntax that follows "@t=". As in the mount, a snapshot name takes precedence
// over a time.
func (f *Feed) parseSpec(ctx context.Context, text string) (fusefs.Spec, error) {
	s, invalid := fusefs.ParseSpec(text, timefmt.Local())
	if invalid != nil { // a new snapshot may not have been applied here yet
		if _, err := f.engine.ReadLatest(ctx, ids.Namespace); err != nil {
			return s, f.wrapTimeout(ctx, err)
		}
	}
	if at, err := namespace.FindSnapshot(f.engine.Applied(ids.Namespace), text); err == nil {
		return fusefs.Spec{At: at}, nil
	}
	return s, invalid
}

func (f *Feed) checkRetained(t hlc.Timestamp) error {
	if f.engine.Retained().Has(t) {
		return nil
	}
	return hint.Add(errs.New(errs.Stale, "the history since %v is not fully retained", t.Time().Format(time.RFC3339)),
		"dfs retention")
}

// Entries returns a page of directory req.Ino as of req.At, starting after req.Name
// (control.CommandEntries). It fails with errs.Stale if that state is not retained.
func (f *Feed) Entries(ctx context.Context, req control.Request) (*control.Entries, error) {
	r, err := f.engine.ReadAt(ctx, ids.Namespace, req.At)
	if err != nil {
		return nil, f.wrapTimeout(ctx, err)
	}
	out := &control.Entries{}
	namespace.List(r, req.Ino, string(req.Name), func(name string, ino ids.Ino, t namespace.Type) bool {
		out.More = len(out.Entries) == maxEntries
		if !out.More {
			out.Entries = append(out.Entries, control.Entry{
				Name: []byte(name), Ino: ino, Dir: t == namespace.Directory,
			})
		}
		return !out.More
	})
	if f.thinned(req.Ino, req.At) {
		err := errs.New(errs.Stale, "the history of directory %d at %v was thinned", req.Ino, req.At)
		return nil, hint.Add(err, "dfs retention")
	}
	return out, f.checkRetained(req.At)
}

// errStopScan ends a log scan early.
var errStopScan = errors.New("enough")

// Changes returns a batch of the changes after a version, waiting up to pollTimeout for a new
// operation (control.CommandChanges). It fails with errs.Stale if the changes are no longer
// retained, and with errs.Busy if there are too many watchers.
func (f *Feed) Changes(ctx context.Context, after ids.Version) (*control.Changes, error) {
	select {
	case f.watchers.slots <- struct{}{}:
		defer func() { <-f.watchers.slots }()
	default:
		return nil, errs.New(errs.Busy, "this node already has %d watchers", maxWatchers)
	}
	timeout := time.NewTimer(pollTimeout)
	defer timeout.Stop()
	out := &control.Changes{Next: after}
	last, at := ids.Version(0), hlc.Timestamp(0)
	for {
		next := f.watchers.wait()
		last, at = f.log.Last()
		if last > after {
			break
		}
		select {
		case <-next:
		case <-timeout.C:
			return out, nil
		case <-ctx.Done(): // the client can retry after a restart
			return nil, errs.New(errs.Unavailable, "the node is stopping")
		}
	}
	// Report only operations that are durable and whose order is final.
	if _, err := f.engine.ReadAt(ctx, ids.Namespace, at); err != nil {
		return nil, f.wrapTimeout(ctx, err)
	}
	from, err := f.log.Find(after)
	if err != nil {
		from, _ = f.log.Locate(after + 1)
	}
	first, scanned := hlc.Timestamp(0), 0
	err = f.log.ScanMetadata(from, func(_ versionlog.LSN, r record.Record) error {
		h := r.Header()
		if h.Kind != record.Op || h.Version <= after {
			return nil
		}
		scanned++
		if h.Version > last || scanned > maxScanned || len(out.Changes) >= maxChanges {
			return errStopScan
		}
		if first == 0 {
			first = h.Timestamp
		}
		out.Next = h.Version
		out.Changes = append(out.Changes, f.changesOf(&h, r.Op())...)
		return nil
	})
	if err != nil && !errors.Is(err, errStopScan) {
		return nil, err
	}
	if _, horizon := f.log.CompactionHorizon(); after < horizon {
		err := errs.New(errs.Stale, "the changes after version %v are no longer retained, only those after %v",
			after, horizon)
		return nil, hint.Add(err, "dfs retention")
	}
	if first == 0 {
		return out, nil
	}
	return out, f.checkRetained(first - 1)
}
