package purge

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/reclaim"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards/group"
	"dfs/shards/remote"
)

// A plan finds files by their entries. But the bytes of a file can outlast the entry under which they were
// stored, in two ways.
//
//   - The entry expires before the file's rows are deleted. A directory without history forgets an
//     entry in seconds, and a program may keep the file open, or the reaper may be late.
//   - A budget discards the entry, and leaves the file's history; see lost.go.
//
// Such a file is a stray. Nobody can tell any more whether it was at the path. But often nobody can read those
// bytes either, and then the purge harms nothing if it takes them (PG1). The purge must spare a stray that is
// open, or that history shows elsewhere from before. It then says that it may be incomplete (PG4).

// A stray is what a purge takes of one.
type stray struct {
	before     hlc.Timestamp // the versions before this timestamp; 0 for all
	isRetained bool          // otherwise its history has expired, and it is no news
}

// addStrays adds the strays to a plan. r has the namespace.
func (s Service) addStrays(ctx context.Context, r *group.Replica, p *plan, dryRun bool) error {
	guessed := p.guessStays()
	stays, err := s.staysWithData(ctx, guessed)
	if err != nil {
		return err
	}
	p.renamed = slices.DeleteFunc(slices.Clone(guessed), func(s stay) bool { return s.isLast })
	// A removed file is first an orphan, then lingers, and at last has only past versions.
	orphans := p.addOrphans(stays)
	if err := s.awaitReaper(ctx, r, orphans, dryRun || p.isSibling); err != nil {
		return err
	}
	lingering, err := s.findLingering(ctx)
	if err != nil {
		return err
	}
	p.addNameless(orphans, lingering, stays)
	p.addStays(stays, s.Router.Format() >= dataformat.EndTimes)
	return nil
}

// addNameless adds those of some files that are deleted and nameless, and counts the open ones that may have been at
// the path.
func (p *plan) addNameless(orphans, lingering []ids.Ino, stays []stay) {
	deleted := map[ids.Ino]bool{} // whether history retains each
	for _, ino := range orphans {
		if p.exists(ino) {
			p.open++
		}
	}
	for _, ino := range slices.Concat(orphans, lingering) {
		if !p.exists(ino) && ino <= namespace.LastInode(p.names()) {
			deleted[ino] = false
		}
	}
	for _, s := range stays {
		deleted[s.Ino] = true
	}
	// The filter must be newer than the deletions, or it could lack a snapshot that shows one of the files.
	filter := p.newFilter()
	pins := retain.ExpiredPins(p.names())
	examined := slices.Collect(maps.Keys(deleted))
	for _, pin := range pins {
		examined = append(examined, pin.Inos...)
	}
	slices.Sort(examined)
	for _, ino := range slices.Compact(examined) {
		if p.exists(ino) || !p.isNameless(filter, ino) {
			continue
		}
		isRetained, isSuspect := deleted[ino]
		if isSuspect && !p.isPinned(pins, ino, hlc.Latest) {
			p.strays[ino] = stray{isRetained: isRetained}
			continue
		}
		mayHaveHad := func(version namespace.Inode) bool {
			return version.Type() == namespace.Regular && p.mayHaveHad(filter, version, cmp.Or(version.Parent, version.Home))
		}
		if isRetained || slices.ContainsFunc(p.versionsOf(ino), mayHaveHad) {
			p.open++
		}
	}
}

// addStays takes the files of some stays up to the end of the stay, if nobody can read those versions. Without
// canTake, it spares them all. It leaves the nameless files to addNameless.
func (p *plan) addStays(stays []stay, canTake bool) {
	filter := p.newFilter()
	pins := retain.ExpiredPins(p.names())
	for _, s := range stays {
		switch {
		case p.isNameless(filter, s.Ino):
		case p.files[s.Ino] != 0 && !p.hasName(s.Ino): // addOrphans has taken the file
		case canTake && !p.isReachable(filter, s.Ino, p.files[s.Ino], s.Until) && !p.isPinned(pins, s.Ino, s.Until):
			p.strays[s.Ino] = stray{before: s.Until, isRetained: true}
		default:
			p.shown = append(p.shown, s.Ino)
		}
	}
}

// spareExtended spares the strays that would lose history after their stay, and removes them from the argument and
// the result of Service.free.
func (p *plan) spareExtended(files []retain.PurgedFile, extended map[ids.Ino]hlc.Gap) []retain.PurgedFile {
	return slices.DeleteFunc(files, func(f retain.PurgedFile) bool {
		if _, isExtended := extended[f.Ino]; !isExtended || !f.Partly {
			return false
		}
		delete(extended, f.Ino)
		delete(p.strays, f.Ino)
		p.shown = append(p.shown, f.Ino)
		return true
	})
}

