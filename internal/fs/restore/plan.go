package restore

import (
	"cmp"
	"path"
	"slices"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/command"
	"dfs/internal/fs/history"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/locks"
)

// An item is one name of the restored tree.
type item struct {
	parent     *item
	name, path string

	src        *source
	old        *inodeState // nil if the item is omitted
	omitted    omission
	unreadable bool // the caller may not read the old contents

	cur      *entry  // the live name that the item keeps or renames, or nil if it needs a new one
	ino      ids.Ino // the inode that has the name afterwards; 0 until it is created
	linkTo   *item   // the first name of the same inode, which carries its attributes and contents
	replaces *entry  // the live file that a new name replaces in one step
	staging  string  // the temporary name under which a new name is completed, if it has one

	want    attrs
	write   bool // the contents must be copied
	update  bool // the inode must be created or changed
	moved   bool // cur must be renamed
	passive bool // a live directory that keeps its attributes, and all entries that are not items
	early   bool // a new directory that must exist before the renames
	hidden  bool // a new directory that has a temporary name, or is below one
	dirty   bool // a directory that gains or loses entries
}

func (it *item) isDir() bool { return it.src.Type == namespace.Directory }

// named reports whether the request names the item.
func (it *item) named() bool { return it.parent.src == nil || it.parent.src.above }

// occupant returns the live entry that has an item's name in an item's directory, or nil.
func (it *item) occupant() *entry { return it.parent.cur.child(it.name) }

// isNew reports whether the restore creates the name.
func (it *item) isNew() bool { return it.cur == nil && it.omitted == 0 }

// A plan lists the changes of a restore.
type plan struct {
	req  mountcall.RestoreRequest
	user user
	at   hlc.Timestamp // the moment of a rollback, or the one before a deletion

	holder    *item    // the live directory that holds the top
	top       *item    // the path that the request changes, or the highest missing directory above it
	isNew     bool     // the top does not exist
	items     []*item  // the restored tree, directories before their entries
	entries   []*entry // the live tree, in the same order
	databases []*entry // the files outside of entries whose locks protect what changes
	binaries  []*entry // the live files that lose their contents and are not text
	lastInode ids.Ino  // the newest inode before the planner read the live tree

	// lookalikes has the changing paths that are named after a locked file, but are not its log.
	lookalikes map[string]bool

	// The steps, in the order in which they run.
	asides    []rename // out of the way of earlyDirs
	earlyDirs []*item
	renames   []rename
	removals  []*entry // entries before their directory
	inodes    []*item  // to create or change
	links     []*item

	needs       map[ids.Quota]*quotaNeed
	enclosing   map[ids.Quota][]ids.Quota // see namespace.Enclosing; for the quotas of the inodes that change
	maxReplaced int                       // how many files may exist beside their replacements, within the quotas

	bytes   int64 // of the contents to copy
	reduced int   // inodes that do not get all of their old attributes
	split   int   // inodes that are copies where there was a hard link
	lostNow bool  // the live tree has a lost file, or the plan discards a file that may have lost ranges
}

// A planner makes a plan.
type planner struct {
	plan
	loader
	fs     *vfs.FS
	store  Store
	above  []command.Entry      // the live directories down to the holder
	wanted map[ids.Ino]*item    // a name of each inode in the source
	live   map[ids.Ino][]*entry // the names of each inode in the live tree
	// spare has the names of RestoreRequest.Spare, by the path of their directory. The planner leaves
	// them out of both trees.
	spare map[string]map[string]bool
	// damaged has the versions that are known to have lost ranges. The planner treats them like lost files.
	damaged map[versionID]bool
}

// makePlan returns a planner that has made a plan for the current state of the live tree.
func (j *job) makePlan() (*planner, error) {
	damaged := map[versionID]bool{}
	for {
		p, err := j.newPlanner()
		if err != nil {
			return nil, err
		}
		p.damaged = damaged
		if err := p.make(j.source); err != nil {
			return nil, err
		}
		found, err := p.findDamaged()
		if err != nil {
			return nil, err
		}
		if len(found) == 0 {
			return p, p.findDamagedNow()
		}
		for _, version := range found {
			damaged[version] = true
		}
		j.c.Release()
	}
}

// newPlanner returns a planner for the current state of the live tree.
func (j *job) newPlanner() (*planner, error) {
	if !j.req.DryRun { // the plan must see the writes that have returned
		if _, err := j.fs.Do(j.c.Ctx, ids.Namespace, locks.NoOp()); err != nil {
			return nil, err
		}
	}
	now, err := j.c.Viewer.Latest()
	if err != nil {
		return nil, err
	}
	spare := map[string]map[string]bool{}
	for _, name := range j.req.Spare {
		dir := path.Dir(name)
		if spare[dir] == nil {
			spare[dir] = map[string]bool{}
		}
		spare[dir][path.Base(name)] = true
	}
	return &planner{
		plan:   plan{req: j.req, user: j.user, at: j.reply.At, lastInode: namespace.LastInode(now)},
		loader: loader{files: j.reads, c: j.c, now: now}, fs: j.fs, store: j.store,
		wanted: map[ids.Ino]*item{}, live: map[ids.Ino][]*entry{}, spare: spare,
	}, nil
}

