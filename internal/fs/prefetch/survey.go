package prefetch

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/router"
	"dfs/shards/wire"
)

// A survey takes the leases on a directory or a tree, and brings their rows into the router's cache. It needs about
// two round trips for each level of the tree, however many files there are.
type survey struct {
	top   ids.Ino
	tree  bool  // include the directories below top
	from  trail // for a tree
	files bool  // include the inodes and the attributes of files

	given []namespace.Claim // if not nil, the survey asks for just these claims, and has no top

	began time.Duration
	done  chan struct{}
}

const (
	maxSurveys = 4
	// surveyEntries bounds the directory entries that one survey fetches.
	surveyEntries = wire.MaxFamilyRows
	// surveyTimeout ends a survey that waits for a group.
	surveyTimeout = 5 * time.Second
)

// Survey starts a survey that asks for some claims. It does not block, and may ignore the call.
func (p *Prefetcher) Survey(claims []namespace.Claim) {
	p.mu.Lock()
	defer p.mu.Unlock()
	files := slices.ContainsFunc(claims, func(c namespace.Claim) bool { return c.Parts&namespace.Contents != 0 })
	p.startSurveyLocked(&survey{given: claims, files: files})
}

// expects reports whether the survey is likely to bring the lease on dir, which is an entry of parent.
func (s *survey) expects(dir, parent ids.Ino) bool {
	if s.given != nil {
		return slices.ContainsFunc(s.given, func(c namespace.Claim) bool { return c.Dir == dir })
	}
	return s.top == dir || s.tree && s.top == parent
}

// startSurveyLocked starts s and returns it, or returns nil if too many are under way.
func (p *Prefetcher) startSurveyLocked(s *survey) *survey {
	if len(p.surveys) >= maxSurveys {
		return nil
	}
	s.began = p.cfg.Monotonic()
	s.done = make(chan struct{})
	p.surveys = append(p.surveys, s)
	p.tasks.Go(func() {
		ctx, cancel := p.tasks.WithTimeout(context.Background(), surveyTimeout)
		defer cancel()
		p.survey(index.NewScope(ctx), s)
		p.mu.Lock()
		defer p.mu.Unlock()
		p.surveys = slices.DeleteFunc(p.surveys, func(o *survey) bool { return o == s })
		close(s.done)
	})
	return s
}

func (p *Prefetcher) survey(ctx index.Scope, s *survey) {
	claims := s.given
	if claims == nil {
		claims = p.chooseClaims(ctx, s)
	}
	p.leases.Take(ctx, claims)
	var dirs []ids.Ino
	for _, c := range claims {
		if p.leases.Held(c.Dir).Parts&(namespace.Listing|namespace.Contents) != 0 {
			dirs = append(dirs, c.Dir)
		}
	}
	dirs = p.FetchListings(ctx, dirs)
	if s.files {
		p.fetchFiles(ctx, dirs, p.leases.Held)
	}
	if !s.tree && slices.Contains(dirs, s.top) && p.isWorkTree(ctx, s.top) {
		p.survey(ctx, &survey{top: s.top, tree: true, files: true})
	}
}

// chooseClaims returns the claims on the directory or the tree of a survey.
func (p *Prefetcher) chooseClaims(ctx index.Scope, s *survey) (claims []namespace.Claim) {
	parts := namespace.Paths
	if _, local := p.router.Locate(ids.Namespace); !local {
		parts |= namespace.Listing | namespace.Permissions
	}
	if s.files {
		parts |= namespace.Contents
	}
	dirs := []ids.Ino{s.top}
	if s.tree {
		dirs = p.walk(ctx, s.top, s.from, func(dir ids.Ino) bool {
			return p.leases.Wants(namespace.Claim{Dir: dir, Parts: parts})
		})
	}
	for _, dir := range dirs {
		claims = append(claims, namespace.Claim{Dir: dir, Parts: parts})
	}
	return claims
}

// isWorkTree reports whether a directory is the top of a git repository. Before git walks a
// repository, it reads a few files in each of many directories. None of those directories would
// earn a lease by itself, so the survey takes the whole tree.
func (p *Prefetcher) isWorkTree(ctx index.Scope, dir ids.Ino) bool {
	_, _, err := namespace.Lookup(p.router.Applied(ctx, ids.Namespace), dir, ".git")
	return err == nil
}

// walk returns top and the nearest directories below it that the caller wants, as far as their entries fit into
// surveyEntries. from decides which subdirectories of top come first.
func (p *Prefetcher) walk(ctx index.Scope, top ids.Ino, from trail, wants func(ids.Ino) bool) []ids.Ino {
	names := p.router.Applied(ctx, ids.Namespace)
	dirs := []ids.Ino{top}
	budget := surveyEntries
	for done := 0; done < len(dirs); {
		level := p.fetchListings(ctx, dirs[done:], &budget)
		dirs = append(dirs[:done], level...)
		done = len(dirs)
		for _, dir := range level {
			subdirs, _ := from.ahead(listEntries(names, dir, namespace.Directory))
			for _, sub := range subdirs {
				if len(dirs) < namespace.MaxClaims && wants(sub.ino) {
					dirs = append(dirs, sub.ino)
				}
			}
		}
	}
	return dirs
}

