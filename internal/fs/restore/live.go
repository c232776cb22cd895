package restore

import (
	"path"
	"slices"
	"sync/atomic"
	"time"

	"dfs/internal/fs/command"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// An entry is one name in the live tree.
type entry struct {
	*inodeState
	path string // before the restore
	// arrived is when the inode got that path. The planner finds it only for Touch, and only after the moment.
	arrived hlc.Timestamp

	// These three follow the renames as the planner puts them in order.
	dir      *entry
	name     string
	children map[string]*entry

	unlisted error // why the children of a directory are unknown
	item     *item // the name of the restored tree that the entry becomes, or nil
	spared   bool  // it is in a directory that the restore omits
	replaced bool  // a rename removes it
}

// surplus reports whether an entry has no place in the restored tree.
func (e *entry) surplus() bool { return e.item == nil && !e.spared }

// child returns an entry of the directory e. Both may be nil.
func (e *entry) child(name string) *entry {
	if e == nil {
		return nil
	}
	return e.children[name]
}

// readEntry reads a name in a live directory. It returns nil if the name does not exist, or no longer does.
func (p *planner) readEntry(dir *entry, name string) (*entry, error) {
	ino, _, err := namespace.Lookup(p.now, dir.ino, name)
	if state.KindOf(err) == errs.NotFound {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	return p.readListed(dir, command.Entry{Name: name, Ino: ino})
}

func (p *planner) readListed(dir *entry, listed command.Entry) (*entry, error) {
	s, err := p.load(listed.Ino, hlc.Latest)
	if state.KindOf(err) == errs.NotFound || err == nil && s.Nlink == 0 {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	e := &entry{inodeState: s, path: path.Join(dir.path, listed.Name), dir: dir, name: listed.Name}
	e.arrived = dir.arrived
	if p.req.Touch && s.Ctime > int64(p.at) {
		e.arrived = max(e.arrived, p.boundSince(dir.ino, e.name))
	}
	p.c.Hold(len(e.path))
	return e, nil
}

// boundSince returns when a name began to refer to its present inode.
func (p *planner) boundSince(dir ids.Ino, name string) (at hlc.Timestamp) {
	key := namespace.DirentKey(dir, name)
	p.c.Store.History(p.c.Ctx, ids.Namespace, key, func(since hlc.Timestamp, _ []byte, _ bool) bool {
		at = since
		return false
	})
	return at
}

// addEntry makes an entry a part of the plan, which removes it unless an item claims it.
func (p *planner) addEntry(e *entry) error {
	if e.IsDir() && len(p.live[e.ino]) > 0 {
		return conflictAt(e.path) // it was renamed while the planner read the tree
	}
	e.moveTo(e.dir, e.name)
	p.entries = append(p.entries, e)
	p.live[e.ino] = append(p.live[e.ino], e)
	p.lostNow = p.lostNow || e.contents.Lost
	return nil
}

// losingContents returns the live files that the plan removes or overwrites.
func (p *plan) losingContents() []*entry {
	return slices.DeleteFunc(slices.Clone(p.entries), func(e *entry) bool {
		return e.Type() != namespace.Regular || !e.surplus() && (e.item == nil || !e.item.write)
	})
}

// damageCheckTimeout bounds the wait for the groups of one file that a plan discards.
const damageCheckTimeout = 3 * time.Second

// findDamagedNow sets p.lostNow if the plan removes or overwrites a file with lost ranges, which an undo cannot copy.
//
// Only the undo needs the answer, so the check does not wait for a group that is down. A file that cannot be checked
// in time counts as damaged, which only makes the undo Partial.
func (p *planner) findDamagedNow() error {
	files := p.losingContents()
	var found atomic.Bool
	err := p.each(len(files), func(i int) error {
		if !found.Load() && p.mayBeDamaged(files[i]) {
			found.Store(true)
		}
		return nil
	})
	p.lostNow = p.lostNow || found.Load()
	return err
}

func (p *planner) mayBeDamaged(file *entry) (isDamaged bool) {
	ctx, cancel := p.c.Store.Scheduler().WithTimeout(p.c.Ctx, damageCheckTimeout)
	defer cancel()
	err := index.Read(ctx, func(scope index.Scope) (err error) {
		// The rows stay in the scope of the call, because the restore does need the home shard.
		isDamaged, err = p.c.Reads.HasLostRanges(scope, file.rows, file.ino)
		return err
	})
	return isDamaged || err != nil
}

// moveTo gives an entry a name in a directory.
func (e *entry) moveTo(dir *entry, name string) {
	if dir.children == nil {
		dir.children = map[string]*entry{}
	}
	e.dir = dir
	e.name = name
	dir.children[name] = e
}

// addTree is addEntry for an entry and all that is below it, level by level.
func (p *planner) addTree(top *entry) error {
	for level := []*entry{top}; len(level) > 0; {
		var dirs []*entry
		var listed []command.Entry
		for _, e := range level {
			if e == nil {
				continue
			} else if err := p.addEntry(e); err != nil {
				return err
			}
			for _, child := range p.list(e) {
				if !p.spare[e.path][child.Name] {
					dirs = append(dirs, e)
					listed = append(listed, child)
				} else if err := p.addDatabases(e, child.Name); err != nil { // a lock on it still counts
					return err
				}
			}
		}
		level = make([]*entry, len(listed))
		err := p.each(len(listed), func(i int) (err error) {
			level[i], err = p.readListed(dirs[i], listed[i])
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// list returns the entries of a live directory, unless they do not matter or are closed to the caller.
func (p *planner) list(e *entry) []command.Entry {
	if it := p.wanted[e.ino]; !e.IsDir() || e.Entries == 0 || it != nil && it.omitted != 0 && e.dir != p.holder.cur {
		return nil
	}
	e.unlisted = p.user.mayList(e.inodeState)
	if e.unlisted != nil {
		return nil
	}
	return command.ListEntries(p.now, e.ino)
}