// isPinned reports whether a pin keeps an inode at a timestamp before until. A pin keeps a file for a program that
// reads its expired history, but need not keep the file's entry.
func (p *plan) isPinned(pins retention.Pins, ino ids.Ino, until hlc.Timestamp) bool {
	return slices.ContainsFunc(pins, func(pin retention.Pin) bool {
		_, existed := p.x.At(ids.Namespace, pin.At).Get(namespace.InodeKey(ino))
		return existed && pin.At < until && pin.Covers(ino)
	})
}

// versionsOf returns the stored versions of an inode.
func (p *plan) versionsOf(ino ids.Ino) (versions []namespace.Inode) {
	p.x.History(ids.Namespace, namespace.InodeKey(ino), func(_ hlc.Timestamp, value []byte, deleted bool) bool {
		inode, err := namespace.DecodeInode(value)
		if !deleted && err == nil {
			versions = append(versions, inode)
		}
		return true
	})
	return versions
}

func (p *plan) newFilter() *retain.Filter { return retain.RulesOf(p.names()).Filter() }

// addOrphans adds the orphans whose last directory was within the path. It returns the others that have
// lost an entry which may have been at the path, and the closed ones that have lost all entries.
func (p *plan) addOrphans(stays []stay) (suspects []ids.Ino) {
	filter := p.newFilter()
	hasStay := map[ids.Ino]bool{}
	for _, s := range stays {
		hasStay[s.Ino] = true
	}
	namespace.Orphans(p.names(), 0, func(ino ids.Ino, o namespace.Orphan) bool {
		if o.Reserved != 0 || p.files[ino] != 0 || retain.RulesOf(p.names()).Purged(ino, hlc.Latest) {
			return true
		}
		inode, _ := namespace.Stat(p.names(), ino)
		isTmpfile := hlc.Timestamp(inode.Btime) == o.Since && inode.BtimeCalled == 0 // a batch has no Tmpfile
		switch {
		case !o.Gone && (inode.Type() != namespace.Regular || isTmpfile):
		case o.Since != 0 && o.Since <= p.walked[o.Dir]:
			p.files[ino] = o.Since
		case p.isNameless(filter, ino) && (o.Gone || hasStay[ino] || p.mayHaveHad(filter, inode, o.Dir)):
			suspects = append(suspects, ino)
		case !o.Gone && p.isNear(inode.Home) && !p.hasEntryAtHome(ino, inode):
			suspects = append(suspects, ino)
		}
		return true
	})
	return suspects
}

// hasEntryAtHome reports whether history has an entry of a file in the directory in which it was created.
func (p *plan) hasEntryAtHome(ino ids.Ino, inode namespace.Inode) bool {
	return slices.ContainsFunc(entriesOf(p.x, ino), func(e namespace.Entry) bool { return e.Dir == inode.Home })
}

// mayHaveHad reports whether the path may have had a file without entries, whose last directory was dir.
func (p *plan) mayHaveHad(filter *retain.Filter, inode namespace.Inode, dir ids.Ino) bool {
	isLost := func(dir ids.Ino) bool { return !p.hasName(dir) && !p.isReachable(filter, dir, 0, hlc.Latest) }
	return p.isNear(dir) || p.isNear(inode.Home) || p.isNear(inode.Parent) ||
		isLost(dir) || p.lostUntil != 0 && inode.Home != 0 && isLost(inode.Home)
}

// isNear reports whether the entries of a directory can be at or below the path.
func (p *plan) isNear(dir ids.Ino) bool { return p.walked[dir] != 0 || p.parents[dir] != 0 }

// awaitReaper gives the reaper the time to delete those of some orphans that are not open. A mount
// that has kept an orphan says only after some seconds that the file is closed. A brief wait does not cover that. It is
// for a dry run, and for each of the siblings, which may be hundreds.
func (s Service) awaitReaper(ctx context.Context, r *group.Replica, orphans []ids.Ino, isBrief bool) error {
	isPending := func(ino ids.Ino) bool {
		o, ok := namespace.GetOrphan(r.Index.At(ids.Namespace, hlc.Latest), ino)
		isNew := time.Duration(r.Engine.Physical()-o.Since) < reclaim.ReapTime // a kernel may merely cache the file
		return ok && !o.Gone && (len(o.KeptBy) == 0 || isNew || !isBrief)
	}
	scheduler := s.Router.Scheduler()
	for end := scheduler.Now() + reclaim.ReapTime; scheduler.Now() < end && slices.ContainsFunc(orphans, isPending); {
		if err := scheduler.Sleep(ctx, freedPollPeriod); err != nil {
			return err
		}
	}
	return nil
}

// lingeringMethod returns contents.Lingering for some shards.
const lingeringMethod remote.Method[[]ids.Subgroup, []ids.Ino] = "purge.lingering"

func (s Service) findLingering(ctx context.Context) ([]ids.Ino, error) {
	if s.Router.Format() < dataformat.EndTimes { // a replica may be of release 0.2.0
		return nil, nil
	}
	answers, err := askDataOwners(ctx, s.Router, lingeringMethod, func(subs []ids.Subgroup) []ids.Subgroup { return subs })
	return slices.Concat(answers...), err
}

