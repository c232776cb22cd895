package purge

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards/group"
	"dfs/shards/remote"
)

// History from before dataformat.EndTimes is undated: the bytes in chunks count as ended only when they were deleted.
// To erase such bytes, a purge must reach up to their deletion, and so takes some seconds of history from a
// file that had left the path by then. The plan says so. If a snapshot would lose the file, the purge is refused.

const (
	// freedPollPeriod is how often a replica looks whether undated data has been deleted.
	freedPollPeriod = 250 * time.Millisecond
	// missedTimeout is how long the list of purges waits for a group. The list must work while groups are down.
	missedTimeout = 2 * time.Second
)

// undatedMethod returns the latest contents.UndatedUntil of some shards.
const undatedMethod remote.Method[[]ids.Subgroup, hlc.Timestamp] = "purge.undated"

// datedSince returns a timestamp from which the history of all shards is dated, or 0 if the format has no end times.
func (s Service) datedSince(ctx context.Context) (hlc.Timestamp, error) {
	if s.Router.Format() < dataformat.EndTimes {
		return 0, nil
	}
	answers, err := askDataOwners(ctx, s.Router, undatedMethod, func(subs []ids.Subgroup) []ids.Subgroup { return subs })
	return slices.Max(append(answers, 1)), err
}

// undatedSnapshot returns the name of a snapshot that may hold undated history, or "". r has the namespace.
func (s Service) undatedSnapshot(ctx context.Context, r *group.Replica) (name string, _ error) {
	snapshots := retain.AllSnapshots(r.Index.At(ids.Namespace, hlc.Latest))
	if len(snapshots) == 0 {
		return "", nil
	}
	datedSince, err := s.datedSince(ctx)
	oldest := slices.MinFunc(snapshots, func(a, b retain.SnapshotInfo) int { return cmp.Compare(a.At, b.At) })
	if err != nil || datedSince != 0 && oldest.At >= datedSince {
		return "", err
	}
	return oldest.Name, nil
}

func serveUndated(ctx context.Context, r *group.Replica, subs []ids.Subgroup) (until hlc.Timestamp, _ error) {
	if err := catchUp(ctx, r, subs); err != nil {
		return 0, err
	}
	for _, sub := range subs {
		until = max(until, contents.UndatedUntil(r.Index.At(sub, hlc.Latest)))
	}
	return until, r.Index.Err()
}

// coverUndated returns the Before that a file needs. r has the file's home shard.
func (s Service) coverUndated(
	ctx context.Context, r *group.Replica, f retain.PurgedFile, datedSince hlc.Timestamp,
) (hlc.Timestamp, error) {
	sub := ids.ShardOf(f.Ino, r.Engine.DataShards())
	format := dataformat.EndTimes
	if datedSince == 0 {
		format = dataformat.Striping
	} else if f.Before >= datedSince && !contents.HadUndated(r.Index, sub, f.Ino, f.Before) {
		return f.Before, r.Index.Err()
	}
	for {
		var freed hlc.Timestamp
		var ok bool
		err := index.Read(ctx, func(ctx index.Scope) error {
			freed, ok = contents.FreedBy(format, r.Index, sub, f.Ino, f.Before, func(unused contents.FileRange) bool {
				return s.collector(r).HadBytes(ctx, unused)
			})
			return r.Index.Err()
		})
		switch {
		case ok || err != nil:
			return freed, err
		case !remote.Owns(r, sub):
			return 0, errs.Moved
		}
		if err := s.Router.Scheduler().Sleep(ctx, freedPollPeriod); err != nil {
			return 0, err
		}
	}
}

// checkSnapshots fails if a snapshot shows one of some files within the time that the file would lose (PG2).
func (p *plan) checkSnapshots(names index.Reader, extended map[ids.Ino]hlc.Gap) error {
	if len(extended) == 0 {
		return nil
	}
	files := slices.Sorted(maps.Keys(extended))
	for _, s := range retain.AllSnapshots(names) {
		hold, _ := retain.HoldAt(names, s.At)
		for _, ino := range files {
			rules := retain.RulesOf(names)
			if !extended[ino].Contains(s.At) || !rules.InSnapshot(hold, ino) || rules.Purged(ino, s.At) {
				continue
			}
			err := errs.New(errs.Busy, "the snapshot %q would lose the contents of %q, which is outside of the path: "+
				"an earlier data format has stored them together with bytes that must be erased", s.Name, p.lastPath(ino))
			return hint.Add(err, "copy that file out of the snapshot, and then remove the snapshot or purge the file too")
		}
	}
	return nil
}

// missedMethod returns those of some purged files whose purge has left undated bytes in chunks.
const missedMethod remote.Method[freedRequest, []ids.Ino] = "purge.missed"

func serveMissed(_ context.Context, r *group.Replica, q freedRequest) (missed []ids.Ino, _ error) {
	for _, f := range q.Files {
		sub := ids.ShardOf(f.Ino, r.Engine.DataShards())
		if slices.Contains(q.Subs, sub) && contents.HadUndatedChunks(r.Index, sub, f.Ino, f.Before) {
			missed = append(missed, f.Ino)
		}
	}
	return missed, r.Index.Err()
}

