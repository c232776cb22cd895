package changes

import (
	"cmp"
	"path"
	"slices"
	"strings"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/command"
	"dfs/internal/fs/history"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// treeDiff compares a tree at two timestamps, in three steps:
//
//  1. walk descends through the names that refer to the same inode on both sides. It reads the
//     metadata only of the inodes that inodeFilter reports. Every other entry is unmatched, with
//     all that is below it.
//  2. match pairs the unmatched entries: by inode, which finds renames, and then by name.
//  3. compare describes each pair, and the entries that are left were added or removed.
type treeDiff struct {
	c        *command.Call
	from, to diffSide
	followed int // see mountcall.DiffRequest
	changed  *inodeFilter
	result   mountcall.DiffReply
}

// diffSide is the tree at one of the two timestamps.
type diffSide struct {
	at        hlc.Timestamp
	names     index.Reader
	top       string // the path that is compared
	topIno    ids.Ino
	links     map[ids.Ino]int // the results of linksInside
	unmatched []*diffEntry    // parents before their entries
}

// diffEntry is an entry on one side.
type diffEntry struct {
	command.Entry
	path    string
	parent  *diffEntry // nil for the top
	partner *diffEntry // on the other side
	opaque  bool       // a directory whose entries are unknown
}

func (e *diffEntry) isDir() bool { return e.Type == namespace.Directory }

func (e *diffEntry) child(of command.Entry) *diffEntry {
	return &diffEntry{Entry: of, path: path.Join(e.path, of.Name), parent: e}
}

// Diff serves mountcall.Diff.
func Diff(c *command.Call, req mountcall.DiffRequest) (reply mountcall.DiffReply, err error) {
	retained := func() error {
		return cmp.Or(c.History.CheckMoment(c.Ctx, req.From), c.History.CheckMoment(c.Ctx, req.To))
	}
	if err := cmp.Or(c.Admit(), retained()); err != nil {
		return reply, err
	}
	d := &treeDiff{
		c: c, from: diffSide{at: req.From}, to: diffSide{at: req.To}, followed: req.Followed,
		changed: newInodeFilter(c, min(req.From, req.To), max(req.From, req.To)),
	}
	err = d.run(req.Path)
	if err := cmp.Or(retained(), err); err != nil {
		return reply, err
	}
	reply = d.result
	reply.FromPath = d.from.top
	reply.ToPath = d.to.top
	slices.SortFunc(reply.Changes, func(a, b mountcall.Change) int {
		return cmp.Or(strings.Compare(cmp.Or(a.New, a.Old).Path, cmp.Or(b.New, b.Old).Path),
			strings.Compare(string(a.Action), string(b.Action)))
	})
	for _, paths := range []*[]string{&reply.Skipped, &reply.Expired} {
		slices.Sort(*paths)
		*paths = slices.Compact(*paths)
	}
	for ; len(reply.Changes) > command.ReplyItems && err == nil; reply.Changes = reply.Changes[command.ReplyItems:] {
		err = c.Send(mountcall.DiffReply{Changes: reply.Changes[:command.ReplyItems]})
	}
	return reply, err
}

// PathAt serves mountcall.PathAt.
func PathAt(c *command.Call, req mountcall.PathAtRequest) (mountcall.PathAtReply, error) {
	d := &treeDiff{c: c, from: diffSide{at: req.At}}
	err := cmp.Or(c.Admit(), c.History.CheckMoment(c.Ctx, req.At))
	if err == nil {
		_, err = d.top(&d.from, req.Path)
	}
	return mountcall.PathAtReply{Path: d.from.top}, err
}

func (d *treeDiff) run(path string) error {
	a, errFrom := d.top(&d.from, path)
	b, errTo := d.top(&d.to, path)
	var err error
	switch {
	case errFrom != nil || errTo != nil:
		return cmp.Or(errFrom, errTo)
	case a == nil && b == nil:
		return errs.New(errs.NotFound, "%s existed at neither moment", path)
	case a != nil && b != nil && a.isDir() && b.isDir():
		if err = d.compare(a, b); err == nil {
			err = d.walk(a, b)
		}
	default:
		err = cmp.Or(d.expand(&d.from, a), d.expand(&d.to, b))
	}
	for _, top := range []*diffEntry{a, b} {
		if top != nil && slices.Contains(d.result.Skipped, top.path) {
			return command.ErrDenied(path)
		}
	}
	if err != nil {
		return err
	}
	d.match()
	return d.describeUnmatched()
}

// top returns the entry that the request names on one side, or nil if there is none.
func (d *treeDiff) top(s *diffSide, path string) (_ *diffEntry, err error) {
	if s.names, err = d.c.Reads.NamespaceAt(d.c.Ctx, s.at); err != nil {
		return nil, err
	}
	e, err := d.c.LookupAt(path, d.followed, s.at)
	if state.KindOf(err) == errs.NotFound {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	// The path differs from the request's if a directory on it was renamed.
	then, ok := newPathFinder(d.c, path).pathOf(e, s.at)
	if !ok {
		return nil, command.ErrDenied(path)
	}
	if !d.c.Reads.Readable(d.c.Ctx, e.Ino, s.at, retain.Metadata) {
		return nil, d.c.History.ErrDiscarded(d.c.Ctx, path, e.Ino, s.at)
	}
	s.top = then
	s.topIno = e.Ino
	s.links = map[ids.Ino]int{}
	return &diffEntry{Entry: e, path: then}, nil
}

// readable reports whether the entries of a directory can be compared, and records why not.
func (d *treeDiff) readable(s *diffSide, dir *diffEntry) bool {
	switch {
	case !d.c.Reads.Readable(d.c.Ctx, dir.Ino, s.at, retain.Metadata):
		d.result.Expired = append(d.result.Expired, dir.path)
	case !d.c.MayUse(s.names, s.at, dir.Entry, namespace.MayRead),
		!d.c.MayUse(s.names, s.at, dir.Entry, namespace.MayExecute):
		d.result.Skipped = append(d.result.Skipped, dir.path)
	default:
		return true
	}
	dir.opaque = true
	return false
}

func (d *treeDiff) checkSize() error {
	return d.c.CheckItems(len(d.result.Changes) + len(d.from.unmatched) + len(d.to.unmatched))
}

// walk compares the entries of two directories that have the same place in the tree.
func (d *treeDiff) walk(a, b *diffEntry) error {
	a.partner = b
	b.partner = a
	d.c.Hold(len(a.path) + len(b.path))
	if !d.readable(&d.from, a) || !d.readable(&d.to, b) {
		return d.checkSize()
	}
	before := command.ListEntries(d.from.names, a.Ino)
	after := before
	if a.Ino != b.Ino || a.parent == nil || d.changed.has(a.Ino) {
		after = command.ListEntries(d.to.names, b.Ino)
	}
	if !d.c.Reads.Readable(d.c.Ctx, a.Ino, d.from.at, retain.Metadata) ||
		!d.c.Reads.Readable(d.c.Ctx, b.Ino, d.to.at, retain.Metadata) {
		return retain.ErrNotRetained(min(d.from.at, d.to.at))
	}
	same, gone, come := splitEntries(before, after)
	err := cmp.Or(d.checkSize(), d.changed.load(same))
	for _, e := range gone {
		err = cmp.Or(err, d.expand(&d.from, a.child(e)))
	}
	for _, e := range come {
		err = cmp.Or(err, d.expand(&d.to, b.child(e)))
	}
	for _, e := range same {
		if err != nil || e.Type != namespace.Directory && !d.changed.has(e.Ino) {
			continue
		}
		old := a.child(e)
		now := b.child(e)
		now.Dir = b.Ino
		if d.changed.has(e.Ino) {
			err = d.compare(old, now)
		}
		if err == nil && old.isDir() {
			err = d.walk(old, now)
		}
	}
	return err
}

// splitEntries compares two sorted listings. same holds the entries of before whose name refers to
// the same inode in after.
func splitEntries(before, after []command.Entry) (same, gone, come []command.Entry) {
	same = make([]command.Entry, 0, min(len(before), len(after)))
	for len(before) > 0 && len(after) > 0 {
		switch a, b := before[0], after[0]; {
		case a.Name == b.Name && a.Ino == b.Ino:
			same = append(same, a)
			before = before[1:]
			after = after[1:]
		case a.Name <= b.Name:
			gone = append(gone, a)
			before = before[1:]
		default:
			come = append(come, b)
			after = after[1:]
		}
	}
	return same, append(gone, before...), append(come, after...)
}

// expand records e, if it is not nil, and everything below it as unmatched.
func (d *treeDiff) expand(s *diffSide, e *diffEntry) error {
	if e == nil {
		return nil
	}
	s.unmatched = append(s.unmatched, e)
	d.c.Hold(len(e.path))
	if err := d.checkSize(); err != nil || !e.isDir() || !d.readable(s, e) {
		return err
	}
	for _, child := range command.ListEntries(s.names, e.Ino) {
		if err := d.expand(s, e.child(child)); err != nil {
			return err
		}
	}
	return d.c.Reads.CheckReadable(d.c.Ctx, e.Ino, s.at, retain.Metadata)
}

// diffSlot is a name in a directory of the first side.
type diffSlot struct {
	dir  *diffEntry
	name string
}

// match pairs unmatched entries. Directories come first, because they define the slots of files.
func (d *treeDiff) match() {
	byIno := map[ids.Ino][]*diffEntry{}
	bySlot := map[diffSlot]*diffEntry{}
	for _, a := range d.from.unmatched {
		byIno[a.Ino] = append(byIno[a.Ino], a)
		bySlot[diffSlot{a.parent, a.Name}] = a
	}
	sameInode := func(b *diffEntry) *diffEntry {
		for links := byIno[b.Ino]; len(links) > 0; links = links[1:] {
			byIno[b.Ino] = links
			if links[0].partner == nil {
				return links[0]
			}
		}
		return nil
	}
	sameSlot := func(b *diffEntry) *diffEntry {
		if b.parent == nil {
			return bySlot[diffSlot{nil, b.Name}]
		}
		if b.parent.partner == nil {
			return nil
		}
		return bySlot[diffSlot{b.parent.partner, b.Name}]
	}
	pair := func(find func(*diffEntry) *diffEntry, accept func(a, b *diffEntry) bool) {
		for _, b := range d.to.unmatched {
			if a := find(b); a != nil && a.partner == nil && b.partner == nil && accept(a, b) {
				a.partner = b
				b.partner = a
			}
		}
	}
	dirs := func(a, b *diffEntry) bool { return a.isDir() && b.isDir() }
	always := func(_, _ *diffEntry) bool { return true }
	pair(sameInode, dirs)
	pair(sameSlot, dirs)
	pair(sameSlot, func(a, b *diffEntry) bool { return a.Ino == b.Ino })
	pair(sameInode, always)
	pair(sameSlot, func(a, b *diffEntry) bool { return !dirs(a, b) })
}

// unknown reports whether an entry is in a directory whose other side could not be listed.
func (e *diffEntry) unknown() bool {
	for dir := e.parent; dir != nil; dir = dir.parent {
		if dir.partner != nil {
			return dir.partner.opaque
		}
	}
	return false
}

// movedTo reports whether an entry has another name or directory than its counterpart b.
func (e *diffEntry) movedTo(b *diffEntry) bool {
	if e.parent == nil || b.parent == nil {
		return e.parent != b.parent // the two tops are what the request names
	}
	return e.Name != b.Name || e.parent.partner != b.parent
}

func (d *treeDiff) describeUnmatched() (err error) {
	var stayed []command.Entry // in a renamed directory
	for _, b := range d.to.unmatched {
		if a := b.partner; a != nil && a.Ino == b.Ino && !a.movedTo(b) {
			stayed = append(stayed, b.Entry)
		}
	}
	err = d.changed.load(stayed)
	for _, a := range d.from.unmatched {
		if err == nil && a.partner == nil && !a.unknown() {
			err = d.compare(a, nil)
		}
	}
	for _, b := range d.to.unmatched {
		switch a := b.partner; {
		case err != nil, a == nil && b.unknown():
		case a == nil || a.Ino != b.Ino || a.movedTo(b) || d.changed.has(b.Ino):
			err = d.compare(a, b)
		}
	}
	return err
}

// compare records the change from a to b, if there is one. Either may be nil.
func (d *treeDiff) compare(a, b *diffEntry) (err error) {
	var old, now *fileAt
	var change mountcall.Change
	if a != nil {
		if old, err = readFileAt(d.c, d.from.names, a.Ino, d.from.at); err == nil {
			change.Old = old.public(a.path)
			d.c.Hold(len(a.path) + len(change.Old.Target))
		}
	}
	if b != nil && err == nil {
		if now, err = readFileAt(d.c, d.to.names, b.Ino, d.to.at); err == nil {
			change.New = now.public(b.path)
			d.c.Hold(len(b.path) + len(change.New.Target))
		}
	}
	switch {
	case state.KindOf(err) == errs.Stale:
		d.result.Expired = append(d.result.Expired, cmp.Or(b, a).path)
		d.c.Hold(len(cmp.Or(b, a).path))
		return d.checkSize()
	case err != nil:
		return err
	case a == nil:
		change.Action = mountcall.Added
	case b == nil:
		change.Action = mountcall.Removed
	case a.Type != b.Type:
		change.Action = mountcall.Modified
		change.Fields = []string{"type"}
	case old.attr.Lost || now.attr.Lost:
		change.Action = mountcall.Unknown
		change.Fields = slices.DeleteFunc(d.differences(old, now), func(field string) bool { return field == "mtime" })
		if a.movedTo(b) {
			change.Action = mountcall.Renamed
		}
	default:
		change.Action = mountcall.Changed
		change.Fields = d.differences(old, now)
		if !old.sameData(now) && !d.rewritten(a, b, old, now) {
			change.Action = mountcall.Modified
			change.Fields = slices.Insert(change.Fields, 0, "contents")
		}
		if a.movedTo(b) {
			change.Action = mountcall.Renamed
		} else if len(change.Fields) == 0 {
			return nil
		}
	}
	d.result.Changes = append(d.result.Changes, change)
	return d.checkSize()
}

// differences names the attributes in which two files differ. Hard links count only within the path that is
// compared, so a backup made with cp -al changes nothing in the original.
func (d *treeDiff) differences(old, now *fileAt) []string {
	fields := old.differences(now)
	if !old.inode.IsDir() && old.inode.Nlink != now.inode.Nlink &&
		d.linksInside(&d.from, old.ino) != d.linksInside(&d.to, now.ino) {
		fields = append(fields, "links")
	}
	return fields
}

// linksInside returns the number of names that a file has at or below the top of one side.
func (d *treeDiff) linksInside(s *diffSide, ino ids.Ino) int {
	if ino == s.topIno {
		return 1
	}
	if _, known := s.links[ino]; !known {
		var dirs []ids.Ino
		namespace.Links(s.names, ino, func(dir ids.Ino, _ string) bool {
			dirs = append(dirs, dir)
			return true
		})
		for _, dir := range dirs {
			for depth := 0; dir != 0 && dir != s.topIno && depth < history.MaxDepth; depth++ {
				dir = d.c.History.ParentOf(s.names, dir)
			}
			if dir == s.topIno {
				s.links[ino]++
			}
		}
	}
	return s.links[ino]
}

// maxCompared is the size of the largest file whose bytes are compared although its mtime differs.
const maxCompared = 1 << 20

// rewritten reports whether a file was written with the bytes that it had. It reads them only where
// that is cheap, or where nothing else would show a change, as after a restore.
func (d *treeDiff) rewritten(a, b *diffEntry, old, now *fileAt) bool {
	return a.Type == namespace.Regular && old.attr.Size == now.attr.Size &&
		(old.attr.Size <= maxCompared || old.mtime() == now.mtime() && old.attr.Size <= 2*now.attr.Bytes) &&
		d.c.MayUse(d.from.names, d.from.at, a.Entry, namespace.MayRead) &&
		d.c.MayUse(d.to.names, d.to.at, b.Entry, namespace.MayRead) && equalBytes(d.c, old, now)
}
