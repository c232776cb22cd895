package contents

import (
	"dfs/internal/leaf/footprint"
	"dfs/internal/leaf/ids"
)

// Footprint implements Op.
func (o Write) Footprint() footprint.Set { return footprint.Set{Written: o.Ino} }

// Footprint implements Op.
func (o WriteMany) Footprint() footprint.Set { return footprint.Set{Written: o.Ino} }

// Footprint implements Op.
func (o Append) Footprint() footprint.Set { return footprint.Set{Written: o.Ino} }

// Footprint implements Op.
func (o Truncate) Footprint() footprint.Set { return footprint.Set{Written: o.Ino} }

// Footprint implements Op.
func (o PunchHole) Footprint() footprint.Set { return footprint.Set{Written: o.Ino} }

// Footprint implements Op.
func (o ZeroRange) Footprint() footprint.Set { return footprint.Set{Written: o.Ino} }

// Footprint implements Op.
func (o Allocate) Footprint() footprint.Set { return footprint.Set{Written: o.Ino} }

// Footprint implements Op.
func (o Clone) Footprint() footprint.Set {
	return footprint.Set{Written: o.Dst, Read: []ids.Ino{o.Src}}
}

// Footprint implements Op.
func (o SetTimes) Footprint() footprint.Set { return footprint.Set{Attrs: []ids.Ino{o.Ino}} }

// Footprint implements Op.
func (o MarkLost) Footprint() footprint.Set { return footprint.Set{Attrs: o.Inos} }

// Footprint implements Op.
func (o Touch) Footprint() footprint.Set {
	return footprint.Set{Accessed: footprint.InodesOf(o.Files, func(a Access) ids.Ino { return a.Ino })}
}

// Footprint implements Op.
func (o Drop) Footprint() footprint.Set { return footprint.Set{Hidden: o.Inos} }

// Footprint implements Op.
func (o Charge) Footprint() footprint.Set { return footprint.Set{Hidden: o.Inos} }

// Footprint implements Op.
func (o Defragment) Footprint() footprint.Set { return footprint.Set{Hidden: []ids.Ino{o.Ino}} }

// Footprint implements Op.
func (Closed) Footprint() footprint.Set { return footprint.Set{} }

// Footprint implements Op. The extents that it deletes no longer belong to a file.
func (Prune) Footprint() footprint.Set { return footprint.Set{} }
