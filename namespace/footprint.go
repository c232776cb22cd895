package namespace

import (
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
func (o Release) Footprint() footprint.Set { return footprint.Set{Hidden: o.Inos} }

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
func (o SetKeep) Footprint() footprint.Set { return footprint.Set{Read: []ids.Ino{o.Dir}} }

// Footprint implements Op.
func (o SetExcluded) Footprint() footprint.Set { return footprint.Set{Read: []ids.Ino{o.Dir}} }

// Footprint implements Op.
func (o Trim) Footprint() footprint.Set {
	return footprint.Set{Read: footprint.InodesOf(o.Inodes, func(h InodeHorizon) ids.Ino { return h.Ino })}
}

// Footprint implements Op.
func (o Expire) Footprint() footprint.Set {
	return footprint.Set{Read: footprint.InodesOf(o.Inodes, func(h InodeHorizon) ids.Ino { return h.Ino })}
}

// Footprint implements Op.
func (o Purge) Footprint() footprint.Set {
	return footprint.Set{Read: footprint.InodesOf(o.Files, func(f PurgedFile) ids.Ino { return f.Ino })}
}

// Footprint implements Op.
func (Inherited) Footprint() footprint.Set { return footprint.Set{} }

// Footprint implements Op.
func (SetLock) Footprint() footprint.Set { return footprint.Set{} }

// Footprint implements Op.
func (Unlock) Footprint() footprint.Set { return footprint.Set{} }

// Footprint implements Op.
func (TestLock) Footprint() footprint.Set { return footprint.Set{} }

// Footprint implements Op.
func (CancelLock) Footprint() footprint.Set { return footprint.Set{} }

// Footprint implements Op.
func (ReleaseNode) Footprint() footprint.Set { return footprint.Set{} }

// Footprint implements Op.
func (SetPolicy) Footprint() footprint.Set { return footprint.Set{} }

// Footprint implements Op.
func (Thin) Footprint() footprint.Set { return footprint.Set{Read: []ids.Ino{ids.RootIno}} }

// Footprint implements Op.
func (o Snapshot) Footprint() footprint.Set {
	return footprint.Set{Read: []ids.Ino{o.Dir}, Ancestors: true}
}

// Footprint implements Op.
func (o RenameSnapshot) Footprint() footprint.Set { return footprint.Set{Read: []ids.Ino{o.Dir}} }

// Footprint implements Op.
func (o RemoveSnapshot) Footprint() footprint.Set { return footprint.Set{Read: []ids.Ino{o.Dir}} }

// Footprint implements Op.
func (SetBudget) Footprint() footprint.Set { return footprint.Set{} }

// Footprint implements Op.
func (Refuse) Footprint() footprint.Set { return footprint.Set{} }

// Footprint implements Op.
func (ReportErasure) Footprint() footprint.Set { return footprint.Set{} }

// Footprint implements Op.
func (Missed) Footprint() footprint.Set { return footprint.Set{} }

// Footprint implements Op.
func (SetPins) Footprint() footprint.Set { return footprint.Set{} }

// Footprint implements Op.
func (SetScope) Footprint() footprint.Set { return footprint.Set{} }

// Footprint implements Op.
func (DropScope) Footprint() footprint.Set { return footprint.Set{} }
