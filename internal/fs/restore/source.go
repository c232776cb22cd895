package restore

import (
	"cmp"
	"errors"
	"maps"
	"path"

	"dfs/internal/fs/command"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/history"
	"dfs/internal/fs/state"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// A source is a file or tree in history that a restore brings back.
type source struct {
	command.Entry
	at hlc.Timestamp
	// dated, unless 0, is the moment whose times a directory gets: the one before a deletion changed them.
	dated hlc.Timestamp
	// selective limits a directory to children. Otherwise it gets all the entries that it had at that moment.
	selective bool
	children  []*source
	above     bool // a missing directory on the way to the path that the request names
}

// earliest returns the earliest moment from which a source takes a path.
func (s *source) earliest() hlc.Timestamp {
	at := s.at
	for _, child := range s.children {
		at = min(at, child.earliest())
	}
	return at
}

// An omission is the reason why the old state of a path cannot be read.
type omission uint8

const (
	purged omission = iota + 1
	expired
	lost
	closed // to the caller
)

// withParents returns the source of the missing directories above src, which is at the end of names.
func (p *planner) withParents(src *source, names []string) (*source, error) {
	then, err := p.reader(ids.Namespace, src.at)
	for i := len(names) - 2; i >= 0 && err == nil; i-- {
		dir := command.Entry{
			Dir: p.c.History.ParentOf(then, src.Dir), Name: names[i], Ino: src.Dir, Type: namespace.Directory,
		}
		src = &source{Entry: dir, at: src.at, selective: true, children: []*source{src}, above: true}
	}
	return src, err
}

// readSource reads the tree below the top into p.items, level by level.
func (p *planner) readSource() error {
	for level := []*item{p.top}; len(level) > 0; {
		children := make([][]*source, len(level))
		err := p.each(len(level), func(i int) (err error) {
			if err = p.readItem(level[i]); err == nil {
				children[i], err = p.childrenOf(level[i])
			}
			return err
		})
		if err != nil {
			return err
		}
		var next []*item
		for i, it := range level {
			p.items = append(p.items, it)
			if it.omitted != purged {
				p.wanted[it.src.Ino] = it
			}
			for _, src := range children[i] {
				child := &item{parent: it, name: src.Name, path: path.Join(it.path, src.Name), src: src}
				if p.spare[it.path][child.name] {
					continue
				}
				if err := p.c.HoldPath(child.path); err != nil {
					return err
				}
				next = append(next, child)
			}
		}
		level = next
	}
	return nil
}

// readItem sets the old state of an item, or the reason why it has none.
func (p *planner) readItem(it *item) error {
	src := it.src
	named := it.named()
	switch {
	case src.above:
	case p.c.Reads.IsPurged(p.c.Ctx, src.Ino, src.at):
		it.omitted = purged
		if named {
			return p.sourceError(it, retain.ErrPurged)
		}
		return nil
	case !p.c.Reads.Readable(p.c.Ctx, src.Ino, src.at, retain.Metadata):
		it.omitted = expired
		return p.mayOmitExpired(it)
	}
	old, err := p.load(src.Ino, src.at)
	isLost := err == nil && (old.contents.Lost || p.damaged[versionID{src.Ino, src.at}])
	isUndo := p.req.UnchangedSince != 0 // its request names a path that the user has not chosen
	switch {
	case state.KindOf(err) == errs.NotFound:
		return p.sourceError(it, retain.ErrNotRetained(src.at))
	case err != nil:
		return p.sourceError(it, err)
	case isLost && p.req.Partial && (!named || isUndo || it == p.top && !p.isNew):
		it.omitted = lost
		return nil
	case isLost:
		return hint.Add(p.sourceError(it, contents.ErrLost),
			"dfs lost lists such files; --partial restores the rest of a directory")
	}
	it.old = old
	if src.dated != 0 && src.dated < src.at {
		if before, err := p.load(src.Ino, src.dated); err == nil { // a failed read fails the call
			old.Atime = before.Atime
			old.Mtime = before.Mtime
		}
	}
	err = p.checkReadable(it)
	if p.req.Partial && !named && (it.unreadable || errors.Is(err, errUnreadable)) {
		it.old = nil
		it.omitted = closed
		err = nil
	}
	return p.sourceError(it, err)
}

// mayOmitExpired fails unless the user has accepted that an item has no history: by --partial, or by a
// retention rule on a directory below the path that the request names.
func (p *planner) mayOmitExpired(it *item) error {
	for up := it; !up.named(); up = up.parent {
		if rule, ok := retain.GetKeepRule(p.now, up.src.Ino); p.req.Partial || ok && rule.Shortens() {
			return nil
		}
	}
	err := p.c.History.ErrDiscarded(p.c.Ctx, p.sourcePath(it), it.src.Ino, it.src.at)
	if it.named() {
		return err
	}
	return hint.Add(err, "%s; --partial restores all that is retained", hint.Of(err))
}

// childrenOf returns the entries that an item gets.
func (p *planner) childrenOf(it *item) (children []*source, _ error) {
	if it.omitted != 0 || !it.isDir() {
		return nil, nil
	} else if it.src.selective {
		return it.src.children, nil
	}
	then, err := p.reader(ids.Namespace, it.src.at)
	if err != nil {
		return nil, err
	}
	for _, e := range command.ListEntries(then, it.src.Ino) {
		children = append(children, &source{Entry: e, at: it.src.at})
	}
	if uint64(len(children)) != it.old.Entries { // the restore would remove a name that is missing here
		return nil, p.sourceError(it, retain.ErrNotRetained(it.src.at))
	}
	return children, nil
}

var errUnreadable = hint.Add(errs.New(errs.AccessDenied, "permission denied: the old version is not readable"),
	"its owner or root can restore it; --partial restores the rest of a directory")

// checkReadable checks that the caller may read the old state of an item. It only marks a regular file,
// which need not be readable if it has not changed.
func (p *planner) checkReadable(it *item) error {
	src := it.src
	then, err := p.reader(ids.Namespace, src.at)
	if err != nil || p.user.privileged {
		return err
	}
	err = p.c.Viewer.CheckUse(then, history.Use{
		At: src.at, Dir: src.Dir, Name: src.Name, Ino: src.Ino, Want: namespace.MayRead,
	})
	switch {
	case state.KindOf(err) != errs.AccessDenied:
		return err
	case src.Type == namespace.Regular:
		it.unreadable = true
	case it.isDir() && !src.above:
		return errUnreadable
	default: // keep what stat(2) and getfacl(1) show
		maps.DeleteFunc(it.old.xattrs, func(name, _ string) bool {
			return name != namespace.ACLAccess && name != namespace.ACLDefault
		})
	}
	return p.c.Viewer.CheckSearch(src.Dir, src.at)
}

// A versionID identifies the contents of a file at a moment.
type versionID struct {
	ino ids.Ino
	at  hlc.Timestamp
}

// findDamaged returns the versions that the plan would copy, and that have lost some ranges. The copy would
// fail at the first such range, after it has replaced the live file's contents.
//
// Only a scan of a file's extents finds those ranges. So findDamaged follows the matching, and need not look
// at the files that stay as they are.
func (p *planner) findDamaged() (damaged []versionID, _ error) {
	isDamaged := make([]bool, len(p.inodes))
	err := p.each(len(p.inodes), func(i int) (err error) {
		if it := p.inodes[i]; it.write && it.old.contents.Bytes > 0 {
			isDamaged[i], err = p.c.Reads.HasLostRanges(p.c.Ctx, it.old.rows, it.old.ino)
		}
		return p.sourceError(p.inodes[i], err)
	})
	for i, it := range p.inodes {
		if isDamaged[i] {
			damaged = append(damaged, versionID{it.src.Ino, it.src.at})
		}
	}
	if err == nil && len(damaged) > 0 { // the chunks of a version that has just expired are missing too
		err = p.checkRetained()
	}
	return damaged, err
}

// checkRetained fails if garbage collection may have removed something that the plan has read.
func (p *planner) checkRetained() error {
	if err := p.c.History.CheckMoment(p.c.Ctx, p.at); err != nil {
		return err
	}
	return p.each(len(p.items), func(i int) error {
		it := p.items[i]
		if it.omitted != 0 || it.passive || it.src.above {
			return nil
		}
		return p.sourceError(it, p.c.Reads.CheckReadable(p.c.Ctx, it.src.Ino, it.src.at, retain.Contents))
	})
}

// sourcePath returns the path that an item has in history.
func (p *plan) sourcePath(it *item) string {
	if p.req.To == "" {
		return it.path
	}
	return path.Join(cmp.Or(p.req.From, p.req.Path), it.path[len(p.top.path):])
}

// sourceError is pathError for an error about an item's history.
func (p *plan) sourceError(it *item, err error) error {
	if err == nil {
		return nil
	}
	return pathError(p.sourcePath(it), err)
}
