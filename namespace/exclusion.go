package namespace

import (
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/opcode"
	"dfs/namespace/internal/table"
)

// An Exclusion says that a backup leaves out, or once left out, what is below a directory. The
// record stays after the directory is included again, because the record explains why a backup
// lacks some data.
type Exclusion struct {
	Since hlc.Timestamp // when the directory was excluded, or 0 if it has been included again
	Ended hlc.Timestamp // when the directory was last included again, or 0
}

// MayCover reports whether the directory may have been excluded at a timestamp. The record does not
// say when earlier exclusions began, so every timestamp before Ended counts.
func (e Exclusion) MayCover(at hlc.Timestamp) bool {
	return at < e.Ended || e.Since != 0 && e.Since <= at
}

// SetExcluded leaves a directory out of the backup, or includes it again. Result: none. Errors: NotDirectory, Invalid
// for the root, NotFound if the directory or the exclusion to end does not exist.
type SetExcluded struct {
	Dir      ids.Ino `cbor:"1,keyasint,omitempty"`
	Excluded bool    `cbor:"2,keyasint,omitempty"`
}

// Encode implements Op.
func (o SetExcluded) Encode() []byte { return opcode.Encode(opcode.SetExcluded, o) }

func (o SetExcluded) apply(c *change) (errs.Kind, []byte) {
	key := table.InoKey(table.Exclusion, o.Dir, 0)
	var e Exclusion
	if value, ok := c.r.Get(key); ok {
		e = mustExclusion(value)
	}
	dir := c.inode(o.Dir)
	switch {
	case dir == nil || dir.Nlink == 0, !o.Excluded && e.Since == 0:
		return errs.NotFound, nil
	case !dir.IsDir():
		return errs.NotDirectory, nil
	case o.Dir == ids.RootIno:
		return errs.Invalid, nil
	case !o.Excluded:
		e = Exclusion{Ended: hlc.Timestamp(c.now)}
	case e.Since == 0:
		e.Since = hlc.Timestamp(c.now)
	}
	c.put(key, codec.AppendUvarints(nil, uint64(e.Since), uint64(e.Ended)))
	return errs.OK, nil
}

func mustExclusion(value []byte) Exclusion {
	d := decoder{codec.NewDecoder(value)}
	e := Exclusion{Since: d.timestamp(), Ended: d.timestamp()}
	if !d.Done() {
		panicf("T6: malformed exclusion %x", value)
	}
	return e
}

// Exclusions has the Exclusion of each directory that was ever excluded.
type Exclusions map[ids.Ino]Exclusion

// GetExclusions returns all records.
func GetExclusions(r index.Reader) Exclusions {
	all := Exclusions{}
	from, to := table.Range(table.Exclusion)
	r.Scan(from, to, func(key, value []byte) bool {
		all[table.KeyIno(key)] = mustExclusion(value)
		return true
	})
	return all
}

// Has reports whether a directory is excluded itself. The backup has such a directory, but none of its entries.
func (e Exclusions) Has(dir ids.Ino) bool { return e[dir].Since != 0 }

// Paths returns the paths of the excluded directories that exist in names, in ascending order.
func (e Exclusions) Paths(names index.Reader) (paths []string) {
	for _, dir := range sorted(e) {
		steps, err := Path(names, ids.RootIno, dir)
		if !e.Has(dir) || err != nil || steps[len(steps)-1].Name == "" {
			continue
		}
		path := ""
		for _, step := range steps[1:] {
			path += "/" + step.Name
		}
		paths = append(paths, path)
	}
	slices.Sort(paths)
	return paths
}

// Included returns a function that reports whether the contents of a file, or the entries of a
// directory, belong in a backup of the state names. An inode belongs there if some path leads from
// the root to the inode without touching an excluded directory. So a file with one link in an
// excluded directory and another link elsewhere is included.
//
// The returned function remembers the directories that it has seen, and is not safe for concurrent
// use.
func Included(names index.Reader, excluded func(dir ids.Ino) bool) func(ids.Ino) bool {
	dirs := map[ids.Ino]bool{}
	var included func(ids.Ino) bool
	included = func(ino ids.Ino) bool {
		if ino == ids.RootIno || excluded(ino) {
			return ino == ids.RootIno
		}
		var parents []ids.Ino
		Links(names, ino, func(dir ids.Ino, _ string) bool {
			parents = append(parents, dir)
			return true
		})
		return slices.ContainsFunc(parents, func(dir ids.Ino) bool {
			if _, seen := dirs[dir]; !seen {
				// At an expired timestamp, the rows that garbage collection has left may form a
				// cycle. This provisional answer ends the recursion.
				dirs[dir] = false
				dirs[dir] = included(dir)
			}
			return dirs[dir]
		})
	}
	return included
}
