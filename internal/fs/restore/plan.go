package restore

import (
	"bytes"
	"cmp"
	"maps"
	"path"
	"slices"

	"dfs/internal/fs/command"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/history"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// inodeState is all that a restore knows of an inode in one state of the filesystem.
type inodeState struct {
	namespace.Inode // with the effective times
	ino             ids.Ino
	perm            namespace.Permission
	xattrs          map[string]string
	contents        contents.Attr
	rows            index.Reader // the data shard of a regular file
}

// An item is one name of the restored tree.
type item struct {
	parent *item // nil for the live directory that holds the tree
	name   string
	old    *inodeState // the historical inode
	cur    *inodeState // the live inode with this name, or nil
	only   []string    // for a missing directory above the requested path: the rest of that path
	source string      // for the top of a restore to another path: the historical path

	ino    ids.Ino // the inode that has the name afterwards; 0 until it is created
	linkTo *item   // the name becomes a hard link to this item's inode
	want   attrs
	write  bool // the contents must be copied
	dirty  bool // entries are added to or removed from this directory
}

func (it *item) path() string {
	var names []string
	for ; it != nil; it = it.parent {
		names = append(names, it.name)
	}
	slices.Reverse(names)
	return path.Join(names...)
}

// oldPath returns the path that the item has in history.
func (it *item) oldPath() string {
	var names []string
	for ; it != nil; it = it.parent {
		if names = append(names, cmp.Or(it.source, it.name)); it.source != "" {
			break
		}
	}
	slices.Reverse(names)
	return path.Join(names...)
}

// kept reports whether the live inode stays.
func (it *item) kept() bool { return it.cur != nil && it.cur.ino == it.ino }

// A removal is a live name that a restore removes.
type removal struct {
	parent ids.Ino
	name   string
	typ    namespace.Type
	path   string

	dir, file *inodeState // as planned
}

// quotaNeed is what a restore adds to and takes from the usage of a quota.
type quotaNeed struct{ bytes, freedBytes, files int64 }

// A plan lists the changes of a restore.
type plan struct {
	at       hlc.Timestamp
	removals []removal // children before their directory
	items    []*item   // inodes to create or change, directories before their children
	links    []*item
	dirs     []*item // all directories of the tree
	needs    map[ids.Quota]*quotaNeed
	bytes    int64 // of the contents to copy
	reduced  int   // inodes that do not get all of their old attributes
	purged   int   // files that are left out
	lost     int   // likewise
	lostNow  bool  // the live tree has a lost file
	// expired has the paths that are left as they are, because their history has been discarded.
	expired []string
}

// planner makes a plan.
type planner struct {
	plan
	rs        *Restorer
	c         *command.Call
	user      user
	partial   bool // see mountcall.RestoreRequest
	then, now index.Reader
	shardsAt  []index.Reader // by data shard, at the plan's timestamp; see dataShard
	shardsNow []index.Reader
	linked    map[ids.Ino][]*item // the names of each historical inode that has several
	order     []ids.Ino           // the keys of linked, in the order found
	unnamed   map[ids.Ino]bool    // the lost files that are left out, and no longer have their old name
}

// dataShard returns the state of a file's shard, which it reads once for the whole plan.
func (p *planner) dataShard(ino ids.Ino, historical bool) (r index.Reader, err error) {
	sub, cache := p.rs.store.DataShard(ino), p.shardsNow
	if historical {
		cache = p.shardsAt
	}
	switch {
	case cache[sub] != nil:
	case historical:
		cache[sub], err = p.rs.reads.AsOf(p.c.Ctx, sub, p.at)
	default:
		cache[sub], err = p.rs.reads.Latest(p.c.Ctx, sub)
	}
	return cache[sub], err
}

// each calls read for each index below count. The calls are concurrent, because they may wait for other nodes.
func (p *planner) each(count int, read func(i int) error) error {
	return cmp.Or(vfs.InParallel(count, read), p.c.Ctx.Err())
}

// load reads the inodes of entries.
func (p *planner) load(entries []command.Entry, historical bool) (map[string]*inodeState, error) {
	p.c.Hold(len(entries) * command.ItemBytes)
	if err := p.c.CheckHeld(); err != nil {
		return nil, err
	}
	names, states := p.now, make([]inodeState, len(entries))
	if historical {
		names = p.then
	}
	for i, e := range entries {
		if states[i].ino = e.Ino; e.Type == namespace.Regular {
			var err error
			if states[i].rows, err = p.dataShard(e.Ino, historical); err != nil {
				return nil, err
			}
		}
	}
	err := p.each(len(entries), func(i int) error {
		if err := states[i].read(names); err != nil && historical {
			return errs.New(errs.Stale, "%q is no longer retained", entries[i].Name)
		} else if err != nil {
			return errs.New(errs.Busy, "%q was removed during the restore", entries[i].Name)
		}
		p.c.Hold(int(states[i].XattrBytes) + len(states[i].Target))
		return p.c.CheckHeld()
	})
	if err != nil {
		return nil, err
	}
	byName := make(map[string]*inodeState, len(entries))
	for i, e := range entries {
		byName[e.Name] = &states[i]
		p.lostNow = p.lostNow || !historical && states[i].contents.Lost
	}
	return byName, nil
}

// loadOne is load for one inode.
func (p *planner) loadOne(e command.Entry, historical bool) (*inodeState, error) {
	byName, err := p.load([]command.Entry{e}, historical)
	return byName[e.Name], err
}

// loadEntry returns the inode that has a name in a directory, or nil.
func (p *planner) loadEntry(dir ids.Ino, name string, historical bool) (*inodeState, error) {
	names := p.now
	if historical {
		names = p.then
	}
	ino, typ, err := namespace.Lookup(names, dir, name)
	if vfs.KindOf(err) == errs.NotFound {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	return p.loadOne(command.Entry{Dir: dir, Name: name, Ino: ino, Type: typ}, historical)
}

// loadLiveDir returns the inodes in a live directory by name.
func (p *planner) loadLiveDir(dir ids.Ino) (map[string]*inodeState, error) {
	return p.load(command.ListEntries(p.now, dir), false)
}

// loadOldDir returns the historical inodes in an item's directory by name, and the names that the
// restore leaves as they are now.
func (p *planner) loadOldDir(dir *item) (old map[string]*inodeState, left []string, err error) {
	all := command.ListEntries(p.then, dir.old.ino)
	if uint64(len(all)) != dir.old.Entries {
		return nil, nil, oldPathError(dir, history.ErrNotRetained(p.at)) // a name that is missing here would be removed
	}
	entries := all[:0]
	for _, e := range all {
		switch it := (item{parent: dir, name: e.Name}); {
		case p.rs.reads.IsPurged(p.c.Ctx, e.Ino, p.at):
			left, p.purged = append(left, e.Name), p.purged+1
		case p.rs.reads.Intact(p.c.Ctx, e.Ino, p.at):
			entries = append(entries, e)
		case p.partial || p.hasRule(e.Ino) || p.belowRule(dir):
			left, p.expired = append(left, e.Name), append(p.expired, it.oldPath())
		default:
			err := p.rs.history.ErrDiscarded(p.c.Ctx, it.oldPath(), e.Ino, p.at)
			return nil, nil, hint.Add(err, "%s; --partial restores all that is retained", hint.Of(err))
		}
	}
	old, err = p.load(entries, true)
	for name, s := range old { // otherwise mayRead refuses
		if s.contents.Lost && p.partial {
			delete(old, name)
			left, p.lost = append(left, name), p.lost+1
			if now, _, _ := namespace.Lookup(p.now, dir.ino, name); now != s.ino {
				p.unnamed[s.ino] = true
			}
		}
	}
	return old, left, oldPathError(dir, err)
}

// hasRule reports whether an inode is a directory that is set to keep less history.
func (p *planner) hasRule(ino ids.Ino) bool {
	rule, ok := namespace.GetKeepRule(p.now, ino)
	return ok && rule.Shortens()
}

// belowRule reports whether hasRule holds for a directory or one above it, other than the one that
// the request names.
func (p *planner) belowRule(dir *item) bool {
	for ; dir.parent.old != nil && len(dir.parent.only) == 0; dir = dir.parent {
		if p.hasRule(dir.old.ino) {
			return true
		}
	}
	return false
}

// read fills a state whose ino and rows are set.
func (s *inodeState) read(names index.Reader) (err error) {
	if s.Inode, err = namespace.Stat(names, s.ino); err != nil {
		return err
	}
	s.perm = namespace.PermissionOf(names, s.ino, &s.Inode)
	if s.XattrBytes > 0 {
		all, _ := namespace.ListXattr(names, s.ino)
		s.xattrs = make(map[string]string, len(all))
		for _, name := range all {
			value, _ := namespace.GetXattr(names, s.ino, name)
			s.xattrs[name] = string(value)
		}
	}
	if s.rows != nil {
		s.contents, _ = contents.Stat(s.rows, s.ino)
		s.Atime, s.Mtime, s.Ctime = s.contents.Times(s.Atime, s.Mtime, s.Ctime)
	}
	return nil
}

// pathError adds an item's path to an error.
func pathError(it *item, err error) error {
	if err == nil {
		return nil
	}
	return errs.Wrap(vfs.KindOf(err), err, "%q", it.path())
}

// oldPathError is pathError for an error about the item's history.
func oldPathError(it *item, err error) error {
	if err == nil {
		return nil
	}
	return errs.Wrap(vfs.KindOf(err), err, "%q", it.oldPath())
}

// planTree plans the tree below top, level by level. from is the historical directory of top.
func (p *planner) planTree(top *item, from ids.Ino, oldName string) error {
	if err := p.mayRead(top, from, oldName); err != nil {
		return oldPathError(top, err)
	}
	if err := p.planName(top); err != nil {
		return err
	}
	for i := 0; i < len(p.dirs); i++ {
		if err := p.planEntries(p.dirs[i]); err != nil {
			return err
		}
	}
	for _, ino := range p.order {
		if err := p.planInode(p.linked[ino]); err != nil {
			return err
		}
	}
	return p.spareLostFiles()
}

// spareLostFiles keeps the new names of the lost files that were renamed, and the directories above them.
// The restore cannot bring back their old names, and nothing would tell the user that they are missing.
func (p *planner) spareLostFiles() error {
	if len(p.unnamed) == 0 {
		return nil
	}
	spared := map[string]bool{}
	p.removals = slices.DeleteFunc(p.removals, func(r removal) bool { // children come first
		if !p.unnamed[r.file.ino] && !spared[r.path] {
			return false
		}
		spared[r.path], spared[path.Dir(r.path)] = true, true
		p.countRemoval(r.file, -1)
		return true
	})
	for _, it := range slices.Concat(p.items, p.links) {
		if it.cur != nil && !it.kept() && spared[it.path()] {
			return hint.Add(errs.New(errs.Exists, "%q cannot be replaced: a lost file was moved there", it.path()),
				"rename or remove it; dfs lost lists such files")
		}
	}
	return nil
}

// planEntries compares the entries of a directory.
func (p *planner) planEntries(dir *item) (err error) {
	var old, cur map[string]*inodeState
	var left []string
	if len(dir.only) == 0 {
		if old, left, err = p.loadOldDir(dir); err != nil {
			return err
		}
	} else {
		old = map[string]*inodeState{}
		old[dir.only[0]], err = p.loadEntry(dir.old.ino, dir.only[0], true)
	}
	if err == nil && dir.kept() {
		if err = p.user.mayList(dir.cur); err == nil {
			cur, err = p.loadLiveDir(dir.ino)
		}
	}
	if err != nil {
		return pathError(dir, err)
	}
	for _, name := range left {
		delete(cur, name)
	}
	for _, name := range slices.Sorted(maps.Keys(cur)) {
		if old[name] == nil {
			if err := p.remove(&item{parent: dir, name: name, cur: cur[name]}); err != nil {
				return err
			}
		}
	}
	var items []*item
	for _, name := range slices.Sorted(maps.Keys(old)) {
		it := &item{parent: dir, name: name, old: old[name], cur: cur[name]}
		if len(dir.only) > 0 {
			it.only = dir.only[1:]
		}
		if it.old == nil {
			return oldPathError(it, history.ErrNotRetained(p.at))
		}
		items = append(items, it)
	}
	err = p.each(len(items), func(i int) error {
		return oldPathError(items[i], p.mayRead(items[i], dir.old.ino, items[i].name))
	})
	for i := 0; i < len(items) && err == nil; i++ {
		err = p.planName(items[i])
	}
	return err
}

// holdPath counts the memory that an item's path takes in the list of changes.
func (p *planner) holdPath(it *item) error {
	size := 0
	for ; it != nil; it = it.parent {
		size += len(it.name) + 1
	}
	p.c.Hold(size)
	return p.c.CheckHeld()
}

// planName plans a name. The names of an inode with several are planned together, once all are
// known.
func (p *planner) planName(it *item) error {
	if err := p.holdPath(it); err != nil {
		return err
	}
	if it.old.IsDir() || it.old.Nlink <= 1 {
		return p.planInode([]*item{it})
	}
	if p.linked[it.old.ino] == nil {
		p.order = append(p.order, it.old.ino)
	}
	p.linked[it.old.ino] = append(p.linked[it.old.ino], it)
	return nil
}

// mayRead checks that the caller may read an item's historical inode, which was oldName in the
// directory from. A file that has not changed need not be readable.
func (p *planner) mayRead(it *item, from ids.Ino, oldName string) error {
	if err := p.rs.reads.CheckThinned(p.c.Ctx, it.old.ino, p.at, namespace.Intact); err != nil && len(it.only) == 0 {
		return err
	}
	if p.rs.reads.IsPurged(p.c.Ctx, it.old.ino, p.at) {
		return vfs.ErrPurged
	}
	if it.old.contents.Lost {
		return hint.Add(contents.ErrLost, "dfs lost lists such files; --partial restores the rest of a directory")
	}
	if p.user.privileged {
		return nil
	}
	use := history.Use{At: p.at, Dir: from, Name: oldName, Ino: it.old.ino, Want: namespace.MayRead}
	err := p.c.Viewer.CheckUse(p.then, use)
	switch old := it.old; {
	case vfs.KindOf(err) != errs.AccessDenied:
		return err
	case len(it.only) > 0, !old.IsDir() && old.Type() != namespace.Regular:
		old.xattrs = maps.Clone(old.xattrs) // the rest is what stat(2) shows
		maps.DeleteFunc(old.xattrs, func(name, _ string) bool {
			return name != vfs.ACLAccess && name != vfs.ACLDefault
		})
	case old.IsDir() || it.cur == nil || it.cur.ino != old.ino || it.cur.Ctime != old.Ctime || old.Nlink > 1:
		return errs.New(errs.AccessDenied, "permission denied: the old version is not readable")
	}
	return p.c.Viewer.CheckSearch(from, p.at)
}

// planInode plans the names of one historical inode.
func (p *planner) planInode(names []*item) error {
	it := names[max(0, slices.IndexFunc(names, func(it *item) bool { return p.mayKeep(it, names) }))]
	var kept *inodeState
	if p.mayKeep(it, names) {
		kept, it.ino = it.cur, it.cur.ino
	}
	for _, other := range names {
		if kept != nil && other.cur != nil && other.cur.ino == kept.ino {
			continue
		}
		if err := p.planNewName(other); err != nil {
			return err
		}
		if other != it {
			other.linkTo, p.links = it, append(p.links, other)
			if kept != nil && !p.user.owns(kept) && !p.user.may(kept, namespace.MayRead|mayWrite) {
				return pathError(other, errs.New(errs.AccessDenied, "permission denied: cannot link to the file"))
			}
		}
	}
	if err := p.planAttributes(it, kept); err != nil {
		return pathError(it, err)
	}
	if it.old.IsDir() {
		p.dirs = append(p.dirs, it)
	}
	return nil
}

// planNewName plans that a name is added, after the removal of what has it now.
func (p *planner) planNewName(it *item) error {
	if it.cur != nil {
		if err := p.remove(it); err != nil {
			return err
		}
	}
	it.parent.dirty = true
	if it.parent.kept() {
		return pathError(it.parent, p.user.mayChangeEntries(it.parent.cur))
	}
	return nil
}

// mayKeep reports whether the live inode of a name can become the restored one. It is the
// historical inode itself, or one that has no other names and the same permissions, so that its
// open descriptors reveal nothing. names are all names of the historical inode.
func (p *planner) mayKeep(it *item, names []*item) bool {
	old, cur := it.old, it.cur
	switch {
	case cur == nil || cur.Type() != old.Type() || cur.Target != old.Target || cur.Rdev != old.Rdev:
		return false
	case cur.contents.Lost:
		return false
	case cur.ino == old.ino && cur.Ctime == old.Ctime, cur.IsDir():
		return true
	case cur.Type() == namespace.Regular && p.running(cur):
		return false
	case cur.ino == old.ino:
		return true
	}
	if cur.contents.Size > 0 && p.rs.fs.GroupOf(cur.ino) != p.rs.fs.GroupOf(old.ino) &&
		p.user.owns(cur) && p.user.mayRemove(it.parent.cur, cur) == nil {
		return false // only a new inode can share the data
	}
	links := uint32(0)
	for _, other := range names {
		if other.cur != nil && other.cur.ino == cur.ino {
			links++
		}
	}
	// An ordinary user overwrites a file as cp does. A new one would change its owner.
	overwrites := !p.user.privileged && p.user.mayRemove(it.parent.cur, cur) != errSticky
	return links == cur.Nlink && (cur.perm == old.perm || overwrites)
}

// running reports whether a file may be a running program, which must not be overwritten.
func (p *planner) running(s *inodeState) bool {
	if s.Mode&0o111 == 0 {
		return false
	}
	return p.rs.fs.IsOpen(s.ino) || len(namespace.Locks(p.now, s.ino|namespace.ExecLock)) > 0
}

// planAttributes plans an item's attributes and contents. kept is nil if its inode is new.
func (p *planner) planAttributes(it *item, kept *inodeState) (err error) {
	old := it.old
	if old.Type() == namespace.Regular {
		if it.write = old.contents.Size > 0; kept != nil {
			same, err := p.sameContents(old, kept)
			if it.write = !same; err != nil {
				return err
			}
		}
	}
	it.want = p.user.attributes(it, kept)
	if it.want.uid != old.UID || it.want.gid != old.GID || it.want.mode != old.Mode {
		p.reduced++
	}
	quota := it.parent.want.quota
	if kept != nil {
		if quota = kept.Quota; !it.write && it.want.equal(attributesOf(kept)) {
			it.want.quota = quota
			return nil
		}
		err = p.user.mayChange(kept, it.write)
	} else {
		p.need(quota).files++
		err = p.user.mayCreate(old)
	}
	it.want.quota, p.items = quota, append(p.items, it)
	if it.write && err == nil {
		p.bytes += old.contents.Bytes
		p.need(quota).bytes += old.contents.Bytes
		if kept != nil {
			p.need(quota).freedBytes += kept.contents.Bytes
		}
		if namespace.Refused(p.now, &namespace.Inode{UID: it.want.uid, Quota: quota}) {
			return errs.New(errs.OverQuota, "the history budget is exceeded")
		}
	}
	return err
}

func (p *planner) need(id ids.Quota) *quotaNeed {
	if p.needs[id] == nil {
		p.needs[id] = new(quotaNeed)
	}
	return p.needs[id]
}

// samePiece reports whether two pieces are copies of the same bytes. It ignores their positions in the log,
// which differ between replicas.
func samePiece(a, b contents.Piece) bool {
	return a.Len == b.Len && a.Hole == b.Hole && a.Origin == b.Origin
}

// sameContents reports whether two files are known to have the same bytes. It reads them only if
// their sizes and modification times are equal and they share no data.
func (p *planner) sameContents(old, cur *inodeState) (bool, error) {
	a, b := &old.contents, &cur.contents
	switch {
	case a.Size != b.Size || a.Bytes != b.Bytes:
		return false, nil
	case a.Bytes == 0, old.ino == cur.ino && a.Ctime == b.Ctime:
		return true, nil
	case slices.EqualFunc(piecesOf(old), piecesOf(cur), samePiece):
		return true, nil
	case old.Mtime != cur.Mtime || !p.user.may(cur, namespace.MayRead):
		return false, nil
	}
	size := min(a.Size, chunkSize)
	x, y := make([]byte, size), make([]byte, size)
	for _, s := range []*inodeState{old, cur} { // where only one has data, the other must read as zeros
		for _, r := range dataRanges(s) {
			n, err := p.rs.reads.ReadFile(p.c.Ctx, old.rows, old.ino, r.Off, x[:r.Len])
			if err != nil {
				return false, err
			}
			m, err := p.rs.reads.ReadFile(p.c.Ctx, cur.rows, cur.ino, r.Off, y[:r.Len])
			if err != nil || !bytes.Equal(x[:n], y[:m]) {
				return false, nil // after an error, the file may just have been overwritten
			}
		}
		if a.Bytes == a.Size {
			break
		}
	}
	return true, nil
}

func piecesOf(s *inodeState) (all []contents.Piece) {
	contents.Map(s.rows, s.ino, 0, s.contents.Size, func(p contents.Piece) bool {
		all = append(all, p)
		return true
	})
	return all
}

// dataRanges returns the parts of a file that are not holes, none longer than chunkSize.
func dataRanges(s *inodeState) (all []contents.Part) {
	for _, p := range piecesOf(s) {
		for off, end := p.FileOff, p.FileOff+p.Len; off < end && !p.Hole; {
			if n := len(all) - 1; n < 0 || all[n].Off+all[n].Len != off || all[n].Len == chunkSize {
				all = append(all, contents.Part{Off: off})
			}
			last := &all[len(all)-1]
			more := min(end-off, chunkSize-last.Len)
			last.Len, off = last.Len+more, off+more
		}
	}
	return all
}

// remove plans the removal of an item's live name and of everything below it.
func (p *planner) remove(it *item) error {
	cur := it.cur
	if err := p.holdPath(it); err != nil {
		return err
	}
	if err := p.user.mayRemove(it.parent.cur, cur); err != nil {
		return pathError(it, err)
	}
	if cur.IsDir() && cur.Entries > 0 {
		if cur.Btime <= int64(p.at) && !p.rs.reads.Intact(p.c.Ctx, cur.ino, p.at) && p.hasRule(cur.ino) {
			return hint.Add(errs.New(errs.NotEmpty, "%q was moved and keeps too little history to be moved back",
				it.path()), "move it back or out of the tree, or remove it")
		}
		if err := p.user.mayList(cur); err != nil {
			return pathError(it, err)
		}
		children, err := p.loadLiveDir(cur.ino)
		if err != nil {
			return pathError(it, err)
		}
		dir := &item{parent: it.parent, name: it.name, cur: cur}
		for _, name := range slices.Sorted(maps.Keys(children)) {
			if err := p.remove(&item{parent: dir, name: name, cur: children[name]}); err != nil {
				return err
			}
		}
	}
	it.parent.dirty = true
	p.removals = append(p.removals, removal{it.parent.cur.ino, it.name, cur.Type(), it.path(), it.parent.cur, cur})
	p.countRemoval(cur, 1)
	return nil
}

// countRemoval credits the quota of a live inode with the removal of a name, or takes that back if sign is -1.
func (p *planner) countRemoval(cur *inodeState, sign int64) {
	if cur.IsDir() || cur.Nlink == 1 {
		need := p.need(cur.Quota)
		need.files, need.freedBytes = need.files-sign, need.freedBytes+sign*cur.contents.Bytes
	}
}
