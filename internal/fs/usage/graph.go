package usage

import (
	"cmp"
	"context"
	"math"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// A Graph holds the inodes that have history, their retained names, and the bytes that they hold.
// The current tree is added as far as a question needs it, so a Graph answers only one.
type Graph struct {
	x        *index.Index
	names    index.Reader // the state that counts as current
	retained retention.Retained
	caller   Caller
	meter    *meter

	nodes  map[ids.Ino]*node
	shares []Share
}

// A node is an inode. Its attributes are the current ones once it is loaded, or else its last ones.
type node struct {
	Span
	ino    ids.Ino
	links  []link // the current ones, as far as they were walked
	former []link // those that are retained

	known, loaded, walked bool
	exists, dir           bool
	nlink, uid            uint32
	parent                ids.Ino         // of a directory
	rights                namespace.Right // of the caller
	closed                []closure       // of a directory
}

// A link is a name that an inode has or had during [since, until).
type link struct {
	dir          *node
	name         string
	since, until hlc.Timestamp
	onlySnapshot bool // the policy no longer retains it
}

// A closure is a time during which the caller had only some rights on a directory.
type closure struct {
	since, until hlc.Timestamp
	rights       namespace.Right
}

// unknownUID is the owner of an inode whose attributes are no longer stored.
const unknownUID = math.MaxUint32

// NewGraph reads the history of the namespace in x for a caller. parts are the results of s for all
// groups; s.Shards is ignored. NewGraph may run while operations are applied. It fails if ctx ends or
// the index fails.
func NewGraph(ctx context.Context, x *index.Index, caller Caller, s Survey, parts []Part) (*Graph, error) {
	g := &Graph{x: x, names: x.At(ids.Namespace, x.Newest(ids.Namespace)), caller: caller, nodes: map[ids.Ino]*node{}}
	_, g.retained = retain.Retained(g.names)
	m := newMeter(s, x, g.names)
	g.meter = m
	for _, table := range []func(ids.Ino) []byte{
		func(ino ids.Ino) []byte { return namespace.DirentKey(ino, "") },
		namespace.InodeKey,
		func(ino ids.Ino) []byte { return namespace.XattrKey(ino, "") },
	} {
		s.Only.superseded(ctx, x, ids.Namespace, table, func(v index.Version) {
			ino := namespace.Owner(v.Key)
			c, retained := m.countRow(ids.Namespace, v)
			if namespace.IsInodeKey(v.Key) {
				g.addAttributes(g.node(ino), v)
			} else if namespace.IsDirentKey(v.Key) && retained {
				g.addName(g.node(ino), v, c)
			}
		})
	}
	for _, part := range append(parts, m.part()) {
		for ino, span := range part.Spans {
			n := g.node(ino)
			n.Span = n.union(span)
		}
		g.shares = append(g.shares, part.Shares...)
	}
	return g, cmp.Or(ctx.Err(), x.Err())
}

func (g *Graph) node(ino ids.Ino) *node {
	n := g.nodes[ino]
	if n == nil {
		n = &node{ino: ino, uid: unknownUID}
		g.nodes[ino] = n
	}
	return n
}

// addAttributes takes in a former version of an inode's record. The newest comes first.
func (g *Graph) addAttributes(n *node, v index.Version) {
	inode, err := namespace.DecodeInode(v.Value)
	if err != nil || n.known && (!n.dir || g.caller.Override) {
		return
	}
	rights := g.rightsOn(g.x.At(ids.Namespace, v.Until-1), n.ino, &inode)
	n.dir = inode.IsDir()
	if n.dir && rights != mayList {
		if last := len(n.closed) - 1; last >= 0 && n.closed[last].since == v.Until && n.closed[last].rights == rights {
			n.closed[last].since = v.Since
		} else {
			n.closed = append(n.closed, closure{v.Since, v.Until, rights})
		}
	}
	if !n.known {
		if g.caller.is(inode.UID) { // the owner can no longer use chmod
			rights = mayList
		}
		n.known = true
		n.uid = inode.UID
		n.rights = rights
	}
}

func (g *Graph) rightsOn(r index.Reader, ino ids.Ino, inode *namespace.Inode) namespace.Right {
	if g.caller.Override {
		return mayList
	}
	return g.caller.rights(namespace.PermissionOf(r, ino, inode))
}

func (g *Graph) addName(dir *node, v index.Version, c claim) {
	ino, t, err := namespace.DecodeDirent(v.Value)
	if err != nil {
		return
	}
	n := g.node(ino)
	name := string(v.Key[len(namespace.DirentKey(dir.ino, "")):])
	n.dir = t == namespace.Directory
	dir.dir = true
	n.former = append(n.former, link{dir, name, v.Since, v.Until, c.reason() == inSnapshot})
}

// load returns the node of an inode, with its current attributes if it exists.
func (g *Graph) load(ino ids.Ino) *node {
	n := g.node(ino)
	if n.loaded {
		return n
	}
	n.loaded = true
	if inode, err := namespace.Stat(g.names, ino); err == nil {
		n.exists = true
		n.dir = inode.IsDir()
		n.nlink = inode.Nlink
		n.uid = inode.UID
		n.parent = inode.Parent
		n.rights = g.rightsOn(g.names, ino, &inode)
	} else if g.caller.Override {
		n.rights = mayList
	}
	if g.meter.Only != nil && (n.dir || n.nlink == 0) {
		g.loadOutside(n)
	}
	return n
}

// loadOutside adds what NewGraph has skipped of a node because it is outside of the Subtree: former names
// in other directories, and the last attributes of such a directory.
func (g *Graph) loadOutside(n *node) {
	if !n.exists && !n.known {
		g.x.Superseded(ids.Namespace, namespace.InodeKey(n.ino), namespace.InodeKey(n.ino+1), func(v index.Version) bool {
			g.addAttributes(n, v)
			return false
		})
	}
	namespace.EntriesOf(g.x, n.ino, func(e namespace.Entry) {
		if e.Until == hlc.Latest || g.meter.Only.has(e.Dir) {
			return
		}
		v := index.Version{Key: namespace.DirentKey(e.Dir, e.Name), Since: e.Since, Until: e.Until}
		if c, retained := g.meter.classify(g.meter.rowOf(ids.Namespace, v)); retained {
			n.former = append(n.former, link{g.node(e.Dir), e.Name, e.Since, e.Until, c.reason() == inSnapshot})
		}
	})
}

// rightsAt returns the rights that the caller had on a directory at a timestamp, as far as its history tells.
func (g *Graph) rightsAt(dir *node, at hlc.Timestamp) namespace.Right {
	if !g.meter.Only.has(dir.ino) { // it may have far more versions than the subtree has files
		then := g.x.At(ids.Namespace, at)
		if inode, err := namespace.Stat(then, dir.ino); err == nil {
			return g.rightsOn(then, dir.ino, &inode)
		}
	}
	for _, c := range dir.closed {
		if c.since <= at && at < c.until {
			return c.rights
		}
	}
	return mayList
}

// walk adds the current links below a directory, and calls visit, if not nil, for each node. It
// skips the directories that the caller may not list, and returns their number.
func (g *Graph) walk(ctx context.Context, top *node, visit func(*node)) (hidden int) {
	for dirs := []*node{top}; len(dirs) > 0 && ctx.Err() == nil; dirs = dirs[1:] {
		dir := dirs[0]
		if dir.walked {
			continue
		}
		if dir.rights != mayList {
			hidden++
			continue
		}
		dir.walked = true
		namespace.List(g.names, dir.ino, "", func(name string, ino ids.Ino, _ namespace.Type) bool {
			n := g.load(ino)
			n.links = append(n.links, link{dir: dir, name: name, until: hlc.Latest})
			if n.dir {
				dirs = append(dirs, n)
			}
			if visit != nil {
				visit(n)
			}
			return true
		})
	}
	return hidden
}

// home returns where a loaded inode is, or last was if it has no link. There is none for the root,
// for an inode without a retained name, and for a current file that no walk has found. A current
// directory that no walk has found has a home without a name.
func (g *Graph) home(n *node) (home link, ok bool) {
	switch {
	case len(n.links) > 0:
		return n.links[0], true
	case n.nlink > 0 && n.dir && n.ino != ids.RootIno:
		return link{dir: g.load(n.parent), until: hlc.Latest}, true
	case n.nlink > 0:
		return link{}, false
	}
	for _, l := range n.former {
		if l.until > home.until {
			home = l
			ok = true
		}
	}
	if ok {
		g.load(home.dir.ino)
	}
	return home, ok
}
