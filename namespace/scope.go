package namespace

import (
	"cmp"
	"encoding/binary"
	"maps"
	"slices"
	"sort"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// SetScope stores a part of a snapshot's scope; see PlanScope. Result: none. Errors: NotFound unless
// a snapshot with that timestamp is waiting for its scope; Stale if an earlier operation was lost.
type SetScope struct {
	At     hlc.Timestamp
	Path   []ScopeStep  // only in the first operation
	Blocks []ScopeBlock // at most maxScopeBlocks
	// Total is 0 except in the last operation, where it is the number of steps and blocks in all of them.
	// The scope is then complete, and the snapshot stops retaining anything else.
	Total uint64
}

// DropScope deletes up to MaxBatch records of the scope of a Removed hold, and the hold with the last.
// Result: none. Errors: NotFound; Busy while a mount has pinned the timestamp.
type DropScope struct{ At hlc.Timestamp }

// A ScopeStep is a directory entry on the path from the root to a snapshot's directory.
type ScopeStep struct {
	Dir, Child ids.Ino
	Name       string
}

// A ScopeBlock has those inodes of a snapshot's tree whose numbers, divided by blockInodes, are Number.
type ScopeBlock struct {
	Number uint64
	// Members has the remainders: as a bitmap if its length is bitmapBytes, and otherwise as ascending
	// big-endian numbers of two bytes. So an inode takes one bit in a dense tree, and two bytes at most.
	Members []byte
}

const (
	blockInodes    = 4096
	bitmapBytes    = blockInodes / 8
	maxScopeBlocks = 64
)

// Encode implements Op.
func (o SetScope) Encode() []byte {
	b := codec.AppendUvarints([]byte{byte(codeSetScope)}, uint64(o.At), uint64(len(o.Path)))
	for _, step := range o.Path {
		b = codec.AppendBytes(codec.AppendUvarints(b, uint64(step.Dir), uint64(step.Child)), step.Name)
	}
	b = binary.AppendUvarint(b, uint64(len(o.Blocks)))
	for _, block := range o.Blocks {
		b = codec.AppendBytes(binary.AppendUvarint(b, block.Number), block.Members)
	}
	return binary.AppendUvarint(b, o.Total)
}

// Encode implements Op.
func (o DropScope) Encode() []byte {
	return binary.AppendUvarint([]byte{byte(codeDropScope)}, uint64(o.At))
}

func (d *decoder) setScope() SetScope {
	return SetScope{
		At:     d.timestamp(),
		Path:   codec.List(d.Count(MaxSnapshotPath), d.scopeStep),
		Blocks: codec.List(d.Count(maxScopeBlocks), d.scopeBlock),
		Total:  d.Uvarint(),
	}
}

func (d *decoder) scopeStep() ScopeStep {
	return ScopeStep{Dir: d.ino(), Child: d.ino(), Name: d.String(MaxName)}
}

func (d *decoder) scopeBlock() ScopeBlock {
	b := ScopeBlock{Number: d.Uvarint(), Members: d.Bytes(bitmapBytes)}
	d.Require(len(b.Members) > 0)
	return b
}

func (o SetScope) apply(c *change) (errs.Kind, []byte) {
	if h, ok := HoldAt(c.r, o.At); !ok || !h.NeedsScope(c.r) {
		return errs.NotFound, nil
	}
	var stored uint64
	add := func(row scopeRow, value []byte) {
		if row.get(c.r) == nil { // an earlier leader may have stored it
			c.put(row.key(), value)
			stored++
		}
	}
	for _, step := range o.Path {
		value := append(binary.AppendUvarint(nil, uint64(step.Child)), step.Name...)
		add(scopeRow{o.At, partPath, uint64(step.Dir)}, value)
		c.put(scopeRow{o.At, partAbove, uint64(step.Dir)}.key(), []byte{1})
	}
	for _, block := range o.Blocks {
		add(scopeRow{o.At, partTree, block.Number}, slices.Clone(block.Members))
	}
	if o.Total == 0 {
		return errs.OK, nil
	}
	scanScope(c.r, o.At, func(row scopeRow, _ []byte) bool {
		if row.part != partAbove {
			stored++
		}
		return true
	})
	if stored != o.Total {
		return errs.Stale, nil
	}
	c.put(scopeRow{at: o.At, part: partComplete}.key(), []byte{1})
	c.touchHolds()
	return errs.OK, nil
}

func (o DropScope) apply(c *change) (errs.Kind, []byte) {
	if h, _ := HoldAt(c.r, o.At); !h.Removed {
		return errs.NotFound, nil
	}
	if PinnedTimes(c.r)[o.At] {
		return errs.Busy, nil
	}
	scanScope(c.r, o.At, func(row scopeRow, _ []byte) bool {
		c.delete(row.key())
		return len(c.writes) < MaxBatch
	})
	if len(c.writes) < MaxBatch {
		c.delete(timeKey(tableHold, o.At))
	}
	return errs.OK, nil
}

// NeedsScope reports whether a snapshot still retains more than its tree.
func (h Hold) NeedsScope(r index.Reader) bool {
	return h.Dir != ids.RootIno && !h.Removed && scopeRow{at: h.At, part: partComplete}.get(r) == nil
}

// PlanScope returns the operations that narrow a snapshot to its tree, to be applied in order. then is the
// namespace at h.At. Every replica computes the same blocks, so a new leader can simply start again.
//
// PlanScope lists each directory of the tree, and stops with any error of check. It fails with
// errs.Stale if the tree is incomplete, as when the snapshot was removed meanwhile.
func PlanScope(then index.Reader, h Hold, check func() error) ([]SetScope, error) {
	path, err := Path(then, ids.RootIno, h.Dir)
	if err != nil {
		return nil, err
	}
	tree := inodeSet{}
	tree.add(h.Dir)
	for dirs := []ids.Ino{h.Dir}; len(dirs) > 0; dirs = dirs[1:] {
		var entries uint64
		List(then, dirs[0], "", func(_ string, ino ids.Ino, t Type) bool {
			entries++
			if tree.add(ino) && t == Directory {
				dirs = append(dirs, ino)
			}
			return true
		})
		if err := cmp.Or(check(), then.Err()); err != nil {
			return nil, err
		}
		if dir, err := Stat(then, dirs[0]); err != nil || dir.Entries != entries {
			return nil, errs.New(errs.Stale, "directory %d is incomplete at %v", dirs[0], h.At)
		}
	}
	var ops []SetScope
	all := tree.blocks()
	for blocks := range slices.Chunk(all, maxScopeBlocks) {
		ops = append(ops, SetScope{At: h.At, Blocks: blocks})
	}
	for i, step := range path[1:] {
		ops[0].Path = append(ops[0].Path, ScopeStep{Dir: path[i].Ino, Child: step.Ino, Name: step.Name})
	}
	ops[len(ops)-1].Total = uint64(len(ops[0].Path) + len(all))
	return ops, nil
}

// An inodeSet has a bitmap for each ScopeBlock.Number.
type inodeSet map[uint64][]byte

func (s inodeSet) add(ino ids.Ino) (isNew bool) {
	number, bit := uint64(ino/blockInodes), ino%blockInodes
	if s[number] == nil {
		s[number] = make([]byte, bitmapBytes)
	}
	isNew = !isMember(s[number], ino)
	s[number][bit/8] |= 1 << (bit % 8)
	return isNew
}

func (s inodeSet) blocks() (all []ScopeBlock) {
	for _, number := range slices.Sorted(maps.Keys(s)) {
		var members []byte
		bitmap := s[number]
		for i := range ids.Ino(blockInodes) {
			if isMember(bitmap, i) {
				members = binary.BigEndian.AppendUint16(members, uint16(i))
			}
		}
		if len(members) >= bitmapBytes {
			members = bitmap
		}
		all = append(all, ScopeBlock{number, members})
	}
	return all
}

// isMember reports whether an inode is among the ScopeBlock.Members of its block.
func isMember(members []byte, ino ids.Ino) bool {
	bit := uint16(ino % blockInodes)
	if len(members) == bitmapBytes {
		return members[bit/8]&(1<<(bit%8)) != 0
	}
	_, found := sort.Find(len(members)/2, func(i int) int {
		return cmp.Compare(bit, binary.BigEndian.Uint16(members[2*i:]))
	})
	return found
}

// Visibility returns Intact for an inode of the snapshot's tree, Traversable for a directory above it,
// and Invisible for the rest. Until the scope is complete, every inode is Intact.
func (h Hold) Visibility(r index.Reader, ino ids.Ino) Visibility {
	switch {
	case h.Dir == ids.RootIno || scopeRow{at: h.At, part: partComplete}.get(r) == nil:
		return Intact
	case isMember(scopeRow{h.At, partTree, uint64(ino / blockInodes)}.get(r), ino):
		return Intact
	case scopeRow{h.At, partAbove, uint64(ino)}.get(r) != nil:
		return Traversable
	}
	return Invisible
}

// leadsToTree reports whether a snapshot retains a row of a directory above its tree: the attributes, and
// the one entry on the path. The other entries would count against the budget of another producer. step is
// the directory's record in the scope.
func leadsToTree(step, key []byte) bool {
	switch {
	case IsDirentKey(key):
		_, length := binary.Uvarint(step)
		return string(step[length:]) == keyName(key)
	case IsLinkKey(key):
		child, _ := binary.Uvarint(step)
		return keyIno(key) == ids.Ino(child)
	}
	return true
}

// A scopeRow identifies a record of a scope.
type scopeRow struct {
	at     hlc.Timestamp
	part   byte
	number uint64
}

// The parts of a scope. partComplete is written last but sorts first: other groups copy HorizonRows page
// by page from ever newer states, and a copy that has this record must have all blocks.
const (
	partComplete = iota
	partTree     // a ScopeBlock, under its Number
	partAbove    // marks the Dir of a ScopeStep, for mounts that may not read its Name
	partPath     // a ScopeStep, under its Dir
)

// IsScopeStepKey reports whether a key is that of a ScopeStep. No other record of a scope contains a name.
func IsScopeStepKey(key []byte) bool {
	return len(key) > scopePrefix && key[0] == tableScope && key[scopePrefix] == partPath
}

// scopePrefix is the length of a scope's key before the part: table and timestamp.
const scopePrefix = 9

func (s scopeRow) key() []byte {
	return binary.BigEndian.AppendUint64(append(timeKey(tableScope, s.at), s.part), s.number)
}

// get returns the value of the record, or nil if there is none.
func (s scopeRow) get(r index.Reader) []byte {
	if value, ok := r.Get(s.key()); ok {
		return value
	}
	return nil
}

// scanScope calls fn for the records of the scope with a timestamp, until fn returns false.
func scanScope(r index.Reader, at hlc.Timestamp, fn func(row scopeRow, value []byte) bool) {
	r.Scan(timeKey(tableScope, at), timeKey(tableScope, at+1), func(key, value []byte) bool {
		rest := key[scopePrefix:]
		return fn(scopeRow{at, rest[0], binary.BigEndian.Uint64(rest[1:])}, value)
	})
}
