package usage

import (
	"bytes"
	"path"
	"slices"
	"strings"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// A Finder finds the paths of current directories for the caller of a query.
type Finder struct {
	names index.Reader
	q     Query
	above []ids.Ino // Query.Dir and its ancestors, nearest first
}

// Everything is the query of Root about the whole filesystem.
var Everything = Query{Caller: Root, Root: ids.RootIno, Base: ids.RootIno, Dir: ids.RootIno}

// NewFinder returns a Finder for a state of the namespace. It fails with errs.NotFound unless q.Dir
// is a current directory at or below q.Root, and with errs.AccessDenied unless the caller may search
// the directories from q.Root to q.Dir.
func NewFinder(names index.Reader, q Query) (*Finder, error) {
	f := &Finder{names: names, q: q}
	f.above = f.ancestors(q.Dir)
	if !slices.Contains(f.above, q.Root) || !slices.Contains(f.ancestors(q.Base), q.Root) {
		return nil, errs.New(errs.NotFound, "the directory does not exist")
	}
	for _, dir := range f.above[:slices.Index(f.above, q.Root)+1] {
		if rights, _ := f.rights(dir); rights&namespace.MayExecute == 0 {
			return nil, errs.New(errs.AccessDenied, "permission denied")
		}
	}
	return f, nil
}

// ancestors returns a linked directory and its ancestors, nearest first, and nil for another inode.
func (f *Finder) ancestors(dir ids.Ino) (all []ids.Ino) {
	for len(all) < maxDepth {
		inode, err := namespace.Stat(f.names, dir)
		if err != nil || !inode.IsDir() || inode.Nlink == 0 {
			break
		}
		all = append(all, dir)
		if dir == ids.RootIno {
			return all
		}
		dir = inode.Parent
	}
	return nil
}

func (f *Finder) rights(dir ids.Ino) (rights namespace.Right, owned bool) {
	inode, _ := namespace.Stat(f.names, dir)
	return f.q.Caller.rights(namespace.PermissionOf(f.names, dir, &inode)), f.q.Caller.is(inode.UID)
}

// Find returns the place of a directory that is above Query.Dir, or below it and open to the caller.
func (f *Finder) Find(dir ids.Ino) (_ Place, ok bool) {
	chain := f.ancestors(dir)
	if !slices.Contains(chain, f.q.Dir) && !slices.Contains(f.above, dir) {
		return Place{}, false
	}
	top := slices.Index(chain, f.q.Base)
	if top < 0 {
		return Place{Outside: true}, true
	}
	elements := []string{"."}
	for i := top - 1; i >= 0; i-- {
		if !slices.Contains(f.above, chain[i]) { // the caller has not named it
			inParent, _ := f.rights(chain[i+1])
			rights, owned := f.rights(chain[i])
			if rights&namespace.MayExecute == 0 || inParent&namespace.MayRead == 0 && !owned {
				return Place{}, false
			}
		}
		elements = append(elements, namespace.DirName(f.names, chain[i+1], chain[i]))
	}
	return Place{Path: []byte(path.Join(elements...))}, true
}

// Shows reports whether the caller may see the history of a user's files in the whole filesystem.
func (f *Finder) Shows(uid uint32) bool {
	return f.q.Root == ids.RootIno && (f.q.Caller.Override || f.q.Caller.is(uid))
}

// Quotas returns the quotas at, below and above Query.Dir, without Quota.Bytes.
func (f *Finder) Quotas() (all []Quota) {
	namespace.Quotas(f.names, func(id ids.Quota, q namespace.Quota) bool {
		if place, ok := f.Find(q.Dir); ok && !q.Remnant {
			all = append(all, Quota{
				Place: place, ID: id, Limits: q.Limits, HistoryBudget: q.HistoryBudget(), Files: q.Used,
				Metadata: q.Metadata, MetadataLimit: q.MetadataLimit(), Counting: q.Pending,
			})
		}
		return true
	})
	slices.SortFunc(all, func(a, b Quota) int { return bytes.Compare(a.Path, b.Path) })
	return all
}

// Rules returns the keep rules at, below and above Query.Dir, by path. prefix is that of the paths.
func (f *Finder) Rules(prefix string) []control.KeepRule {
	all := []control.KeepRule{}
	for dir, rule := range retain.KeepRules(f.names) {
		if place, ok := f.Find(dir); ok {
			all = append(all, control.KeepRule{
				Path: path.Join(prefix, place.String()), Keep: rule.Keep, UID: rule.UID, Since: rule.Since,
			})
		}
	}
	slices.SortFunc(all, func(a, b control.KeepRule) int { return strings.Compare(a.Path, b.Path) })
	return all
}

// Keep returns how long the files of its owner would keep their versions in Query.Dir after Query.Op.
func (f *Finder) Keep() time.Duration {
	if !f.q.Remove {
		return f.q.Keep
	}
	inode, _ := namespace.Stat(f.names, f.q.Dir)
	for _, dir := range f.above[1:] {
		if rule, ok := retain.GetKeepRule(f.names, dir); ok && (rule.UID == 0 || rule.UID == inode.UID) {
			return rule.Keep
		}
	}
	return unlimited.Keep
}
