package restore

import (
	"bytes"
	"cmp"
	"slices"
	"strings"

	"dfs/internal/fs/command"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// A database keeps its latest commits in a log beside its main file. If a restore brought back only the main file, the
// database would lack the commits in the old log, or would corrupt itself by applying the present log.
//
// So the restore of a single file looks for companions: files in the same directory that only make sense together with
// it. It refuses if a companion is not what it was. No list of names is involved. Two files are companions if
//
//  1. one consists of pages, and the other is named after it and looks like its log (logs.go), as shop.db.wal does;
//  2. both are binary and were written in turns while they stayed open, as the log and the data of Berkeley DB are; or
//  3. both are binary or have the same stem, and one is a log that its own program removed after it had updated the
//     other, as LevelDB and HSQLDB do.
//
// Rule 1 needs no history of the writes, which retention may have thinned out. The other two keep a text that merely
// lies beside a busy program, or its backup copy, from counting.

const (
	// sectorSize divides the size of a page in all databases.
	sectorSize = 512
	// magicSize is the number of bytes at the start of a file by which a copy is recognized.
	magicSize = 16
	// maxWrites is the number of a file's changes that rules 2 and 3 examine: the first ones after the moment.
	maxWrites = 4096
)

// A pairedFile is a name in the directory of the restored file, at the moment and now.
type pairedFile struct {
	name     string
	old, cur *inodeState // the zero state if the name does not exist or is no regular file
	head     []byte      // the first sector of old, or of cur if old is empty
}

// state returns the file at the moment, or else the present one.
func (f *pairedFile) state() *inodeState {
	if f.old.contents.Size > 0 {
		return f.old
	}
	return f.cur
}

// isBinary reports whether the first bytes of a file are not text.
func isBinary(head []byte) bool {
	return bytes.IndexByte(head, 0) >= 0
}

func (f *pairedFile) isPaged() bool {
	return isBinary(f.head) && (f.old.contents.Size%sectorSize == 0 || f.cur.contents.Size%sectorSize == 0) &&
		max(f.old.contents.Size, f.cur.contents.Size) >= sectorSize
}

// isNamedAfter reports whether a name is another one with a suffix, such as -wal or .journal.
func isNamedAfter(name, base string) bool {
	suffix, ok := strings.CutPrefix(name, base)
	return ok && suffix != "" && strings.ContainsRune(separators, rune(suffix[0]))
}

const separators = ".-_"

// stemOf returns a name without its extensions.
func stemOf(name string) string {
	stem, _, _ := strings.Cut(name, ".")
	return cmp.Or(stem, name)
}

// checkCompanions refuses to restore a file without a companion that is not what it was. That can happen
// if the request names a single file, or spares a name beside a file.
func (p *planner) checkCompanions() error {
	if p.req.Force {
		return nil
	}
	for _, it := range p.items {
		if it.src.Type != namespace.Regular || it.old == nil {
			continue
		}
		besideSpared := len(p.spare[it.parent.path]) > 0 && (it.write || it.moved || it.isNew())
		if !it.named() && !besideSpared {
			continue
		}
		if err := p.checkCompanionsOf(it); err != nil {
			return err
		}
	}
	return nil
}

func (p *planner) checkCompanionsOf(it *item) error {
	file, err := p.pairFile(it, it.src.Name)
	if err == nil {
		file.head, err = p.readHead(file.state())
	}
	if err != nil {
		return err
	}
	names, err := p.namesBeside(it, isBinary(file.head) && p.req.To == "")
	if err != nil {
		return err
	}
	if !it.named() { // the other names come back too
		names = slices.DeleteFunc(names, func(name string) bool { return !p.spare[it.parent.path][name] })
	}
	differs := make([]bool, len(names))
	err = p.each(len(names), func(i int) (err error) {
		differs[i], err = p.isChangedCompanion(it, file, names[i])
		return err
	})
	if i := slices.Index(differs, true); err == nil && i >= 0 {
		return p.errCompanion(it, names[i])
	}
	return err
}

func (p *planner) errCompanion(it *item, name string) error {
	err := errs.New(errs.Busy, "%q cannot be restored without %q, which belongs to it and has changed", it.path, name)
	if dir := it.parent.cur; dir != nil && p.user.mayList(dir.inodeState) != nil {
		err = errs.New(errs.Busy, "%q cannot be restored without another file in its directory", it.path)
	}
	return hint.Add(err, "nothing has been changed; restore their directory, here or with --to; "+
		"--force restores the one file, which can corrupt a database or drop its last commits")
}

// namesBeside returns the other names in the old and the present directory of an item. Unless all is set, it returns only
// those that begin like the item's name.
func (p *planner) namesBeside(it *item, all bool) ([]string, error) {
	then, err := p.reader(ids.Namespace, it.src.at)
	if err != nil {
		return nil, err
	}
	entries := command.ListEntries(then, it.src.Dir)
	if it.parent.ino != 0 {
		for _, e := range command.ListEntries(p.now, it.parent.ino) {
			if suffix, ok := strings.CutPrefix(e.Name, it.name); ok { // under the name that it would have had
				e.Name = it.src.Name + suffix
			} else if p.req.To != "" {
				continue
			}
			entries = append(entries, e)
		}
	}
	var names []string
	for _, e := range entries {
		related := stemOf(e.Name) == stemOf(it.src.Name) || isNamedAfter(e.Name, it.src.Name) ||
			isNamedAfter(it.src.Name, e.Name)
		if e.Type == namespace.Regular && e.Name != it.src.Name && (all || related) {
			names = append(names, e.Name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}

// pairFile reads a name beside an item's source, and the name that corresponds to it beside the item.
func (p *planner) pairFile(it *item, name string) (_ *pairedFile, err error) {
	f := &pairedFile{name: name}
	f.old, err = p.loadFile(it.src.Dir, name, it.src.at)
	if err != nil {
		return nil, err
	}
	if suffix, ok := strings.CutPrefix(name, it.src.Name); ok {
		name = it.name + suffix
	} else if p.req.To != "" {
		f.cur = new(inodeState)
		return f, nil
	}
	f.cur, err = p.loadFile(it.parent.ino, name, hlc.Latest)
	return f, err
}

// loadFile reads the regular file with a name, or returns the zero state if there is none. dir is 0 for a new directory.
func (p *planner) loadFile(dir ids.Ino, name string, at hlc.Timestamp) (*inodeState, error) {
	names, err := p.reader(ids.Namespace, at)
	if err != nil || dir == 0 {
		return new(inodeState), err
	}
	ino, typ, missing := namespace.Lookup(names, dir, name)
	if missing != nil || typ != namespace.Regular {
		return new(inodeState), nil
	}
	s, err := p.read(ino, at)
	if state.KindOf(err) == errs.NotFound {
		return new(inodeState), nil
	}
	return s, err
}

// readHead returns the first sector of a file. It returns nothing for a file whose contents are gone.
func (p *planner) readHead(s *inodeState) ([]byte, error) {
	past := s.at != hlc.Latest
	if s.contents.Size == 0 || s.contents.Lost ||
		past && !p.c.Reads.Readable(p.c.Ctx, s.ino, s.at, retain.Contents) {
		return nil, nil
	}
	head := make([]byte, sectorSize)
	n, err := p.c.Reads.ReadFile(p.c.Ctx, s.rows, s.ino, 0, head)
	return head[:n], err
}

// isChangedCompanion reports whether a name is a companion of the restored file, and is not what it was. An empty file
// counts as none.
func (p *planner) isChangedCompanion(it *item, file *pairedFile, name string) (bool, error) {
	other, err := p.pairFile(it, name)
	if err != nil {
		return false, err
	}
	same, err := p.sameContents(other.old, other.cur)
	if same || err != nil {
		return false, err
	}
	// A temporary file that was renamed into place, or a rotated log, is a version of the file itself.
	if ino := other.state().ino; ino == file.old.ino || ino == file.cur.ino {
		return false, nil
	}
	// In a directory such as /tmp, one user's file must not stop the restores of the others.
	dir := it.parent.cur
	if dir != nil && dir.Mode&namespace.ModeSticky != 0 && other.state().UID != file.old.UID {
		return false, nil
	}
	other.head, err = p.readHead(other.state())
	if err != nil {
		return false, err
	}
	for _, pair := range [][2]*pairedFile{{other, file}, {file, other}} {
		isLog, err := p.isLogOf(it.src.Dir, pair[0], pair[1])
		if isLog || err != nil {
			return isLog, err
		}
	}
	binary := isBinary(file.head) && isBinary(other.head) && p.req.To == ""
	if binary && inTurns(p.writesOf(file, it.src.at), p.writesOf(other, it.src.at)) {
		return true, nil
	}
	related := binary || stemOf(name) == stemOf(file.name)
	return related && (p.wasCheckpointed(it, other, file) || p.wasCheckpointed(it, file, other)), nil
}

// A write is a change of a file's contents.
type write struct {
	at     hlc.Timestamp
	author ids.Author // without a process
	opens  bool       // it is the first through its descriptor
}

// writesOf returns writes to the old and the present file with a name, oldest first. They begin with the last ones before
// a moment.
func (p *planner) writesOf(f *pairedFile, moment hlc.Timestamp) (writes []write) {
	for _, ino := range slices.Compact([]ids.Ino{f.cur.ino, f.old.ino}) {
		if ino == 0 {
			continue
		}
		var found []write // newest first
		before := 0
		p.c.Store.History(p.c.Ctx, p.c.Store.DataShard(ino), contents.AttrKey(ino),
			func(since hlc.Timestamp, value []byte, deleted bool) bool {
				a, err := contents.DecodeAttr(value)
				if deleted || err != nil || a.Written != int64(since) { // a change of the times
					return true
				}
				if len(found) == 2*maxWrites {
					found = slices.Delete(found, 0, maxWrites)
				}
				found = append(found, write{at: since, author: a.Author, opens: a.First})
				if since <= moment {
					before++
				}
				return before < maxWrites/2
			})
		writes = append(writes, found...)
	}
	slices.SortFunc(writes, func(a, b write) int { return cmp.Compare(a.at, b.at) })
	return writes
}

// inTurns is rule 2, apart from the contents.
func inTurns(a, b []write) bool { return interrupts(a, b) && interrupts(b, a) }

// interrupts reports whether one of some writes falls between two that the same user has made through one descriptor
// of another file.
func interrupts(writes, others []write) bool {
	for _, w := range writes {
		i, _ := slices.BinarySearchFunc(others, w.at, func(o write, at hlc.Timestamp) int { return cmp.Compare(o.at, at) })
		if i > 0 && i < len(others) && !others[i].opens && others[i].author == w.author {
			return true
		}
	}
	return false
}

// wasCheckpointed is rule 3, apart from the names. It reports whether the process that had created a log has removed it
// since the moment, and the main file has changed in between.
func (p *planner) wasCheckpointed(it *item, log, main *pairedFile) bool {
	if log.old.contents.Size == 0 || log.old.ino == log.cur.ino || log.old.Author.Process == 0 {
		return false
	}
	var removed hlc.Timestamp
	p.c.Store.History(p.c.Ctx, ids.Namespace, namespace.DirentKey(it.src.Dir, log.name),
		func(since hlc.Timestamp, _ []byte, deleted bool) bool {
			if since > it.src.at && deleted { // a file that is merely replaced is no log
				removed = since
			}
			return since > it.src.at
		})
	if removed == 0 {
		return false
	}
	dir, err := namespace.Stat(p.c.Store.Before(p.c.Ctx, ids.Namespace, removed+1), it.src.Dir)
	if err != nil || dir.Author != log.old.Author {
		return false
	}
	return slices.ContainsFunc(p.writesOf(main, it.src.at), func(w write) bool {
		return it.src.at < w.at && w.at < removed
	})
}
