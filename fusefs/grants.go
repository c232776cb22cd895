package fusefs

import (
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/ids"
	"dfs/internal/objects"
	"dfs/namespace"
)

// grants are the attributes that the kernel may use for a time without asking (U13): of directories, which it needs at
// every step on the way to a file to check permissions, and which seldom change; and for a moment those of a file that it
// has just looked up, since it asks for them right after that.
//
// What a member acknowledges may be seen at another one from then on. So before this node acknowledges an operation,
// or publishes one of its own, it has its kernel forget the attributes that the operation may change; whoever asks after that
// waits until it is applied. The kernel ignores an answer to what it asked before it was told to forget, as it does with
// attributes older than those that it has. And no grant is longer than this node may answer reads at all.
//
// The kernel takes pages that it has for good as long as it has the attributes, and being told to forget pages may have to wait
// for one that is being read. So a file that is open here is granted only to who reads it, after the kernel was told to forget
// old pages: who reads on asks again as soon as the file is changed, and is answered when the kernel was told of that.
type grants struct {
	leases  *leases              // of names
	vouched func() time.Duration // how long reads may be answered if nothing more is heard of the others
	tell    func(id nodeID) bool // has the kernel forget attributes; false: it does not know the inode
	doubt   func(ino ids.Ino)    // an inode that was granted is not known: it may just be about to be
	names   atomic.Uint64        // counts operations on the namespace that were acknowledged
	data    atomic.Uint64        // counts those on contents

	mu    sync.Mutex // held while the kernel is told, which waits for nobody
	given map[ids.Ino]grant
	named map[entry]ids.Ino    // what was granted, by its name
	loose map[ids.Ino]struct{} // what was granted and has a name that is not known
	files int                  // how many of those given are not directories
	swept time.Time            // when those that have run out were last looked for
	ended bool                 // there is no kernel any more
}

// grant is what the kernel may use until it has run out.
type grant struct {
	id    nodeID // what the kernel calls it
	until time.Time
	at    entry
	file  bool
}

// entry is the one that leads to an inode, if there is only one.
type entry struct {
	parent ids.Ino
	name   string
}

// asked is a moment: how many operations had been acknowledged.
type asked struct{ names, data uint64 }

const (
	// longestGrant bounds a grant. Half of what is left of a lease is less, as a rule; the other half is for the time
	// between the answer and when the kernel begins to count.
	longestGrant  = time.Second
	shortestGrant = 20 * time.Millisecond
	// maxGrants bounds how many directories are granted, and so for how long it holds up the node to have the kernel forget
	// all; maxFileGrants, how many files.
	maxGrants     = 1024
	maxFileGrants = 8192
	// maxLoose bounds how many files are granted whose name is not known: each operation that takes a name away takes those back.
	maxLoose = 256
)

func newGrants(vouched func() time.Duration) *grants {
	return &grants{
		leases: newLeases(), vouched: vouched, tell: func(nodeID) bool { return true }, doubt: func(ids.Ino) {},
		given: map[ids.Ino]grant{}, named: map[entry]ids.Ino{}, loose: map[ids.Ino]struct{}{},
	}
}

// ask is called before an inode is looked at.
func (g *grants) ask() asked { return asked{g.names.Load(), g.data.Load()} }

// give returns for how long the kernel may keep the attributes of a directory, which were read after ask returned before.
// They must be about an inode that the kernel has had all the time: what it is told to forget of one that it does not
// know it does not forget. Where the directory is may be unknown.
func (g *grants) give(n *node, at entry, before asked) time.Duration {
	valid := min(g.vouched()/2, longestGrant)
	if n.ino == ids.RootIno {
		at = entry{parent: ids.RootIno} // no operation means it by name
	}
	if valid < shortestGrant || !g.note(n, grant{at: at}, before) {
		return 0
	}
	return valid
}

// giveFile is give for what is not a directory. If its name is known, it has no other.
func (g *grants) giveFile(n *node, at entry, before asked) time.Duration {
	if g.vouched()/2 < shortestGrant || !g.note(n, grant{at: at, file: true}, before) {
		return 0
	}
	return shortestGrant
}

// lease returns for how long the kernel may use the name of a directory that a thread has looked up after ask returned before.
func (g *grants) lease(n *node, at entry, thread uint32, before asked) time.Duration {
	if g.vouched() == 0 {
		return 0
	}
	return g.leases.give(n, at, thread, func() bool { return g.names.Load() == before.names })
}

// note remembers a grant that is about to be given, unless there must be none.
func (g *grants) note(n *node, to grant, before asked) bool {
	now := time.Now()
	g.mu.Lock()
	defer g.mu.Unlock()
	had, known := g.given[n.ino]
	if g.ended || g.names.Load() != before.names || to.file && g.data.Load() != before.data || !known && !g.roomLocked(now, to) {
		return false
	}
	if to.at == (entry{}) {
		to.at = had.at // it was not moved, or there were no grant
	}
	g.dropLocked(n.ino)
	if known && had.id != n.id { // it was moved elsewhere, and the kernel has it at both places
		g.tell(had.id)
	}
	to.id, to.until = n.id, now.Add(2*longestGrant) // the kernel counts from when it sees the answer
	g.given[n.ino] = to
	switch {
	case to.at == entry{}:
		g.loose[n.ino] = struct{}{}
	default:
		g.named[to.at] = n.ino
	}
	if to.file {
		g.files++
	}
	return true
}

