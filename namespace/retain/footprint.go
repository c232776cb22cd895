package retain

import (
	"dfs/internal/leaf/footprint"
	"dfs/internal/leaf/ids"
)

// Footprint implements Op.
func (SetPolicy) Footprint() footprint.Set { return footprint.Set{} }

// Footprint implements Op.
func (Thin) Footprint() footprint.Set { return footprint.Set{Read: []ids.Ino{ids.RootIno}} }

// Footprint implements Op.
func (o Snapshot) Footprint() footprint.Set {
	return footprint.Set{Read: []ids.Ino{o.Dir}, Ancestors: true}
}

// Footprint implements Op.
func (o RemoveSnapshot) Footprint() footprint.Set { return footprint.Set{Read: []ids.Ino{o.Dir}} }

// Footprint implements Op.
func (o RenameSnapshot) Footprint() footprint.Set { return footprint.Set{Read: []ids.Ino{o.Dir}} }

// Footprint implements Op.
func (SetBudget) Footprint() footprint.Set { return footprint.Set{} }

// Footprint implements Op.
func (o Trim) Footprint() footprint.Set {
	return footprint.Set{Read: footprint.InodesOf(o.Inodes, func(h InodeHorizon) ids.Ino { return h.Ino })}
}

// Footprint implements Op.
func (Refuse) Footprint() footprint.Set { return footprint.Set{} }

// Footprint implements Op.
func (o SetKeep) Footprint() footprint.Set { return footprint.Set{Read: []ids.Ino{o.Dir}} }

// Footprint implements Op.
func (o Expire) Footprint() footprint.Set {
	return footprint.Set{Read: footprint.InodesOf(o.Inodes, func(h InodeHorizon) ids.Ino { return h.Ino })}
}

// Footprint implements Op.
func (o Purge) Footprint() footprint.Set {
	return footprint.Set{Read: footprint.InodesOf(o.Files, func(f PurgedFile) ids.Ino { return f.Ino })}
}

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