// make plans the restore of a source, or the removal of the target if src is nil.
func (p *planner) make(src *source) error {
	cur, missing, err := p.findTarget()
	if err != nil {
		return err
	}
	if src != nil {
		if p.req.From != "" && len(missing) > 1 {
			return errs.New(errs.NotFound, "%s did not exist at %v", p.req.Path, p.at)
		}
		if p.top.src, err = p.withParents(src, missing); err != nil {
			return err
		}
		if err := p.readSource(); err != nil {
			return err
		}
	}
	if p.req.At == 0 {
		err = p.keepExisting()
	} else {
		err = p.addTree(cur)
	}
	steps := []func() error{p.match, p.order, p.findDatabases, p.findLookalikes, p.checkRetained, p.checkLimits}
	for _, step := range steps {
		if err == nil {
			err = step()
		}
	}
	return err
}

// findTarget sets the holder and the top. It returns the live entry of the top, if there is one, and the
// names from the top down to the path that the request changes.
func (p *planner) findTarget() (_ *entry, names []string, err error) {
	target := cmp.Or(p.req.To, p.req.Path)
	if names, err = command.SplitPath(target); err != nil {
		return nil, nil, err
	}
	for _, name := range names {
		if err := history.CheckNewName(name); err != nil {
			return nil, nil, err
		} else if len(name) > namespace.MaxName {
			return nil, nil, errs.New(errs.NameTooLong, "%q: file name too long", target)
		}
	}
	live, err := p.c.WalkLive(p.now, names)
	if err != nil {
		return nil, nil, err
	}
	depth := max(min(len(live), len(names))-1, 0) // of the holder
	dirPath := path.Join(".", path.Join(names[:depth]...))
	switch {
	case live[depth].Type != namespace.Directory:
		return nil, nil, hint.Add(errs.New(errs.NotDirectory, "%q is not a directory", dirPath),
			"restore elsewhere with --to")
	case p.req.To != "" && depth < len(names)-1:
		return nil, nil, hint.Add(errs.New(errs.NotFound, "the directory %q does not exist", path.Dir(target)),
			"create it")
	case len(names) == 0:
		names = []string{"."}
	}
	dir, err := p.load(live[depth].Ino, hlc.Latest)
	if err != nil {
		return nil, nil, pathError(dirPath, err)
	}
	p.holder = &item{path: dirPath}
	p.above = live[:depth+1]
	p.keepAsItIs(p.holder, &entry{inodeState: dir, path: dirPath})
	p.top = &item{parent: p.holder, name: names[depth], path: path.Join(dirPath, names[depth])}
	cur, err := p.readEntry(p.holder.cur, p.top.name)
	if cur != nil && depth < len(names)-1 { // a missing directory has just appeared, and holds more than the path
		return nil, nil, conflictAt(cur.path)
	}
	p.isNew = cur == nil
	if !p.isNew && p.req.To != "" {
		return nil, nil, hint.Add(errs.New(errs.Exists, "%q already exists", target), "give --to a new name")
	}
	return cur, names[depth:], err
}

// changes lists the plan by path. A name that is removed and added again is modified.
func (p *plan) changes() (all []mountcall.RestoreChange) {
	removed := map[string]*entry{}
	for _, e := range p.entries {
		if e.surplus() {
			removed[e.path] = e
		}
	}
	for _, it := range p.items {
		change := mountcall.RestoreChange{Path: it.path, Dir: it.isDir()}
		if it.moved {
			renamed := change
			renamed.Action = mountcall.Renamed
			renamed.From = it.cur.path
			all = append(all, renamed)
		}
		switch inode := cmp.Or(it.linkTo, it); {
		case it.isNew() && it.replaces != nil:
			change.Action = mountcall.Modified
			delete(removed, it.replaces.path)
		case it.isNew() && removed[it.path] != nil && !removed[it.path].replaced:
			change.Action = mountcall.Modified
			delete(removed, it.path)
		case it.isNew():
			change.Action = mountcall.Added
		case inode.write:
			change.Action = mountcall.Modified
		case !inode.update, it.dirty && it.want.equalBesidesTimes(attributesOf(it.cur.inodeState)):
			continue // at most the time that its entries have changed
		default:
			change.Action = mountcall.Changed
		}
		if p.req.At == 0 {
			change.At = it.src.at
		}
		all = append(all, change)
	}
	for path, e := range removed {
		all = append(all, mountcall.RestoreChange{Action: mountcall.Removed, Path: path, Dir: e.IsDir()})
	}
	slices.SortStableFunc(all, func(a, b mountcall.RestoreChange) int { return cmp.Compare(a.Path, b.Path) })
	return all
}

// scope returns the item at or below which all changes are. For an undelete that may be far below the top,
// so that the command that undoes it discards as little as possible.
func (p *plan) scope() *item {
	scope := p.top
	rest := p.items
	for scope.passive && len(rest) > 1 && (len(rest) == 2 || rest[2].parent != scope) {
		scope = rest[1]
		rest = rest[1:]
	}
	return scope
}

// pathError adds a path to an error.
func pathError(path string, err error) error {
	if err == nil {
		return nil
	}
	return errs.Wrap(state.KindOf(err), err, "%q", path)
}
