package purge

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/reclaim"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards/group"
	"dfs/shards/remote"
)

// A plan finds files by their entries. But the bytes of a removed file can outlast its last entry in
// history, in two ways.
//
//   - The entry expires before the file's rows are deleted. A directory without history forgets an
//     entry in seconds, and a program may keep the file open, or the reaper may be late.
//   - A budget discards the history of each inode on its own, and an entry belongs to its directory.
//     Suppose that Ann removes a secret from a shared directory, and then Bob's temporary files use up
//     his budget there. The directory loses its past entries, but the secret is charged to Ann and
//     stays in history.
//
// Such a file is a stray. Nobody can tell any more whether it was at the path. But nobody can read it
// either, unless it is open. So the purge harms nothing if it takes all strays that are closed (PG1).

// addStrays adds the strays to a plan, and counts those that are open. r has the namespace.
func (s Service) addStrays(ctx context.Context, r *group.Replica, p *plan) error {
	// A removed file is first an orphan, then lingers, and at last has only past versions.
	orphans := p.addOrphans()
	if err := s.awaitReaper(ctx, r, orphans); err != nil {
		return err
	}
	lingering, err := s.findLingering(ctx)
	if err != nil {
		return err
	}
	p.addSuspects(orphans, lingering, p.findStored())
	return nil
}

// addSuspects adds those of some files that are strays, and counts the open ones that may have been at the path.
func (p *plan) addSuspects(orphans, lingering, stored []ids.Ino) {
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
	for _, ino := range stored {
		deleted[ino] = true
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
		if isSuspect && !p.isPinned(pins, ino) {
			p.strays[ino] = isRetained
			continue
		}
		mayHaveHad := func(version namespace.Inode) bool {
			return version.Type() == namespace.Regular && p.mayHaveHad(filter, version, cmp.Or(version.Parent, version.Home))
		}
		if slices.ContainsFunc(p.versionsOf(ino), mayHaveHad) {
			p.open++
		}
	}
}

// isPinned reports whether a pin keeps an inode. A pin keeps a file for a program that reads its expired
// history, but need not keep the file's entry.
func (p *plan) isPinned(pins retention.Pins, ino ids.Ino) bool {
	return slices.ContainsFunc(pins, func(pin retention.Pin) bool {
		_, existed := p.x.At(ids.Namespace, pin.At).Get(namespace.InodeKey(ino))
		return existed && pin.Covers(ino)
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
func (p *plan) addOrphans() (suspects []ids.Ino) {
	filter := p.newFilter()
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
		case p.isNameless(filter, ino) && (o.Gone || p.mayHaveHad(filter, inode, o.Dir)):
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
	return slices.ContainsFunc(p.entriesOf(ino), func(e namespace.Entry) bool { return e.Dir == inode.Home })
}

// mayHaveHad reports whether the path may have had a file without entries, whose last directory was dir.
func (p *plan) mayHaveHad(filter *retain.Filter, inode namespace.Inode, dir ids.Ino) bool {
	isLost := func(dir ids.Ino) bool { return !p.isReachable(filter, dir, 0, hlc.Latest) }
	return p.isNear(dir) || p.isNear(inode.Home) || p.isNear(inode.Parent) ||
		isLost(dir) || p.metHorizon && inode.Home != 0 && isLost(inode.Home)
}

// isNear reports whether the entries of a directory can be at or below the path.
func (p *plan) isNear(dir ids.Ino) bool { return p.walked[dir] != 0 || p.parents[dir] != 0 }

// awaitReaper gives the reaper the time to delete those of some orphans that are not open.
func (s Service) awaitReaper(ctx context.Context, r *group.Replica, orphans []ids.Ino) error {
	isPending := func(ino ids.Ino) bool {
		o, ok := namespace.GetOrphan(r.Index.At(ids.Namespace, hlc.Latest), ino)
		isNew := time.Duration(r.Engine.Physical()-o.Since) < reclaim.ReapTime // a kernel may merely cache the file
		return ok && !o.Gone && (len(o.KeptBy) == 0 || isNew)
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

// findStored returns the files of scanStrays, unless the directories of the plan have all of their history.
func (p *plan) findStored() []ids.Ino {
	if !p.metHorizon {
		return nil
	}
	return slices.Collect(maps.Keys(p.scanStrays()))
}

// scanStrays returns the deleted files that history retains without any entry, and for each a
// timestamp at which the file existed. It reads the past versions of all inodes.
func (p *plan) scanStrays() map[ids.Ino]hlc.Timestamp {
	filter := p.newFilter()
	found := map[ids.Ino]hlc.Timestamp{}
	var examined ids.Ino // the versions of an inode are adjacent
	p.x.Superseded(ids.Namespace, namespace.InodeKey(0), namespace.InodeKey(math.MaxUint64), func(v index.Version) bool {
		ino := namespace.Owner(v.Key)
		if ino == examined {
			return true
		}
		inode, _ := namespace.DecodeInode(v.Value)
		row := retain.Row{Ino: ino, Key: v.Key, Since: v.Since, Until: v.Until}
		if inode.Type() != namespace.Regular || inode.Nlink == 0 || !filter.Keeps(row) {
			return true
		}
		examined = ino
		if !p.exists(ino) && p.isNameless(filter, ino) {
			found[ino] = v.Until - 1
		}
		return true
	})
	return found
}

// retainedStrays returns the number of strays that history retains. The others have expired, and are no news.
func (p *plan) retainedStrays() (count int) {
	for retained := range maps.Values(p.strays) {
		if retained {
			count++
		}
	}
	return count
}

// isNameless reports whether no retained path leads to a file, and neither the plan nor an earlier purge has taken it.
func (p *plan) isNameless(filter *retain.Filter, ino ids.Ino) bool {
	return p.files[ino] == 0 && !p.isReachable(filter, ino, 0, hlc.Latest) &&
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
// begin at any inode that has a name now.
func (p *plan) isReachable(filter *retain.Filter, ino ids.Ino, since, until hlc.Timestamp) bool {
	if p.hasName(ino) {
		return true
	}
	return slices.ContainsFunc(p.entriesOf(ino), func(e namespace.Entry) bool {
		row := retain.Row{Ino: e.Dir, Key: namespace.DirentKey(e.Dir, e.Name), Since: e.Since, Until: e.Until}
		from := max(since, e.Since)
		to := min(until, e.Until)
		return from < to && filter.Keeps(row) && p.isReachable(filter, e.Dir, from, to)
	})
}
