package restore

import (
	"maps"
	"slices"
	"strings"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/locks"
)

// Much belongs to an inode and not to its name: open descriptors, mappings, locks, working directories, NFS
// handles, quotas and retention rules. So an item keeps its own inode wherever that is in the live tree.
// Failing that, it keeps the inode that has its name, if that needs no other contents. Otherwise it gets a new one.

// keepExisting matches the items of an undelete. It drops those whose names are in use, except for
// directories, which get the missing entries.
func (p *planner) keepExisting() error {
	all := p.items
	dropped := map[*item]bool{}
	p.items = nil
	for _, it := range all {
		var cur *entry
		if dir := it.parent.cur; dir != nil {
			if !p.user.may(dir.inodeState, namespace.MayExecute) {
				return pathError(dir.path, errs.New(errs.AccessDenied, "permission denied"))
			}
			var err error
			if cur, err = p.readEntry(dir, it.name); err != nil {
				return err
			}
		}
		switch {
		case cur != nil && cur.IsDir() && it.isDir():
			p.keepAsItIs(it, cur)
		case cur != nil && it.named():
			return hint.Add(errs.New(errs.Exists, "%q has been created again", it.path), "restore elsewhere with --to")
		case cur != nil || dropped[it.parent]:
			dropped[it] = true
			continue
		}
		p.items = append(p.items, it)
	}
	return nil
}

// keepAsItIs makes an item stand for a live directory that the restore only adds to.
func (p *planner) keepAsItIs(it *item, dir *entry) {
	it.cur = dir
	it.ino = dir.ino
	it.passive = true
	dir.item = it
	it.want = attributesOf(dir.inodeState)
	it.want.quota = p.quotaOf(dir.inodeState)
}

// claim makes a live name become an item.
func (it *item) claim(e *entry) {
	it.cur, it.ino, it.moved, e.item = e, e.ino, e != it.occupant(), it
}

// match decides for each item which inode it gets, and what has to change in that. Directories come first,
// because they determine which live entry has the name of a file.
func (p *planner) match() error {
	var files [][]*item // the names of each inode
	index := map[ids.Ino]int{}
	for _, it := range p.items {
		var err error
		switch i, known := index[it.src.Ino]; {
		case it.passive:
		case it.omitted != 0:
			err = p.matchOmitted(it)
		case it.isDir():
			err = p.matchDir(it)
		case known:
			files[i] = append(files[i], it)
		default:
			index[it.src.Ino] = len(files)
			files = append(files, []*item{it})
		}
		if err != nil {
			return pathError(it.path, err)
		}
	}
	for _, e := range p.entries {
		e.spared = e.dir.item == nil && e.dir.spared || e.dir.item != nil && e.dir.item.omitted != 0
	}
	candidates := make([][]candidate, len(files))
	err := p.each(len(files), func(i int) (err error) {
		candidates[i], err = p.candidatesFor(files[i])
		return err
	})
	for i := 0; i < len(files) && err == nil; i++ {
		err = p.matchFile(files[i], candidates[i])
	}
	return err
}

// nameOf returns the unclaimed live name of an inode that can become an item, or nil.
func (p *planner) nameOf(ino ids.Ino, it *item) *entry {
	if e := it.occupant(); e != nil && e.ino == ino && e.item == nil {
		return e
	}
	for _, e := range p.live[ino] {
		if e.item == nil && p.mayMove(e, it) {
			return e
		}
	}
	return nil
}

// stranger returns the live entry that has an item's name, unless its inode belongs elsewhere.
func (p *planner) stranger(it *item) *entry {
	if e := it.occupant(); e != nil && e.item == nil && (p.wanted[e.ino] == nil || it == p.top) {
		return e
	}
	return nil
}

// mayMove reports whether a rename can give a live entry the name of an item. Nothing moves from or to
// the name of the top, whose directory is outside of the tree.
func (p *planner) mayMove(e *entry, it *item) bool {
	if it == p.top || e.dir == p.holder.cur || p.user.mayRemove(e.dir.inodeState, e.inodeState) != nil {
		return false
	} else if e.dir == it.parent.cur {
		return true
	}
	own, _ := namespace.GetQuota(p.now, e.Quota)
	to := it.parent.want.quota
	withinQuota := p.quotaOf(e.inodeState) == to || p.quotaOf(e.dir.inodeState) == to
	if own.Dir == e.ino { // the restore copies a tree that would enter another quota, and so checks its limits
		withinQuota = len(namespace.Entered(p.now, e.Quota, to)) == 0
	}
	return withinQuota && (!e.IsDir() || p.user.may(e.inodeState, mayWrite)) // rename(2) changes ".."
}

