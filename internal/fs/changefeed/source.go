package changefeed

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/streams"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards/group"
	"dfs/shards/remote"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// A source is the log of a local replica.
type source struct {
	*group.Replica
	log *versionlog.Log

	mu    sync.Mutex
	marks []mark // where recent scans began and ended, oldest first
}

// A mark is the position of an operation in the log.
type mark struct {
	at  hlc.Timestamp
	lsn versionlog.LSN
}

// Attach adds a local replica whose engine has not started. The caller must call detach once the
// engine has stopped.
func (f *Feed) Attach(r *group.Replica, log *versionlog.Log) (detach func()) {
	r.Engine.OnApply(func(_ ids.Subgroup, _ ids.NodeID, _ hlc.Timestamp, op []byte) {
		if inner, _, _ := group.Unwrap(op); !streams.IsOp(inner) {
			f.watchers.wake()
		}
	})
	f.sources.Store(r, &source{Replica: r, log: log})
	return func() { f.sources.Delete(r) }
}

// onSource registers a method of source.
func onSource[Request, Response any](
	f *Feed, m remote.Method[Request, Response], fn func(*source, context.Context, Request) (Response, error),
) {
	m.Handle(f.router, func(ctx context.Context, r *group.Replica, q Request) (none Response, _ error) {
		s, ok := f.sources.Load(r)
		if !ok {
			return none, errs.New(errs.Unavailable, "the replica of group %d is stopping", r.ID)
		}
		return fn(s.(*source), ctx, q)
	})
}

// headMethod returns the timestamp of a group's last logged operation. If the request is true, that
// is no earlier than any operation that has completed.
const headMethod remote.Method[bool, hlc.Timestamp] = "changefeed.head"

func (s *source) head(ctx context.Context, sync bool) (at hlc.Timestamp, err error) {
	if sync {
		err = s.Engine.Sync(ctx)
	}
	_, at = s.log.Last()
	return at, err
}

// versionMethod looks up a version of one group.
const versionMethod remote.Method[ids.Version, versionInfo] = "changefeed.version"

type versionInfo struct {
	At    hlc.Timestamp
	Files bool // the version is an operation on files that the group executed
}

func (s *source) version(_ context.Context, v ids.Version) (info versionInfo, err error) {
	if info.At, err = s.Engine.TimeOf(v); err != nil {
		return info, err
	}
	if lsn, err := s.log.Find(v); err == nil {
		if r, err := s.log.Metadata(lsn); err == nil {
			_, _, ok := group.Unwrap(r.Op())
			info.Files = ok && !group.Skipped(s.Index, info.At)
		}
	}
	return info, nil
}

const scanMethod remote.Method[scanRequest, scan] = "changefeed.scan"

type scanRequest struct {
	After, UpTo hlc.Timestamp
	Idle        bool // all operations of the group on files are known to be durable
}

// A scan holds a group's operations in the interval (scanRequest.After, Through] that may have
// changed something.
type scan struct {
	Ops      []operation
	First    hlc.Timestamp // of the first record in the interval, or 0
	Through  hlc.Timestamp
	LastMove uint64    // highest ID of a move from or to the group
	Gaps     []hlc.Gap // that end after scanRequest.After, in any subgroup of which the replica has rows
	// Absent has the subgroups whose gaps the replica cannot tell, because it has no complete copy.
	Absent []ids.Subgroup
}

// An operation is an executed operation of the filesystem.
type operation struct {
	Version ids.Version
	At      hlc.Timestamp
	Origin  ids.NodeID
	Sub     ids.Subgroup
	Op      []byte
}

// weight bounds the encoded size of an operation and for its changes.
func (o *operation) weight() int {
	const overhead, perInode = 512, 160
	if o.Sub != ids.Namespace {
		return overhead + perInode*len(changesOf(nil, *o))
	}
	return overhead*max(1, len(namespace.StepsOf(o.Op))) + 4*len(o.Op)
}

