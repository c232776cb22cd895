package fusefs

import (
	"cmp"
	"path"
	"slices"
	"strings"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

func init() { handleCall(mountcall.Diff, (*filesystem).callDiff) }

// treeDiff compares a tree at two timestamps, in three steps:
//
//  1. walk descends through the names that refer to the same inode on both sides. It reads the
//     metadata only of the inodes that inodeFilter reports. Every other entry is unmatched, with
//     all that is below it.
//  2. match pairs the unmatched entries: by inode, which finds renames, and then by name.
//  3. compare describes each pair, and the entries that are left were added or removed.
type treeDiff struct {
	f        *filesystem
	c        *call
	from, to diffSide
	changed  *inodeFilter
	result   mountcall.DiffReply
}

// diffSide is the tree at one of the two timestamps.
type diffSide struct {
	at        hlc.Timestamp
	names     index.Reader
	top       string       // the path that is compared
	unmatched []*diffEntry // parents before their entries
}

// diffEntry is an entry on one side.
type diffEntry struct {
	pathEntry
	path    string
	parent  *diffEntry // nil for the top
	partner *diffEntry // on the other side
	opaque  bool       // a directory whose entries are unknown
}

func (e *diffEntry) isDir() bool { return e.typ == namespace.Directory }

func (e *diffEntry) child(of pathEntry) *diffEntry {
	return &diffEntry{pathEntry: of, path: path.Join(e.path, of.name), parent: e}
}

func (f *filesystem) callDiff(c *call, req mountcall.DiffRequest) (reply mountcall.DiffReply, err error) {
	retained := func() error { return cmp.Or(f.checkMoment(c, req.From), f.checkMoment(c, req.To)) }
	if err := cmp.Or(c.admit(), retained()); err != nil {
		return reply, err
	}
	d := &treeDiff{
		f: f, c: c, from: diffSide{at: req.From}, to: diffSide{at: req.To},
		changed: f.newInodeFilter(min(req.From, req.To), max(req.From, req.To)),
	}
	err = d.run(req.Path)
	if err := cmp.Or(retained(), err); err != nil {
		return reply, err
	}
	reply = d.result
	reply.FromPath, reply.ToPath = d.from.top, d.to.top
	slices.SortFunc(reply.Changes, func(a, b mountcall.Change) int {
		return cmp.Or(strings.Compare(cmp.Or(a.New, a.Old).Path, cmp.Or(b.New, b.Old).Path),
			strings.Compare(string(a.Action), string(b.Action)))
	})
	for _, paths := range []*[]string{&reply.Skipped, &reply.Expired} {
		slices.Sort(*paths)
		*paths = slices.Compact(*paths)
	}
	for ; len(reply.Changes) > replyItems && err == nil; reply.Changes = reply.Changes[replyItems:] {
		err = c.send(mountcall.DiffReply{Changes: reply.Changes[:replyItems]})
	}
	return reply, err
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
			return errDenied(path)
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
	if s.names, err = d.f.reads.NamespaceAt(d.c.ctx, s.at); err != nil {
		return nil, err
	}
	e, err := d.f.lookupAt(d.c, path, s.at)
	if vfs.KindOf(err) == errs.NotFound {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	// The path differs from the request's if a directory on it was renamed.
	then, ok := d.f.newPathFinder(d.c, path).pathOf(e, s.at)
	if !ok {
		return nil, errDenied(path)
	}
	if !d.f.reads.Intact(e.ino, s.at) {
		return nil, d.f.errDiscarded(path, e.ino, s.at)
	}
	s.top = then
	return &diffEntry{pathEntry: e, path: then}, nil
}

// readable reports whether the entries of a directory can be compared, and records why not.
func (d *treeDiff) readable(s *diffSide, dir *diffEntry) bool {
	switch {
	case !d.f.reads.Intact(dir.ino, s.at):
		d.result.Expired = append(d.result.Expired, dir.path)
	case !d.c.mayUse(s.names, s.at, dir.pathEntry, namespace.MayRead),
		!d.c.mayUse(s.names, s.at, dir.pathEntry, namespace.MayExecute):
		d.result.Skipped = append(d.result.Skipped, dir.path)
	default:
		return true
	}
	dir.opaque = true
	return false
}

func (d *treeDiff) checkSize() error {
	return d.c.checkItems(len(d.result.Changes) + len(d.from.unmatched) + len(d.to.unmatched))
}

// walk compares the entries of two directories that have the same place in the tree.
func (d *treeDiff) walk(a, b *diffEntry) error {
	a.partner, b.partner = b, a
	d.c.hold(len(a.path) + len(b.path))
	if !d.readable(&d.from, a) || !d.readable(&d.to, b) {
		return d.checkSize()
	}
	before := listEntries(d.from.names, a.ino)
	after := before
	if a.ino != b.ino || a.parent == nil || d.changed.has(a.ino) {
		after = listEntries(d.to.names, b.ino)
	}
	if !d.f.reads.Intact(a.ino, d.from.at) || !d.f.reads.Intact(b.ino, d.to.at) {
		return errNotRetained(min(d.from.at, d.to.at))
	}
	same, gone, come := splitEntries(before, after)
	err := cmp.Or(d.checkSize(), d.changed.load(d.c.ctx, same))
	for _, e := range gone {
		err = cmp.Or(err, d.expand(&d.from, a.child(e)))
	}
	for _, e := range come {
		err = cmp.Or(err, d.expand(&d.to, b.child(e)))
	}
	for _, e := range same {
		if err != nil || e.typ != namespace.Directory && !d.changed.has(e.ino) {
			continue
		}
		old, now := a.child(e), b.child(e)
		now.dir = b.ino
		if d.changed.has(e.ino) {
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
func splitEntries(before, after []pathEntry) (same, gone, come []pathEntry) {
	same = make([]pathEntry, 0, min(len(before), len(after)))
	for len(before) > 0 && len(after) > 0 {
		switch a, b := before[0], after[0]; {
		case a.name == b.name && a.ino == b.ino:
			same, before, after = append(same, a), before[1:], after[1:]
		case a.name <= b.name:
			gone, before = append(gone, a), before[1:]
		default:
			come, after = append(come, b), after[1:]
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
	d.c.hold(len(e.path))
	if err := d.checkSize(); err != nil || !e.isDir() || !d.readable(s, e) {
		return err
	}
	for _, child := range listEntries(s.names, e.ino) {
		if err := d.expand(s, e.child(child)); err != nil {
			return err
		}
	}
	return d.f.reads.CheckThinned(e.ino, s.at, namespace.Intact)
}

// diffSlot is a name in a directory of the first side.
type diffSlot struct {
	dir  *diffEntry
	name string
}

// match pairs unmatched entries. Directories come first, because they define the slots of files.
func (d *treeDiff) match() {
	byIno, bySlot := map[ids.Ino][]*diffEntry{}, map[diffSlot]*diffEntry{}
	for _, a := range d.from.unmatched {
		byIno[a.ino], bySlot[diffSlot{a.parent, a.name}] = append(byIno[a.ino], a), a
	}
	sameInode := func(b *diffEntry) *diffEntry {
		for links := byIno[b.ino]; len(links) > 0; links = links[1:] {
			if byIno[b.ino] = links; links[0].partner == nil {
				return links[0]
			}
		}
		return nil
	}
	sameSlot := func(b *diffEntry) *diffEntry {
		if b.parent == nil {
			return bySlot[diffSlot{nil, b.name}]
		}
		if b.parent.partner == nil {
			return nil
		}
		return bySlot[diffSlot{b.parent.partner, b.name}]
	}
	pair := func(find func(*diffEntry) *diffEntry, accept func(a, b *diffEntry) bool) {
		for _, b := range d.to.unmatched {
			if a := find(b); a != nil && a.partner == nil && b.partner == nil && accept(a, b) {
				a.partner, b.partner = b, a
			}
		}
	}
	dirs := func(a, b *diffEntry) bool { return a.isDir() && b.isDir() }
	always := func(_, _ *diffEntry) bool { return true }
	pair(sameInode, dirs)
	pair(sameSlot, dirs)
	pair(sameSlot, func(a, b *diffEntry) bool { return a.ino == b.ino })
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
	return e.name != b.name || e.parent.partner != b.parent
}

func (d *treeDiff) describeUnmatched() (err error) {
	var stayed []pathEntry // in a renamed directory
	for _, b := range d.to.unmatched {
		if a := b.partner; a != nil && a.ino == b.ino && !a.movedTo(b) {
			stayed = append(stayed, b.pathEntry)
		}
	}
	err = d.changed.load(d.c.ctx, stayed)
	for _, a := range d.from.unmatched {
		if err == nil && a.partner == nil && !a.unknown() {
			err = d.compare(a, nil)
		}
	}
	for _, b := range d.to.unmatched {
		switch a := b.partner; {
		case err != nil, a == nil && b.unknown():
		case a == nil || a.ino != b.ino || a.movedTo(b) || d.changed.has(b.ino):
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
		if old, err = d.f.readFileAt(d.c, d.from.names, a.ino, d.from.at); err == nil {
			change.Old = old.public(a.path)
			d.c.hold(len(a.path) + len(change.Old.Target))
		}
	}
	if b != nil && err == nil {
		if now, err = d.f.readFileAt(d.c, d.to.names, b.ino, d.to.at); err == nil {
			change.New = now.public(b.path)
			d.c.hold(len(b.path) + len(change.New.Target))
		}
	}
	switch {
	case vfs.KindOf(err) == errs.Stale:
		d.result.Expired = append(d.result.Expired, cmp.Or(b, a).path)
		d.c.hold(len(cmp.Or(b, a).path))
		return d.checkSize()
	case err != nil:
		return err
	case a == nil:
		change.Action = mountcall.Added
	case b == nil:
		change.Action = mountcall.Removed
	case a.typ != b.typ:
		change.Action, change.Fields = mountcall.Modified, []string{"type"}
	case old.attr.Lost || now.attr.Lost:
		change.Action = mountcall.Unknown
		change.Fields = slices.DeleteFunc(old.differences(now), func(field string) bool { return field == "mtime" })
		if a.movedTo(b) {
			change.Action = mountcall.Renamed
		}
	default:
		change.Action, change.Fields = mountcall.Changed, old.differences(now)
		if !old.sameData(now) && !d.rewritten(a, b, old, now) {
			change.Action, change.Fields = mountcall.Modified, slices.Insert(change.Fields, 0, "contents")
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

// maxCompared is the size of the largest file whose bytes are compared although its mtime differs.
const maxCompared = 1 << 20

// rewritten reports whether a file was written with the bytes that it had. It reads them only where
// that is cheap, or where nothing else would show a change, as after a restore.
func (d *treeDiff) rewritten(a, b *diffEntry, old, now *fileAt) bool {
	return a.typ == namespace.Regular && old.attr.Size == now.attr.Size &&
		(old.attr.Size <= maxCompared || old.mtime() == now.mtime() && old.attr.Size <= 2*now.attr.Bytes) &&
		d.c.mayUse(d.from.names, d.from.at, a.pathEntry, namespace.MayRead) &&
		d.c.mayUse(d.to.names, d.to.at, b.pathEntry, namespace.MayRead) && d.f.equalBytes(d.c, old, now)
}