// matchOmitted keeps what is left of a path whose old state cannot be read. It could not be brought back
// if the restore removed it.
func (p *planner) matchOmitted(it *item) error {
	if it.omitted != purged {
		if e := p.nameOf(it.src.Ino, it); e != nil {
			it.claim(e)
			return nil
		}
		if names := p.live[it.src.Ino]; len(names) > 0 && !claimed(names) && names[0].dir != p.holder.cur {
			return hint.Add(errs.New(errs.NotEmpty, "it has no history, and cannot be moved back from %q", names[0].path),
				"move it back or out of the tree")
		}
	}
	if e := p.stranger(it); e != nil {
		it.claim(e)
	}
	return nil
}

func claimed(names []*entry) bool {
	return slices.ContainsFunc(names, func(e *entry) bool { return e.item != nil })
}

func (p *planner) matchDir(it *item) error {
	e := p.nameOf(it.src.Ino, it)
	if e == nil {
		e = p.stranger(it)
	}
	if e == nil || !e.IsDir() {
		return p.planInode(it, nil, false)
	}
	it.claim(e)
	if e.unlisted != nil {
		return e.unlisted
	}
	return p.planInode(it, e.inodeState, false)
}

// A candidate is a live inode that may serve as a restored file.
type candidate struct {
	*inodeState
	write bool // it has other contents
}

// candidatesFor returns the candidates for the names of one old inode, best first.
func (p *planner) candidatesFor(names []*item) (found []candidate, _ error) {
	first := names[0]
	var inodes []*inodeState
	if own := p.live[first.src.Ino]; len(own) > 0 {
		inodes = append(inodes, own[0].inodeState)
	}
	seen := map[ids.Ino]bool{first.src.Ino: true}
	for _, it := range names {
		if e := p.stranger(it); e != nil && !seen[e.ino] && !it.unreadable {
			inodes = append(inodes, e.inodeState)
			seen[e.ino] = true
		}
	}
	for _, cur := range inodes {
		old := first.old
		if cur.Type() != old.Type() || cur.Target != old.Target || cur.Rdev != old.Rdev || cur.contents.Lost {
			continue
		}
		same, err := p.sameContents(old, cur)
		if err != nil {
			return nil, pathError(first.path, err)
		}
		if same || cur.ino == old.ino && !p.mayBeLoaded(p.live[cur.ino][0]) {
			found = append(found, candidate{cur, !same})
		}
	}
	return found, nil
}

// mayBeLoaded reports whether a file may be code that a program is running, and that would crash it if it
// changed. The namespace knows which files are being executed, but not which libraries, archives of classes
// or scripts are open on other machines. So their format decides, unless the caller could not replace them.
//
// A file that cannot be read counts as code, because a program may have loaded the file before the damage. The
// error must not fail the restore, which is how a user repairs such a file.
func (p *planner) mayBeLoaded(e *entry) bool {
	open := p.fs.IsOpen(e.ino)
	if e.Mode&0o111 != 0 && (open || len(locks.Held(p.now, e.ino|locks.ExecLock)) > 0) {
		return true
	}
	head := make([]byte, 4)
	n, err := p.c.Reads.ReadFile(p.c.Ctx, e.rows, e.ino, 0, head)
	isCode := err != nil || slices.ContainsFunc([]string{"\x7fELF", "PK\x03\x04", "#!"}, func(magic string) bool {
		return strings.HasPrefix(string(head[:n]), magic)
	})
	return isCode && (open || p.user.owns(e.inodeState) && p.user.mayRemove(e.dir.inodeState, e.inodeState) == nil)
}

// matchFile plans the names of one old inode. They get one inode, unless a quota now lies between them.
func (p *planner) matchFile(names []*item, candidates []candidate) error {
	// An undelete has each name as of its own removal. The inode is as the last of those saw it.
	slices.SortStableFunc(names, func(a, b *item) int { return int(b.src.at - a.src.at) })
	for round := 0; len(names) > 0; round++ {
		first := names[0]
		kept := candidate{write: names[0].old.contents.Size > 0}
		for _, c := range candidates {
			if it := p.keep(c, names); it != nil {
				first = it
				kept = c
				break
			}
		}
		first.write = kept.write
		if first.unreadable && (kept.inodeState == nil || kept.write || !maps.Equal(kept.xattrs, first.old.xattrs)) {
			return p.sourceError(first, errUnreadable)
		}
		if err := p.planInode(first, kept.inodeState, p.touches(kept, names)); err != nil {
			return pathError(first.path, err)
		}
		if e := first.occupant(); kept.inodeState == nil && (round > 0 || e != nil && p.hasOtherNames(e.inodeState)) {
			p.split++
		}
		var rest []*item
		for _, it := range names {
			if it != first && (it.cur != nil || p.mayLink(first, it)) {
				it.linkTo = first
			} else if it != first {
				rest = append(rest, it)
			}
		}
		names = rest
	}
	return nil
}