// A trail has the last two entries of one directory that a program has visited: subdirectories in which it has missed
// a lease, or files that it has read. The zero value stands for a program that has not begun.
type trail struct{ previous, current ids.Ino }

// An entry is a directory or a file that a program may visit.
type entry struct {
	ino  ids.Ino
	name string
	hash uint64 // namespace.ListingHash
}

// A visitOrder compares two entries of a directory by when a program visits them.
type visitOrder func(a, b entry) int

// visitOrders are the usual orders in which programs visit entries. Shells and git sort by name. rm -r and find
// follow the listing, but sort a very long listing by inode number.
var visitOrders = []visitOrder{
	func(a, b entry) int { return cmp.Compare(a.name, b.name) },
	func(a, b entry) int { return cmp.Compare(a.hash, b.hash) },
	func(a, b entry) int { return cmp.Compare(a.ino, b.ino) },
}

// listEntries returns the entries of a directory that have one type.
func listEntries(names index.Reader, dir ids.Ino, wanted namespace.Type) (entries []entry) {
	namespace.List(names, dir, "", func(name string, ino ids.Ino, t namespace.Type) bool {
		if t == wanted {
			entries = append(entries, entry{ino, name, namespace.ListingHash(name)})
		}
		return true
	})
	return entries
}

// ahead returns entries in the order in which the program is likely to visit them, starting with
// t.current. It may reorder its argument.
//
// A mount cannot lease thousands of directories at once, and after each wrong guess the mount lists
// them all again. So ahead takes the order in which t.current follows t.previous most closely, and
// returns that order too. If the order is wrong, the program soon misses again, and a later trail
// shows the right order.
func (t trail) ahead(entries []entry) (best []entry, bestOrder visitOrder) {
	if indexOf(entries, t.current) < 0 {
		return entries, visitOrders[0]
	}
	shortest := math.MaxInt
	for _, order := range visitOrders {
		slices.SortFunc(entries, order)
		current := indexOf(entries, t.current)
		// Under rm -r, t.previous is gone. Its index is then -1, just before all that are left.
		step := current - indexOf(entries, t.previous)
		if step < 0 {
			step += len(entries)
		}
		if step < shortest {
			shortest = step
			best = slices.Concat(entries[current:], entries[:current])
			bestOrder = order
		}
	}
	return best, bestOrder
}

// indexOf returns the index of an inode's first entry, or -1.
func indexOf(entries []entry, ino ids.Ino) int {
	return slices.IndexFunc(entries, func(e entry) bool { return e.ino == ino })
}

// fetchListings fetches the inodes of directories. It also fetches the entries of as many
// directories as fit into *budget, subtracts those entries from *budget, and returns those
// directories.
func (p *Prefetcher) fetchListings(ctx index.Scope, dirs []ids.Ino, budget *int) (listed []ids.Ino) {
	var inodes, listings []wire.Span
	for _, dir := range dirs {
		inodes = append(inodes, wire.Span{Key: namespace.InodeKey(dir)})
	}
	p.prefetch(ctx, inodes, 0)
	for _, dir := range dirs {
		inode, err := namespace.Stat(p.router.Applied(ctx, ids.Namespace), dir)
		if err == nil && inode.Entries <= uint64(*budget) {
			*budget -= int(inode.Entries)
			listed = append(listed, dir)
			listings = append(listings, wire.Span{Key: namespace.DirentKey(dir, "")})
		}
	}
	p.prefetch(ctx, listings, 0)
	return listed
}

// fetchFiles fetches the given spans, and the rows that stat(2) needs for the entries of dirs. It
// leaves out the rows that no lease covers.
func (p *Prefetcher) fetchFiles(ctx index.Scope, dirs []ids.Ino, held func(ids.Ino) Lease, spans ...wire.Span) {
	var since router.Mark
	for _, dir := range dirs {
		l := held(dir)
		var sample ids.Ino
		namespace.List(p.router.Applied(ctx, ids.Namespace), dir, "", func(_ string, ino ids.Ino, t namespace.Type) bool {
			if l.Parts&namespace.Listing != 0 {
				spans = append(spans, wire.Span{Key: namespace.InodeKey(ino)})
			}
			if l.Parts&namespace.Contents != 0 && t == namespace.Regular {
				spans = append(spans, wire.Span{Sub: ids.ShardOf(ino, p.cfg.Shards), Key: contents.AttrKey(ino)})
				since = max(since, l.Mark)
				sample = ino
			}
			return true
		})
		p.setSample(dir, sample)
	}
	seen := make([]bool, p.cfg.Shards+1)
	// A file without attributes is empty, unless its shard has lost data. So stat(2) also reads the
	// row in which each shard records a loss.
	for _, s := range spans {
		if s.Sub != ids.Namespace && !seen[s.Sub] {
			seen[s.Sub] = true
			spans = append(spans, wire.Span{Sub: s.Sub, Key: contents.LossKey()})
		}
	}
	p.prefetch(ctx, spans, since)
}

func (p *Prefetcher) prefetch(ctx index.Scope, spans []wire.Span, since router.Mark) {
	if err := p.router.Prefetch(ctx, spans, since); err != nil {
		ctx.Fail(err)
	}
}