func serveLingering(ctx context.Context, r *group.Replica, subs []ids.Subgroup) (files []ids.Ino, _ error) {
	if err := catchUp(ctx, r, subs); err != nil {
		return nil, err
	}
	for _, sub := range subs {
		files = append(files, contents.Lingering(r.Index.At(sub, hlc.Latest))...)
	}
	return files, r.Index.Err()
}

// replacedMethod returns the files of those stays for which contents.HadReplaced holds.
const replacedMethod remote.Method[replacedRequest, []ids.Ino] = "purge.replaced"

type replacedRequest struct {
	Subs  []ids.Subgroup // the group's data shards
	Stays []stay
}

// staysWithData returns the stays that have left data behind. Most have not: a program has written a file under a
// temporary name, and has renamed the file with all of its data.
func (s Service) staysWithData(ctx context.Context, stays []stay) ([]stay, error) {
	if s.Router.Format() < dataformat.EndTimes { // a replica may be of release 0.2.0
		return stays, nil
	}
	asked := slices.DeleteFunc(slices.Clone(stays), func(st stay) bool { return st.isLast })
	hadReplaced := map[ids.Ino]bool{}
	for batch := range slices.Chunk(asked, retain.MaxPurge) {
		answers, err := askDataOwners(ctx, s.Router, replacedMethod, func(subs []ids.Subgroup) replacedRequest {
			return replacedRequest{subs, batch}
		})
		if err != nil {
			return nil, err
		}
		for _, ino := range slices.Concat(answers...) {
			hadReplaced[ino] = true
		}
	}
	return slices.DeleteFunc(slices.Clone(stays), func(st stay) bool { return !st.isLast && !hadReplaced[st.Ino] }), nil
}

func serveReplaced(ctx context.Context, r *group.Replica, q replacedRequest) (files []ids.Ino, _ error) {
	if err := catchUp(ctx, r, q.Subs); err != nil {
		return nil, err
	}
	for _, s := range q.Stays {
		sub := ids.ShardOf(s.Ino, r.Engine.DataShards())
		if slices.Contains(q.Subs, sub) && contents.HadReplaced(r.Index, sub, s.Ino, s.Since, s.Next) {
			files = append(files, s.Ino)
		}
	}
	return files, r.Index.Err()
}

// retainedStrays returns the number of strays that history retains, and that are not among the plan's files.
func (p *plan) retainedStrays() (count int) {
	for ino, s := range p.strays {
		if s.isRetained && p.files[ino] == 0 {
			count++
		}
	}
	return count
}

// takesWholeStray reports whether a file is a stray that history retains, and that loses all of its versions.
func (p *plan) takesWholeStray(ino ids.Ino) bool { return p.strays[ino] == stray{isRetained: true} }

// originals returns the files whose copies the plan lists, in ascending order. A stray that keeps its later versions
// is not among them, because a copy of those has nothing to do with the path.
func (p *plan) originals() []ids.Ino {
	files := slices.Collect(maps.Keys(p.files))
	for ino := range p.strays {
		if p.takesWholeStray(ino) {
			files = append(files, ino)
		}
	}
	slices.Sort(files)
	return slices.Compact(files)
}

// isNameless reports whether no retained path leads to a file, and neither the plan nor an earlier purge has taken it.
func (p *plan) isNameless(filter *retain.Filter, ino ids.Ino) bool {
	return p.files[ino] == 0 && !p.hasName(ino) && !p.isReachable(filter, ino, 0, hlc.Latest) &&
		!retain.RulesOf(p.names()).Purged(ino, hlc.Latest)
}

func (p *plan) exists(ino ids.Ino) bool {
	_, ok := p.names().Get(namespace.InodeKey(ino))
	return ok
}

func (p *plan) hasName(ino ids.Ino) bool {
	inode, _ := namespace.Stat(p.names(), ino)
	return inode.Nlink > 0
}

// isReachable reports whether a retained path may lead to an inode at some time in [since, until). Such a path can
// begin at any directory that has a name now.
func (p *plan) isReachable(filter *retain.Filter, ino ids.Ino, since, until hlc.Timestamp) bool {
	return slices.ContainsFunc(entriesOf(p.x, ino), func(e namespace.Entry) bool {
		part := rowOf(e)
		part.Since = max(since, e.Since)
		part.Until = min(until, e.Until)
		if part.Since < part.Until && !filter.InSnapshot(part) {
			_, retained := retain.Retained(p.names())
			stable := max(retain.HorizonOf(p.names(), e.Dir).Stable, retain.HorizonOf(p.names(), ino).Stable)
			part.Since = retained.First(max(part.Since, stable))
		}
		return part.Since < part.Until && filter.Keeps(rowOf(e)) &&
			(p.hasName(e.Dir) || p.isReachable(filter, e.Dir, part.Since, part.Until))
	})
}