// findMissed returns those of some purged files whose purge has left undated bytes in chunks.
func (s Service) findMissed(ctx context.Context, files []retain.PurgedFile) (missed []ids.Ino, _ error) {
	for batch := range slices.Chunk(files, sharingBatch) {
		answers, err := askDataOwners(ctx, s.Router, missedMethod, func(subs []ids.Subgroup) freedRequest {
			return freedRequest{Subs: subs, Files: batch}
		})
		if err != nil {
			return nil, err
		}
		missed = append(missed, slices.Concat(answers...)...)
	}
	return missed, nil
}

// findIncomplete returns the numbers of the purges that must be repeated, among records in ascending order. r has
// the namespace. The nodes complete all other purges of release 0.2.0 by themselves, but these need more history
// erased than the user has agreed to.
func (s Service) findIncomplete(
	ctx context.Context, r *group.Replica, records []retain.PurgeRecord,
) (incomplete map[uint64]bool, _ error) {
	suspected := findEarlyStays(r.Index, records)
	ctx, cancel := s.Router.Scheduler().WithTimeout(ctx, missedTimeout)
	defer cancel()
	missed, err := s.findMissed(ctx, retain.PartlyPurged(r.Index.At(ids.Namespace, hlc.Latest)))
	if err != nil {
		return nil, err
	}
	incomplete = map[uint64]bool{}
	for _, ino := range missed {
		incomplete[lastPurgeOf(r.Index, records, ino).Number] = true
	}
	for _, number := range slices.Sorted(maps.Keys(suspected)) {
		stays, err := s.staysWithData(ctx, suspected[number])
		if err != nil {
			return nil, err
		}
		if len(stays) > 0 {
			incomplete[number] = true
		}
	}
	return incomplete, nil
}

// lastPurgeOf returns the record of the last purge that has taken a part of a file, or a zero one. records is in
// ascending order.
func lastPurgeOf(x *index.Index, records []retain.PurgeRecord, ino ids.Ino) retain.PurgeRecord {
	purged, _ := x.Since(ids.Namespace, retain.PurgedKey(ino), hlc.Latest)
	i := slices.IndexFunc(records, func(p retain.PurgeRecord) bool { return p.At >= purged })
	if i < 0 {
		return retain.PurgeRecord{}
	}
	return records[i]
}

// addUnfinished adds the files of which an earlier purge of the path has missed bytes, if history has forgotten since
// that they were there. Otherwise nobody could repeat a purge that is incomplete.
func (s Service) addUnfinished(ctx context.Context, p *plan) error {
	records := sortedRecords(p.names())
	isSame := func(record retain.PurgeRecord) bool { return record.Path == p.path }
	if s.Router.Format() < dataformat.EndTimes || !slices.ContainsFunc(records, isSame) {
		return nil
	}
	files := slices.DeleteFunc(retain.PartlyPurged(p.names()), func(f retain.PurgedFile) bool {
		return p.files[f.Ino] != 0 || !isSame(lastPurgeOf(p.x, records, f.Ino)) || !p.hasName(f.Ino)
	})
	missed, err := s.findMissed(ctx, files)
	slices.Sort(missed)
	for _, f := range files {
		if _, found := slices.BinarySearch(missed, f.Ino); found {
			p.files[f.Ino] = f.Before
		}
	}
	return err
}

// findEarlyStays returns the stays that the purges from before dataformat.EndTimes may have missed, by the number of
// the purge. Release 0.2.0 did not look for strays, and the records of those purges do not say what was spared. Only
// the last purge of a path counts, because a later one has taken those stays, or has its own record. records is in
// ascending order.
func findEarlyStays(x *index.Index, records []retain.PurgeRecord) map[uint64][]stay {
	early := retain.EarlyPurges(x.At(ids.Namespace, hlc.Latest))
	last := map[string]uint64{}
	for _, record := range records {
		last[record.Path] = record.Number
	}
	found := map[uint64][]stay{}
	var lost lostEntries
	for _, record := range records {
		if record.Number > early || record.Number != last[record.Path] {
			continue
		}
		p := newPlan(x, record.Path)
		p.addTrees(p.followPath())
		if p.lostUntil != 0 && lost == nil {
			lost = findLostEntries(x)
		}
		p.lost = lost
		stays := p.guessStays()
		orphans := p.addOrphans(stays)
		namespace.Orphans(p.names(), 0, func(ino ids.Ino, o namespace.Orphan) bool {
			isSuspect := p.files[ino] != 0 || slices.Contains(orphans, ino)
			if isSuspect && !o.Gone && !retain.RulesOf(p.names()).Purged(ino, hlc.Latest) {
				stays = append(stays, stay{Ino: ino, Since: o.Since, isLast: true})
			}
			return true
		})
		found[record.Number] = slices.DeleteFunc(stays, func(s stay) bool { return s.Since >= record.At })
	}
	return found
}
