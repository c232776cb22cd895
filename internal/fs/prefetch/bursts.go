package prefetch

import (
	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/router"
	"dfs/shards/wire"
)

// A Burst is the position of a program that changes one subdirectory of a directory after the other.
type Burst struct {
	parent ids.Ino
	from   trail
}

// NoteBurst records that a burst needs the exclusive lease on dir. ok is true if the burst has just
// needed another subdirectory of the same parent, and so is likely to go on with the whole tree.
func (p *Prefetcher) NoteBurst(ctx index.Scope, dir ids.Ino) (b Burst, ok bool) {
	parent, err := namespace.Parent(p.router.Applied(ctx, ids.Namespace), dir)
	p.mu.Lock()
	defer p.mu.Unlock()
	above := p.demandLocked(parent)
	previous := above.walked
	above.walked = dir
	b = Burst{parent: parent, from: trail{previous: previous, current: dir}}
	return b, err == nil && parent != 0 && previous != 0 && previous != dir && dir != parent
}

// DirsAhead returns the parent of a burst's directories, and the wanted directories below that parent
// which the burst is likely to reach next.
func (p *Prefetcher) DirsAhead(ctx index.Scope, b Burst, wants func(ids.Ino) bool) []ids.Ino {
	return p.walk(ctx, b.parent, b.from, wants)
}

// FetchListings fetches the inodes of directories, and the entries of as many as a survey would. It
// returns the directories whose entries it has fetched.
func (p *Prefetcher) FetchListings(ctx index.Scope, dirs []ids.Ino) (listed []ids.Ino) {
	return p.fetchListings(ctx, dirs, new(surveyEntries))
}

// FetchForRemoval fetches what the lookup and the removal of each entry in some directories will read.
// The mount has got their exclusive leases before mark.
func (p *Prefetcher) FetchForRemoval(ctx index.Scope, dirs []ids.Ino, mark router.Mark) {
	if p.router.CanReadLatest() {
		return
	}
	var spans []wire.Span
	for _, dir := range dirs {
		spans = append(spans, wire.Span{Key: namespace.RemovalKey(dir)})
	}
	p.fetchFiles(ctx, dirs, func(ids.Ino) Lease { return Lease{Parts: namespace.AllParts, Mark: mark} }, spans...)
}