// errStopScan ends a log scan early.
var errStopScan = errors.New("enough")

// scan reports only operations that are durable and whose order is final (CF2).
func (s *source) scan(ctx context.Context, q scanRequest) (scan, error) {
	if !q.Idle {
		_ = s.Engine.Observe(q.UpTo) // if it is too far ahead, ReadAt says so
		if _, err := s.Engine.ReadAt(ctx, ids.Namespace, q.UpTo); err != nil {
			return scan{}, err
		}
	}
	out, err := s.read(q)
	if _, complete := s.log.LocateTime(q.After); err == nil && !complete {
		err = notRetained(q.After)
	}
	for sub := range ids.Subgroup(s.Engine.DataShards() + 1) {
		out.LastMove = max(out.LastMove, s.LastMove(sub))
		held := s.holds(sub)
		out.Gaps = append(out.Gaps, s.gaps(sub)...)
		if !held || !s.holds(sub) {
			out.Absent = append(out.Absent, sub)
		}
	}
	out.Gaps = slices.DeleteFunc(hlc.MergeGaps(out.Gaps), func(g hlc.Gap) bool {
		return !g.Overlaps(q.After, hlc.Latest)
	})
	return out, cmp.Or(err, s.Index.Err())
}

func (s *source) holds(sub ids.Subgroup) bool {
	state := s.State(sub)
	return state != group.Absent && state != group.Incoming
}

// gaps returns the intervals in which a subgroup may have missed operations.
func (s *source) gaps(sub ids.Subgroup) []hlc.Gap {
	rows := s.Index.At(sub, hlc.Latest)
	if sub == ids.Namespace {
		return retain.RulesOf(rows).Gaps()
	}
	gaps, _ := contents.Gaps(rows)
	return gaps
}

func (s *source) read(q scanRequest) (scan, error) {
	out := scan{Through: q.UpTo}
	scanned := 0
	weight := 0
	anySkipped := group.SkippedIn(s.Index, q.After, q.UpTo)
	var begin, end mark
	err := s.log.ScanMetadata(s.locate(q.After), func(lsn versionlog.LSN, r record.Record) error {
		switch h := r.Header(); {
		case h.Kind != record.Op:
		case h.Timestamp <= q.After:
			begin = mark{h.Timestamp, lsn}
		case h.Timestamp > q.UpTo:
			return errStopScan
		case scanned >= maxScanned || weight >= pageWeight:
			out.Through = h.Timestamp - 1
			return errStopScan
		default:
			scanned++
			if scanned == 1 {
				out.First = h.Timestamp
			}
			end = mark{h.Timestamp, lsn}
			op, origin, ok := group.Unwrap(r.Op())
			if !ok || !mayChange(h.Subgroup, op) || anySkipped && group.Skipped(s.Index, h.Timestamp) {
				return nil
			}
			if origin == 0 {
				origin = h.Origin
			}
			o := operation{h.Version, h.Timestamp, origin, h.Subgroup, bytes.Clone(op)}
			out.Ops = append(out.Ops, o)
			weight += o.weight()
		}
		return nil
	})
	if err != nil && !errors.Is(err, errStopScan) {
		return out, err
	}
	s.remember(begin, end)
	return out, s.Index.Err()
}

// locate returns a position in the log that precedes all operations after t.
func (s *source) locate(t hlc.Timestamp) versionlog.LSN {
	from, _ := s.log.LocateTime(t)
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, m := range s.marks {
		if m.at <= t {
			from = max(from, m.lsn)
		}
	}
	return from
}

func (s *source) remember(marks ...mark) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, m := range marks {
		if m.at != 0 {
			s.marks = append(slices.DeleteFunc(s.marks, func(o mark) bool { return o == m }), m)
		}
	}
	s.marks = s.marks[max(0, len(s.marks)-maxMarks):]
}