// keep gives the live names of a candidate to as many items as can have one, and returns the first of those.
// It returns nil, and claims nothing, if the candidate cannot serve.
func (p *planner) keep(c candidate, names []*item) (first *item) {
	if claimed(p.live[c.ino]) {
		return nil
	}
	unreachable := map[*item]bool{}              // the directories to which none of its names can move
	for _, rename := range []bool{false, true} { // first the names that are in place
		for _, it := range names {
			here := it.occupant()
			if it.cur != nil || unreachable[it.parent] || !rename && (here == nil || here.ino != c.ino) {
				continue
			}
			if e := p.nameOf(c.ino, it); e == nil {
				unreachable[it.parent] = true
			} else {
				it.claim(e)
				if first == nil {
					first = it
				}
			}
		}
	}
	if first == nil {
		return nil
	}
	first.write = c.write
	touch := p.touches(c, names)
	changes := c.write || !p.attributes(first, c.inodeState, touch).equal(attributesOf(c.inodeState))
	// Users who may not open the restored file may have another inode open, or own it.
	exposed := c.ino != first.old.ino && c.perm != first.old.perm &&
		(changes || p.user.owns(first.old) && !p.user.owns(c.inodeState))
	refused := exposed || changes && p.hasOtherNames(c.inodeState) || touch && !c.write && !p.user.owns(c.inodeState)
	first.write = false
	if !refused {
		return first
	}
	for _, it := range names {
		if it.cur != nil {
			it.cur.item = nil
			it.cur = nil
			it.ino = 0
			it.moved = false
		}
	}
	return nil
}

// hasOtherNames reports whether a live file has a hard link that the restore must leave alone.
func (p *planner) hasOtherNames(s *inodeState) bool {
	names := p.live[s.ino]
	return !s.IsDir() && (int(s.Nlink) > len(names) || slices.ContainsFunc(names, func(e *entry) bool { return e.spared }))
}

// mayLink reports whether an item can become a new hard link to the inode of first.
func (p *planner) mayLink(first, it *item) bool {
	if cur := first.cur; cur != nil && (cur.Nlink+first.old.Nlink > namespace.MaxLinks ||
		p.user.mayChange(cur.inodeState, true) != nil || !p.user.may(cur.inodeState, namespace.MayRead)) {
		return false // as with fs.protected_hardlinks
	}
	return first.want.quota == it.parent.want.quota
}

// touches reports whether a file gets the present time. That is so if one of its paths gets other contents, or
// has got them back without a new time: from a restore that was interrupted, or that lacked --touch.
func (p *planner) touches(kept candidate, names []*item) bool {
	old := names[0].old
	elsewhere := func(it *item) bool { return it.cur == nil || it.cur.path != it.path }
	switch {
	case !p.req.Touch || old.Type() != namespace.Regular:
		return false
	case kept.write || slices.ContainsFunc(names, elsewhere):
		return true
	case kept.ino != old.ino:
		return kept.Mtime == old.Mtime
	}
	renamedBack := func(it *item) bool { return it.cur.arrived > max(p.at, hlc.Timestamp(kept.Mtime)) }
	return slices.ContainsFunc(names, renamedBack) || kept.Mtime == old.Mtime && kept.contents.Written > int64(p.at)
}

// attributes returns the attributes that an item gets. kept is nil if its inode is new.
func (p *planner) attributes(it *item, kept *inodeState, touch bool) attrs {
	a := p.user.attributes(it, kept)
	a.quota = it.parent.want.quota
	if kept != nil {
		a.quota = p.quotaOf(kept)
	}
	if touch {
		a.touch = true
	} else if p.req.Touch && kept != nil && kept.Type() == namespace.Regular {
		a.mtime = kept.Mtime // or a repetition would take the new time away again
	}
	return a
}

// planInode plans an item's attributes, and checks that the caller may set them. kept is nil if its inode is new.
func (p *planner) planInode(it *item, kept *inodeState, touch bool) error {
	it.want = p.attributes(it, kept, touch)
	if it.want.uid != it.old.UID || it.want.gid != it.old.GID || it.want.mode != it.old.Mode {
		p.reduced++
	}
	if it.write {
		p.bytes += it.old.contents.Bytes
	}
	it.update = kept == nil || it.write || !it.want.equal(attributesOf(kept))
	switch {
	case kept == nil:
		return p.user.mayCreate(it.old)
	case it.update:
		return p.user.mayChange(kept, it.write)
	}
	return nil
}
