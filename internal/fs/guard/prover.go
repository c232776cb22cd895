package guard

import (
	"slices"
	"sync"
	"sync/atomic"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsstore"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/router"
)

// generationSize is the least number of inodes that a Prover learns before it forgets any.
const generationSize = 1 << 15

// A Prover is the router.Prover of a confined client. It remembers the links of the inodes that the
// mount has seen lately or still uses (GD6). The zero value is ready to use.
type Prover struct {
	inUse atomic.Pointer[func() []ids.Ino]

	mu            sync.Mutex
	recent, older proof
	kept          int // inodes that older inherited from its predecessor
}

var _ router.Prover = (*Prover)(nil)

// Keep makes the Prover remember the inodes that inUse returns, however long they are idle. inUse
// must not block; see fusefs.Server.Inodes.
func (p *Prover) Keep(inUse func() []ids.Ino) { p.inUse.Store(&inUse) }

// SawRow implements router.Prover.
func (p *Prover) SawRow(sub ids.Subgroup, key, value []byte) {
	if sub != ids.Namespace || !namespace.IsDirentKey(key) {
		return
	}
	if ino, t, err := namespace.DecodeDirent(value); err == nil && t != namespace.Directory {
		p.learn(ino, link{namespace.Owner(key), string(key[numberedPrefix:])})
	}
}

// SawResult implements router.Prover.
func (p *Prover) SawResult(sub ids.Subgroup, encoded, result []byte) {
	if sub != ids.Namespace {
		return
	}
	switch op, _ := namespace.Decode(encoded); op := op.(type) {
	case namespace.Create:
		if r, err := namespace.DecodeCreateResult(result); err == nil && !r.Inode.IsDir() {
			p.learn(r.Ino, link{op.Parent, op.Name})
		}
	case namespace.Link:
		p.learn(op.Ino, link{op.Parent, op.Name})
	case namespace.Rename:
		if r, err := namespace.DecodeRenameResult(result); err == nil {
			p.learn(r.Ino, link{op.NewParent, op.NewName})
			if op.Flags&namespace.RenameExchange != 0 {
				p.learn(r.Replaced, link{op.OldParent, op.OldName})
			}
		}
	}
}

// learn makes l the newest link of an inode.
func (p *Prover) learn(ino ids.Ino, l link) {
	p.mu.Lock()
	links := p.linksLocked(ino)
	if len(links) == 0 || links[0] != l {
		links = slices.DeleteFunc(slices.Clone(links), func(old link) bool { return old == l })
		links = slices.Insert(links[:min(len(links), maxLinks-1)], 0, l)
	}
	if p.recent == nil {
		p.recent = proof{}
	}
	p.recent[ino] = links
	full := p.fullLocked()
	p.mu.Unlock()
	if full {
		p.rotate()
	}
}

// fullLocked reports whether it is time to rotate. The threshold grows with the inodes in use, so
// that rotating takes constant time for each learned inode.
func (p *Prover) fullLocked() bool { return len(p.recent) >= max(generationSize, p.kept) }

// rotate forgets the older generation, except for the inodes in use.
func (p *Prover) rotate() {
	var inUse []ids.Ino
	if fn := p.inUse.Load(); fn != nil {
		inUse = (*fn)()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.fullLocked() {
		return
	}
	for _, ino := range inUse {
		if links := p.linksLocked(ino); links != nil {
			p.recent[ino] = links
		}
	}
	p.recent, p.older, p.kept = nil, p.recent, len(inUse)
}

func (p *Prover) linksLocked(ino ids.Ino) []link {
	if links, ok := p.recent[ino]; ok {
		return links
	}
	return p.older[ino]
}

// Prove implements router.Prover. A batch that is too large for a proof gets one for its beginning.
func (p *Prover) Prove(q router.Request) (b []byte) {
	inos := subjects(q)
	slices.Sort(inos)
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, ino := range slices.Compact(inos) {
		for _, l := range p.linksLocked(ino) {
			longer := appendLink(b, ino, l)
			if len(longer) > router.MaxProof {
				return b
			}
			b = longer
		}
	}
	return b
}

// subjects returns the inodes that a request needs to reach.
func subjects(q router.Request) []ids.Ino {
	switch q.Access {
	case router.AccessBarrier, router.AccessCall:
		return nil
	case router.AccessQuery:
		ino, _, _ := fsstore.DecodeQuery(q.Key)
		return []ids.Ino{ino}
	case router.AccessSubmit:
		if q.Sub == ids.Namespace {
			return namespaceSubjects(q.Op)
		}
		return dataSubjects(q.Op)
	}
	return []ids.Ino{ids.Ino(keyNumber(q.Key)) &^ namespace.ExecLock}
}

func namespaceSubjects(encoded []byte) (inos []ids.Ino) {
	switch op, _ := namespace.Decode(encoded); op := op.(type) {
	case namespace.SetLock:
		return []ids.Ino{op.Ino &^ namespace.ExecLock}
	case namespace.TestLock:
		return []ids.Ino{op.Ino}
	case namespace.Unlock:
		return []ids.Ino{op.Ino}
	case namespace.Touch:
		for _, a := range op.Inodes {
			inos = append(inos, a.Ino)
		}
		return inos
	default:
		return operands(op)
	}
}

func dataSubjects(encoded []byte) (inos []ids.Ino) {
	switch op, _ := contents.Decode(encoded); op := op.(type) {
	case contents.Clone:
		return []ids.Ino{op.Src, op.Dst}
	case contents.SetTimes:
		return []ids.Ino{op.Ino}
	case contents.Closed:
		return op.Inos
	case contents.Touch:
		for _, a := range op.Files {
			inos = append(inos, a.Ino)
		}
		return inos
	default:
		return []ids.Ino{contents.WrittenInode(op)}
	}
}
