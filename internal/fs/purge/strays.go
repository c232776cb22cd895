package purge

import (
	"math"
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// addStrays adds the deleted files that history still stores, but to which no retained path leads (PG1). It reads
// the past versions of all inodes, unless the directories of the plan have all of their history.
//
// A budget discards the history of each inode on its own, and an entry belongs to its directory. Suppose that Ann
// removes a secret from a shared directory, and then Bob's temporary files use up his budget there. The directory loses
// its past entries, but the secret is charged to Ann and stays on the disks. Nobody can tell any more where that file
// was. Nobody can read the file either, so the purge harms nothing if it takes all such files.
func (p *plan) addStrays() {
	if !p.metHorizon {
		return
	}
	rules := retain.RulesOf(p.x.At(ids.Namespace, hlc.Latest))
	filter := rules.Filter()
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
		if p.files[ino] == 0 && !p.isReachable(filter, ino, 0, hlc.Latest) && !rules.Purged(ino, hlc.Latest) {
			p.strays = append(p.strays, ino)
		}
		return true
	})
}

// isReachable reports whether a reader may get to an inode at some time in [since, until). A reader can begin at any
// inode that exists: through a name, as its working directory, or as an open file.
func (p *plan) isReachable(filter *retain.Filter, ino ids.Ino, since, until hlc.Timestamp) bool {
	_, exists := p.x.At(ids.Namespace, hlc.Latest).Get(namespace.InodeKey(ino))
	if exists {
		return true
	}
	var entries []namespace.Entry
	namespace.EntriesOf(p.x, ino, func(e namespace.Entry) { entries = append(entries, e) })
	return slices.ContainsFunc(entries, func(e namespace.Entry) bool {
		row := retain.Row{Ino: e.Dir, Key: namespace.DirentKey(e.Dir, e.Name), Since: e.Since, Until: e.Until}
		from := max(since, e.Since)
		to := min(until, e.Until)
		return from < to && filter.Keeps(row) && p.isReachable(filter, e.Dir, from, to)
	})
}
