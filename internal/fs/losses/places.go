package losses

import (
	"cmp"
	"maps"
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// places says where the lost calls had made their changes, and who has learned of that from a sync.
type places struct {
	// Changed has the inodes of lost calls until their directories have been found, with the error for each.
	Changed map[ids.Ino]errs.Kind
	// Dirs has the directories at or above those inodes.
	Dirs map[ids.Ino]*place
	// Anywhere is not nil if some lost calls are in unknown places. It stands for every directory.
	Anywhere *place
	// Sessions has the sessions that have made lost calls, and those of their ancestors.
	Sessions set[uint32]
}

// A place is the error for the syncs of a directory.
type place struct {
	Kind errs.Kind
	Told map[syncKey]bool
}

// A syncKey names the callers that share one error for a directory.
type syncKey struct {
	_ struct{} `cbor:",toarray"`

	Dir  ids.Ino
	User uint32
	// Session is 0 unless it is in places.Sessions. So no other session uses up the error of a job that has made
	// lost calls, and yet a series of new sessions, as with "sudo sync DIR", gets only one error.
	Session uint32
}

// maxPlaces limits places.Changed and places.Dirs. Beyond it, the losses count as anywhere.
const maxPlaces = 8192

// add records the places of lost calls.
func (p *places) add(lost note, kind errs.Kind) {
	if p.Changed == nil {
		p.Changed = map[ids.Ino]errs.Kind{}
	}
	for _, ino := range lost.Inodes {
		p.Changed[ino] = kind
	}
	if p.Sessions == nil || len(p.Sessions) > maxSessions {
		p.Sessions = set[uint32]{}
	}
	maps.Copy(p.Sessions, setOf(lost.Sessions...))
	if lost.Everywhere || len(p.Changed)+len(p.Dirs) > maxPlaces {
		p.Changed = nil
		p.Dirs = nil
		p.Anywhere = &place{Kind: errs.IO}
	}
}

// A Tree is the namespace, as far as CheckDir needs it. It returns the directories that have a name for an inode, and
// whether that inode is a directory itself.
type Tree func(ino ids.Ino) (parents []ids.Ino, isDir bool, err error)

// CheckDir must be called when the sync of a directory has otherwise succeeded. It fails like Admit. It also fails once
// for each user if a lost call had changed anything below the directory (LO3), with errs.IO or the error of a failed
// write. It fails if tree does.
func (l *Ledger) CheckDir(c Caller, dir ids.Ino, tree Tree) error {
	err := l.findDirs(tree)
	if err != nil {
		return err
	}
	// Both checks run, so that a job which repeats its work and syncs again gets no second error.
	below := l.checkPlace(c, dir)
	return cmp.Or(below, l.Admit(c, Removal{}))
}

// findDirs moves the inodes of places.Changed to the directories above them.
func (l *Ledger) findDirs(tree Tree) error {
	l.mu.Lock()
	changed := maps.Clone(l.state.Places.Changed)
	l.mu.Unlock()
	if len(changed) == 0 {
		return nil
	}

	dirs := map[ids.Ino]errs.Kind{}
	visited := set[ids.Ino]{}
	for _, start := range slices.Sorted(maps.Keys(changed)) {
		for todo := []ids.Ino{start}; len(todo) > 0; todo = todo[1:] {
			ino := todo[0]
			if visited[ino] {
				continue
			}
			visited[ino] = true
			parents, isDir, err := tree(ino)
			if err != nil {
				return err
			}
			if isDir {
				dirs[ino] = changed[start]
			}
			todo = append(todo, parents...)
		}
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	p := &l.state.Places
	before := len(p.Changed)
	for ino := range changed {
		delete(p.Changed, ino)
	}
	if len(p.Changed) == before { // another sync has done the same meanwhile
		return nil
	}
	if p.Dirs == nil {
		p.Dirs = map[ids.Ino]*place{}
	}
	for dir, kind := range dirs {
		p.Dirs[dir] = &place{Kind: kind}
	}
	l.saveLocked()
	return nil
}

// checkPlace fails if a caller has not yet got the error for a directory.
func (l *Ledger) checkPlace(c Caller, dir ids.Ino) error {
	p := &l.state.Places
	l.mu.Lock()
	intact := p.Dirs[dir] == nil && p.Anywhere == nil
	l.mu.Unlock()
	if intact {
		return nil
	}

	key := syncKey{Dir: dir, User: c.User()}
	session, _ := c.Session()
	l.mu.Lock()
	defer l.mu.Unlock()
	if p.Sessions[session] {
		key.Session = session
	}
	kind := errs.OK
	for _, at := range []*place{p.Anywhere, p.Dirs[dir]} {
		if at != nil && tell(&at.Told, key, true) {
			kind = at.Kind
		}
	}
	if kind == errs.OK {
		return nil
	}
	l.state.Summary.Errors++
	l.saveLocked()
	return errs.New(kind, "calls that changed files below inode %d may be lost", dir)
}
