package namespace

import (
	"slices"

	"dfs/internal/leaf/footprint"
	"dfs/internal/leaf/ids"
)

// Footprint implements Op.
func (Init) Footprint() footprint.Set { return footprint.Set{Read: []ids.Ino{ids.RootIno}} }

// Footprint implements Op.
func (o Create) Footprint() footprint.Set {
	return footprint.Set{Added: []footprint.Name{{Dir: o.Parent, Name: o.Name}}}
}

// Footprint implements Op.
func (o Tmpfile) Footprint() footprint.Set { return footprint.Set{Read: []ids.Ino{o.Parent}} }

// Footprint implements Op.
func (o Link) Footprint() footprint.Set {
	return footprint.Set{Added: []footprint.Name{{Dir: o.Parent, Name: o.Name}}, Attrs: []ids.Ino{o.Ino}}
}

// Footprint implements Op.
func (o Unlink) Footprint() footprint.Set {
	return footprint.Set{Removed: []footprint.Name{{Dir: o.Parent, Name: o.Name}}}
}

// Footprint implements Op.
func (o Rmdir) Footprint() footprint.Set {
	return footprint.Set{Removed: []footprint.Name{{Dir: o.Parent, Name: o.Name}}}
}

// Footprint implements Op.
func (o Rename) Footprint() footprint.Set {
	return footprint.Set{
		Removed:   []footprint.Name{{Dir: o.OldParent, Name: o.OldName}, {Dir: o.NewParent, Name: o.NewName}},
		Ancestors: true, // a directory must not move below itself
	}
}

// Footprint implements Op.
func (o SetAttr) Footprint() footprint.Set { return footprint.Set{Attrs: []ids.Ino{o.Ino}} }

// Footprint implements Op.
func (o SetXattr) Footprint() footprint.Set { return footprint.Set{Attrs: []ids.Ino{o.Ino}} }

// Footprint implements Op.
func (o RemoveXattr) Footprint() footprint.Set { return footprint.Set{Attrs: []ids.Ino{o.Ino}} }

// Footprint implements Op.
func (o SetFlags) Footprint() footprint.Set { return footprint.Set{Attrs: []ids.Ino{o.Ino}} }

// Footprint implements Op.
func (o Touch) Footprint() footprint.Set {
	return footprint.Set{Accessed: footprint.InodesOf(o.Inodes, func(a Access) ids.Ino { return a.Ino })}
}

// Footprint implements Op.
func (Announce) Footprint() footprint.Set { return footprint.Set{} }

// Footprint implements Op.
func (o Waive) Footprint() footprint.Set {
	return footprint.Set{Hidden: slices.Concat(o.Keep, o.Free)}
}

// Footprint implements Op.
func (o Reap) Footprint() footprint.Set { return footprint.Set{Hidden: o.Inos} }

// Footprint implements Op.
func (o Dropped) Footprint() footprint.Set { return footprint.Set{Hidden: o.Inos} }

// Footprint implements Op.
func (o SetQuota) Footprint() footprint.Set {
	return footprint.Set{Hidden: []ids.Ino{o.Dir}, Ancestors: true}
}

// Footprint implements Op.
func (o Inherit) Footprint() footprint.Set {
	return footprint.Set{Read: []ids.Ino{o.Dir}, Entries: o.Dir}
}

// Footprint implements Op.
func (o SetExcluded) Footprint() footprint.Set { return footprint.Set{Read: []ids.Ino{o.Dir}} }

// Footprint implements Op.
func (Inherited) Footprint() footprint.Set { return footprint.Set{} }
