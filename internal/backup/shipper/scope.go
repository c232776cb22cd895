package shipper

import (
	"cmp"
	"context"
	"iter"
	"maps"
	"slices"

	"dfs/internal/backup/format"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/rpc"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards/group"
	"dfs/shards/remote"
)

// A shard knows no paths, so a run asks the namespace which files are in excluded directories. This
// file has the namespace's side, and selection.go has the run's side. A file is included while it
// has a name outside of the excluded directories.
//
// Nobody records which data a chain lacks. The answers follow from the history of the links, the
// rows that give each inode its names. Where the cluster has discarded that history, the run
// assumes that the chain lacks the file's data. At worst, the data is then uploaded twice.

// A period is what a run adds to some keys of a chain: the time after After, up to Cut.
type period struct {
	Chain      format.Chain
	After, Cut hlc.Timestamp
}

// A standing says how a file relates to the excluded directories. For a directory, it describes the entries.
type standing struct {
	_ struct{} `cbor:",toarray"`
	// Until is the end of the last time during which the file was included. It is hlc.Latest if the
	// file is included at the cut, and 0 if the file never was. The chain needs the data of the
	// versions that began before Until. For example, a file that moves into an excluded directory
	// at 10:00:30 must still be restorable as of 10:00:20.
	Until hlc.Timestamp
	// Settled says that the file was certainly included at period.After, so the chain has all its data up to there.
	Settled bool
}

// arrives reports whether the chain has come to need data of the file that earlier runs may have
// left out. For example, a file is renamed out of an excluded directory. None of its extents
// changes, but the run must now upload their data.
func (s standing) arrives(p period) bool { return !s.Settled && s.Until > p.After }

// A scope finds standings in the index of the namespace.
type scope struct {
	period
	x          *index.Index
	dirty      *group.DirtySet // may be nil
	exclusions namespace.Exclusions
	settled    func(ids.Ino) bool
	dirs       map[ids.Ino]hlc.Timestamp // results of until
}

func newScope(x *index.Index, p period, dirty *group.DirtySet) *scope {
	exclusions := namespace.GetExclusions(x.At(ids.Namespace, p.Cut))
	wasExcluded := func(dir ids.Ino) bool { return exclusions[dir].MayCover(p.After) }
	return &scope{
		period: p, x: x, dirty: dirty, exclusions: exclusions,
		settled: namespace.Included(x.At(ids.Namespace, p.After), wasExcluded),
		dirs:    map[ids.Ino]hlc.Timestamp{ids.RootIno: hlc.Latest},
	}
}

func (s *scope) standing(ino ids.Ino) standing {
	return standing{Until: s.until(ino), Settled: s.After != 0 && s.settled(ino)}
}

// until returns standing.Until, or a later time, which only uploads more. A file that has never had
// a name is left out, and arrives when it gets a name.
func (s *scope) until(ino ids.Ino) (until hlc.Timestamp) {
	var entries []namespace.Entry
	namespace.EntriesOf(s.x, ino, func(e namespace.Entry) { entries = append(entries, e) })
	for _, e := range entries {
		if e.Since > s.Cut {
			continue
		}
		if _, seen := s.dirs[e.Dir]; !seen {
			// History can have cycles: a was once inside b, and b later inside a. This provisional
			// answer ends the recursion, and errs towards uploading.
			s.dirs[e.Dir] = hlc.Latest
			s.dirs[e.Dir] = s.until(e.Dir)
		}
		end := s.dirs[e.Dir]
		if e.Until <= s.Cut {
			end = min(end, e.Until)
		}
		if end > e.Since {
			until = max(until, end)
		}
	}
	switch since := s.exclusions[ino].Since; {
	case since == 0:
		return until
	// The directory was excluded before the chain began, so leave out its earlier history too.
	// Otherwise each full backup would upload again the files from before the exclusion.
	case since <= hlc.Timestamp(s.Chain):
		return 0
	default:
		return min(until, since)
	}
}

// arrivals returns the inodes that arrive, in ascending order. An inode can arrive only if it has a
// new link, if its exclusion has ended, or if a directory above it arrives. The rename of a
// directory changes no row of the files below, so arrivals walks the tree.
func (s *scope) arrivals(ctx context.Context) []ids.Ino {
	var pending []ids.Ino
	for dir, e := range s.exclusions {
		if e.Ended > s.After {
			pending = append(pending, dir)
		}
	}
	for key := range s.changedKeys() {
		if namespace.IsLinkKey(key) {
			pending = append(pending, namespace.Linked(key))
		}
	}
	arrived := map[ids.Ino]bool{}
	for len(pending) > 0 && ctx.Err() == nil {
		ino := pending[0]
		pending = pending[1:]
		if arrived[ino] || !s.standing(ino).arrives(s.period) {
			continue
		}
		arrived[ino] = true
		namespace.Entries(s.x, ino, "", func(e namespace.Entry, _ namespace.Type) {
			if e.Until > s.After {
				pending = append(pending, e.Ino)
			}
		})
	}
	return slices.Sorted(maps.Keys(arrived))
}

// changedKeys yields at least the keys of the links that were made in the period.
func (s *scope) changedKeys() iter.Seq[[]byte] {
	if s.dirty != nil {
		if keys, ok := s.dirty.Keys(s.After); ok {
			return slices.Values(keys)
		}
	}
	from, to := namespace.AllLinksRange()
	return group.ChangedKeys(s.x, ids.Namespace, from, to, s.After, s.Cut)
}

