package usage

import (
	"cmp"
	"context"
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// nowhere is the entry of an inode that a tree does not count.
const nowhere = -1

// maxDepth ends walks through former parents, which need not form a tree.
const maxDepth = 1 << 14

// A treeBuilder finds the entries that inodes count for.
type treeBuilder struct {
	*Graph
	Tree
	q      Query
	depths []int // of the entries
	placed map[*node]int
	byName map[entryName]int
	found  bool // something has or had Query.Name
}

type entryName struct {
	parent int
	name   string
	file   bool
}

// newTree walks the current tree of a query. If list is true, each directory gets an entry.
func (g *Graph) newTree(ctx context.Context, q Query, list bool) *treeBuilder {
	b := &treeBuilder{Graph: g, q: q, depths: []int{0}, placed: map[*node]int{}, byName: map[entryName]int{}}
	b.Entries = []Entry{{Deleted: len(q.Name) > 0, File: len(q.Name) > 0}}
	top := g.load(q.Dir)
	if len(q.Name) == 0 {
		b.placed[top] = 0
		b.found = true
	} else if ino, _, err := namespace.Lookup(g.names, q.Dir, string(q.Name)); err == nil && !isDots(q.Name) {
		n := g.load(ino)
		n.links = append(n.links, link{dir: top, name: string(q.Name), until: hlc.Latest})
		top = n
		b.place(n)
	} else {
		return b
	}
	var current []*node
	if top.dir {
		b.Hidden = g.walk(ctx, top, func(n *node) { current = append(current, n) })
	}
	for _, n := range current {
		if list && (n.dir || q.Files) {
			b.place(n)
		}
	}
	return b
}

func isDots(name []byte) bool { return string(name) == "." || string(name) == ".." }

// place returns the entry that an inode counts for, or nowhere.
func (b *treeBuilder) place(n *node) int {
	entry, ok := b.placed[n]
	if !ok {
		b.placed[n] = nowhere // ends a cycle
		entry = b.findPlace(b.load(n.ino))
		b.placed[n] = entry
	}
	return entry
}

func (b *treeBuilder) findPlace(n *node) int {
	home, ok := b.home(n)
	if !ok || home.name == "" || n.dir && n.rights != mayList || n.nlink == 0 && !b.couldList(home) {
		return nowhere
	}
	entry := 0
	if len(b.q.Name) == 0 || home.dir.ino != b.q.Dir {
		entry = b.place(home.dir)
		if entry == nowhere || b.depths[entry] == b.q.Depth || !n.dir && !b.q.Files {
			return entry
		}
		entry = b.child(entryName{entry, home.name, !n.dir})
	} else if home.name != string(b.q.Name) {
		return nowhere
	}
	e := &b.Entries[entry]
	e.Deleted = e.Deleted && n.nlink == 0
	e.File = e.File && !n.dir
	b.found = true
	return entry
}

// child returns the entry for a name. All inodes that have had the name share it.
func (b *treeBuilder) child(key entryName) int {
	entry, ok := b.byName[key]
	if !ok {
		entry = len(b.Entries)
		b.byName[key] = entry
		b.depths = append(b.depths, b.depths[key.parent]+1)
		b.Entries = append(b.Entries, Entry{Parent: key.parent, Name: []byte(key.name), File: key.file, Deleted: true})
	}
	return entry
}

// couldList reports whether the caller could see a former link at its last retained timestamp, and
// has not been shut out of those directories since.
func (b *treeBuilder) couldList(l link) bool {
	if b.caller.Override && b.q.Root == ids.RootIno {
		return true
	}
	at, _ := b.retained.Resolve(l.until - 1)
	entry := retain.Row{Ino: l.dir.ino, Key: namespace.DirentKey(l.dir.ino, l.name), Since: at + 1, Until: l.until}
	for t := range b.meter.filter.Snapshots(entry) {
		at = max(at, t)
	}
	want := mayList
	for range maxDepth {
		dir := b.load(l.dir.ino)
		if dir.rights&b.rightsAt(dir, at)&want != want {
			return false
		}
		if dir.ino == b.q.Root {
			return true
		}
		ok := true
		if i := slices.IndexFunc(dir.former, func(l link) bool { return l.since <= at && at < l.until }); i >= 0 {
			l = dir.former[i]
		} else if l, ok = b.home(dir); !ok {
			break
		}
		want = namespace.MayExecute
	}
	return false
}

// placeShare returns the entry of the oldest holder that the tree counts, or nowhere. A user that may
// list a directory sees the sizes of its files, but their history takes the right to read them.
func (b *treeBuilder) placeShare(s Share) int {
	for _, h := range s.Holders {
		n := b.load(h.ino())
		if h.reason() == live || n.rights&namespace.MayRead != 0 {
			if entry := b.place(n); entry != nowhere {
				return entry
			}
		}
	}
	if b.caller.Override && b.q.Dir == ids.RootIno && len(b.q.Name) == 0 { // inodes without a name
		return 0
	}
	return nowhere
}

// sum adds each entry to its ancestors.
func (b *treeBuilder) sum() *Tree {
	for _, e := range slices.Backward(b.Entries[1:]) {
		p := &b.Entries[e.Parent]
		p.Live += e.Live
		p.History += e.History
		p.Snapshots += e.Snapshots
		p.Saved += e.Saved
	}
	return &b.Tree
}

// Tree answers TopicTree. It fails with errs.NotFound if nothing has or had q.Name, and with
// errs.AccessDenied if the caller may not list the top.
func (g *Graph) Tree(ctx context.Context, q Query) (*Tree, error) {
	b := g.newTree(ctx, q, true)
	if len(q.Name) == 0 && !g.load(q.Dir).walked || !b.found && b.Hidden > 0 {
		return nil, cmp.Or(ctx.Err(), error(errs.New(errs.AccessDenied, "permission denied")))
	}
	for _, s := range g.shares {
		entry := b.placeShare(s)
		if entry == nowhere {
			continue
		}
		b.Entries[entry].Saved += s.Saved
		switch {
		case s.Holders[0].reason() == live:
			b.Entries[entry].Live += s.Bytes
		case s.Snapshot != 0:
			b.Entries[entry].Snapshots += s.Bytes
			fallthrough
		default:
			b.Entries[entry].History += s.Bytes
		}
	}
	if !b.found {
		return nil, errs.New(errs.NotFound, "it does not exist, and has no history")
	}
	return b.sum(), cmp.Or(ctx.Err(), g.x.Err())
}