func (g *grants) dropLocked(ino ids.Ino) {
	was, ok := g.given[ino]
	if !ok {
		return
	}
	delete(g.given, ino)
	delete(g.loose, ino)
	if g.named[was.at] == ino {
		delete(g.named, was.at)
	}
	if was.file {
		g.files--
	}
}

func (g *grants) roomLocked(now time.Time, to grant) bool {
	room := func() bool {
		if to.file {
			return g.files < maxFileGrants && (to.at != entry{} || len(g.loose) < maxLoose)
		}
		return len(g.given)-g.files < maxGrants
	}
	if !room() && now.Sub(g.swept) > longestGrant/4 {
		g.swept = now
		for ino, given := range g.given {
			if given.until.Before(now) {
				g.dropLocked(ino)
			}
		}
	}
	return room()
}

// opened ends the grant of a file that is being opened.
func (g *grants) opened(ino ids.Ino) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if given, ok := g.given[ino]; ok && !g.ended {
		g.dropLocked(ino)
		g.tell(given.id)
	}
}

// acknowledged is called before an operation is acknowledged or published, and with none when anything may have
// changed. It is called by the engine, which goes on when no lease is left of what the operation takes away.
func (g *grants) acknowledged(sub ids.Subgroup, op []byte) {
	if sub == ids.Namespace { // before looking at what there is: who gives looks at this last
		g.names.Add(1)
	} else {
		g.data.Add(1)
	}
	unknown, c := g.revoke(sub, op)
	for _, ino := range unknown {
		g.doubt(ino)
	}
	if sub == ids.Namespace && (c.any || len(c.at) > 0) {
		g.leases.runOut(c.at, c.any)
	}
}

// revoke takes back the attributes that an operation may change. It returns what it may change, and which inodes of these the
// kernel does not know.
func (g *grants) revoke(sub ids.Subgroup, op []byte) (unknown []ids.Ino, c changedInodes) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if sub != ids.Namespace && g.files == 0 || g.ended {
		return nil, c
	}
	c = changedAttrs(sub, op)
	take := func(ino ids.Ino) {
		given, ok := g.given[ino]
		if !ok {
			return
		}
		g.dropLocked(ino)
		if !g.tell(given.id) {
			unknown = append(unknown, ino)
		}
	}
	for _, ino := range c.inos {
		take(ino)
	}
	for _, at := range c.at {
		take(g.named[at])
		for ino := range g.loose {
			take(ino)
		}
	}
	if c.any {
		for ino := range g.given {
			take(ino)
		}
	}
	return unknown, c
}

// end is called before the connection to the kernel is closed.
func (g *grants) end() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.ended = true
}

// changedInodes are those whose attributes an operation may change, by number and by name.
type changedInodes struct {
	inos []ids.Ino
	at   []entry // of which something is taken away or exchanged
	made []entry
	any  bool // for what is not known here
}

// changedAttrs returns what an operation may change, orphans excepted: they have no grants.
func changedAttrs(sub ids.Subgroup, b []byte) changedInodes {
	if sub != ids.Namespace {
		return changedContents(b)
	}
	op, err := namespace.Decode(b)
	if err != nil {
		return changedInodes{any: true}
	}
	one := func(ino ids.Ino) changedInodes { return changedInodes{inos: []ids.Ino{ino}} }
	removed := func(parent ids.Ino, name string) changedInodes {
		return changedInodes{inos: []ids.Ino{parent}, at: []entry{{parent, name}}}
	}
	switch op := op.(type) {
	case namespace.Create:
		return changedInodes{inos: []ids.Ino{op.Parent}, made: []entry{{op.Parent, op.Name}}}
	case namespace.Tmpfile:
		return one(op.Parent)
	case namespace.Link:
		return changedInodes{inos: []ids.Ino{op.Parent, op.Ino}, made: []entry{{op.Parent, op.Name}}}
	case namespace.Unlink:
		return removed(op.Parent, op.Name)
	case namespace.Rmdir:
		return removed(op.Parent, op.Name)
	case namespace.Rename:
		return changedInodes{inos: []ids.Ino{op.OldParent, op.NewParent}, at: []entry{{op.OldParent, op.OldName}, {op.NewParent, op.NewName}}}
	case namespace.SetAttr:
		return one(op.Ino)
	case namespace.SetXattr:
		return one(op.Ino)
	case namespace.RemoveXattr:
		return one(op.Ino)
	case namespace.SetFlags:
		return one(op.Ino)
	case namespace.Touch:
		c := changedInodes{}
		for _, a := range op.Inodes {
			c.inos = append(c.inos, a.Ino)
		}
		return c
	case namespace.SetLock, namespace.Unlock, namespace.TestLock, namespace.CancelLock, namespace.ReleaseNode,
		namespace.Release, namespace.ReleaseAll, namespace.Dropped, namespace.SetQuota, namespace.Inherit, namespace.Inherited,
		namespace.MeterQuota, namespace.SetBudget, namespace.Trim, namespace.Refuse:
		return changedInodes{}
	}
	return changedInodes{any: true}
}

func changedContents(b []byte) changedInodes {
	op, err := objects.Decode(b)
	if err != nil {
		return changedInodes{any: true}
	}
	switch op := op.(type) {
	case objects.SetTimes:
		return changedInodes{inos: []ids.Ino{op.Ino}}
	case objects.Touch:
		c := changedInodes{}
		for _, a := range op.Files {
			c.inos = append(c.inos, a.Ino)
		}
		return c
	case objects.Drop, objects.Purge, objects.Closed, objects.Charge:
		return changedInodes{}
	}
	ino := objects.Writes(op)
	return changedInodes{inos: []ids.Ino{ino}, any: ino == 0}
}