const scopeMethod remote.Method[scopeRequest, scopeReply] = "backup.scope"

type scopeRequest struct {
	Period     period
	Files      []ids.Ino      // whose standings are wanted
	ArrivalsIn []ids.Subgroup // the shards whose arrivals are wanted
}

type scopeReply struct {
	Late      bool // the replica may have deleted rows of the cut, so the reply is void
	Selective bool // some directory had been excluded up to the cut; otherwise the run needs no standings
	Standings []standing
	Arrivals  map[ids.Subgroup][]ids.Ino // ascending
	// Everywhere has the arrivals of all shards, ascending, if their files may have chunks in any shard.
	Everywhere []ids.Ino `cbor:",omitempty"`
}

func (s *Shipper) serveScope(ctx context.Context, r *group.Replica, q scopeRequest) (reply scopeReply, _ error) {
	if err := s.awaitCut(ctx, r, ids.Namespace, q.Period.Cut); err != nil {
		return reply, err
	}
	latest := r.Index.At(ids.Namespace, hlc.Latest)
	if len(namespace.GetExclusions(latest)) == 0 {
		return reply, r.Index.Err()
	}
	w := s.witnessOf(r, q.Period)
	scope := newScope(r.Index, q.Period, w.dirty)
	reply.Selective = len(scope.exclusions) > 0
	for _, ino := range q.Files {
		reply.Standings = append(reply.Standings, scope.standing(ino))
	}
	if reply.Selective && len(q.ArrivalsIn) > 0 && q.Period.After != 0 {
		reply.Arrivals = map[ids.Subgroup][]ids.Ino{}
		arrivals := scope.arrivals(ctx)
		if s.cfg.Router.Format() >= dataformat.Striping {
			reply.Everywhere = arrivals
		}
		for _, ino := range arrivals {
			if sub := ids.ShardOf(ino, s.cfg.Shards); slices.Contains(q.ArrivalsIn, sub) {
				reply.Arrivals[sub] = append(reply.Arrivals[sub], ino)
			}
		}
	}
	captured := w.capture != nil && w.capture.Err() == nil
	reply.Late = w != s.witnessOf(r, q.Period) || !captured && retain.DiscardedBefore(latest) > q.Period.Cut
	return reply, cmp.Or(ctx.Err(), r.Index.Err())
}

// A witness keeps the cut of an attempt readable in a replica of the namespace, until all runs have
// ended.
//
// Suppose that a file keeps no history, and is deleted just after the cut. A slow run reaches the
// file an hour later, and asks for its standing. If the replica had collected the file's link by
// then, the file would seem never to have had a name, and the cut would lack its data. The capture
// of the namespace's own run does not help: that run may have ended long ago, and another replica
// may get the question.
type witness struct {
	attempt hlc.Timestamp
	move    uint64          // group.Replica.LastMove when dirty began
	dirty   *group.DirtySet // outlasts the attempt
	capture *group.Capture  // nil if the worker came too late
}

type witnessKey struct {
	replica *group.Replica
	chain   format.Chain
}

// witnessOf returns the witness of a replica for a period, or the zero value.
func (s *Shipper) witnessOf(r *group.Replica, p period) witness {
	found, _ := s.witnesses.Load(witnessKey{r, p.Chain})
	if w, ok := found.(witness); ok && w.attempt == p.Cut && w.move == r.LastMove(ids.Namespace) {
		return w
	}
	return witness{}
}

// updateWitness follows the attempts of a chain. c is nil when the worker ends.
func (w *worker) updateWitness(c *Chain) {
	if c != nil && c.Attempt == w.witness.attempt {
		return
	}
	r := w.replica
	w.witnesses.Delete(witnessKey{r, w.id})
	old := w.witness
	w.witness = witness{move: r.LastMove(ids.Namespace)}
	needed := c != nil && r.State(ids.Namespace) == group.Owned &&
		len(namespace.GetExclusions(r.Index.At(ids.Namespace, hlc.Latest))) > 0
	if old.capture != nil {
		old.capture.Close()
	}
	if old.dirty != nil && (!needed || old.move != w.witness.move) {
		old.dirty.Close()
		old.dirty = nil
	}
	if !needed {
		return
	}
	w.witness.attempt = c.Attempt
	w.witness.dirty = old.dirty
	if old.dirty == nil {
		w.witness.dirty = r.Journal().Track(ids.Namespace, namespaceDirtyBytes)
	}
	w.witness.dirty.Forget(c.Cut)
	if c.Attempt != 0 {
		// Without a capture, serveScope may answer Late.
		w.witness.capture, _ = w.capture(c, func(ids.Subgroup, []byte) bool { return false })
		w.witnesses.Store(witnessKey{r, w.id}, w.witness)
	}
}

// excludedMethod returns the present paths of the excluded directories.
const excludedMethod remote.Method[rpc.None, []string] = "backup.excluded"

func serveExcluded(ctx context.Context, r *group.Replica, _ rpc.None) ([]string, error) {
	names, err := r.Engine.ReadLatest(ctx, ids.Namespace)
	if err != nil {
		return nil, err
	}
	return namespace.GetExclusions(names).Paths(names), r.Index.Err()
}

// Excluded returns the paths of the directories that a backup leaves out (control.ListExcluded).
func (s *Shipper) Excluded(ctx context.Context) ([]string, error) {
	return excludedMethod.CallNamespace(ctx, s.cfg.Router, rpc.None{})
}
