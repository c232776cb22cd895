package retain

import (
	"cmp"
	"encoding/binary"
	"maps"
	"slices"
	"sort"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/opcode"
	"dfs/namespace/internal/table"
)

// SetScope stores a part of a snapshot's scope; see namespace.PlanScope. Result: none. Errors: NotFound unless
// a snapshot with that timestamp is waiting for its scope; Stale if an earlier operation was lost.
type SetScope struct {
	At     hlc.Timestamp `cbor:"1,keyasint,omitempty"`
	Path   []ScopeStep   `cbor:"2,keyasint,omitempty"` // only in the first operation
	Blocks []ScopeBlock  `cbor:"3,keyasint,omitempty"` // at most maxScopeBlocks
	// Total is 0 except in the last operation, where it is the number of steps and blocks in the
	// whole scope. If that many are stored, the scope is complete, and the snapshot stops retaining
	// anything else. Without the count, a lost operation would leave out a part of the tree, and
	// garbage collection would delete that part of the snapshot.
	Total uint64 `cbor:"4,keyasint,omitempty"`
}

// DropScope deletes up to dropBatch records of the scope of a Removed hold. Once no record is left,
// DropScope deletes the hold too. Result: none. Errors: NotFound; Busy while a mount has pinned the
// timestamp, for the reason given at Hold.Removed.
type DropScope struct {
	At hlc.Timestamp `cbor:"1,keyasint,omitempty"`
}

// A ScopeStep is a directory entry on the path from the root to a snapshot's directory.
type ScopeStep struct {
	Dir   ids.Ino `cbor:"1,keyasint,omitempty"`
	Child ids.Ino `cbor:"2,keyasint,omitempty"`
	Name  string  `cbor:"3,keyasint,omitempty"`
}

// A ScopeBlock has those inodes of a snapshot's tree whose numbers, divided by blockInodes, are Number.
type ScopeBlock struct {
	Number uint64 `cbor:"1,keyasint,omitempty"`
	// Members has the remainders: as a bitmap if its length is bitmapBytes, and otherwise as ascending
	// big-endian numbers of two bytes. So an inode takes one bit in a dense tree, and two bytes at most.
	Members []byte `cbor:"2,keyasint,omitempty"`
}

const (
	blockInodes    = 4096
	bitmapBytes    = blockInodes / 8
	maxScopeBlocks = 64
	dropBatch      = 4096
)

// Encode implements Op.
func (o SetScope) Encode() []byte { return opcode.Encode(opcode.SetScope, o) }

func (o SetScope) inRange() bool {
	for _, step := range o.Path {
		if len(step.Name) > table.MaxName {
			return false
		}
	}
	for _, block := range o.Blocks {
		if len(block.Members) == 0 || len(block.Members) > bitmapBytes {
			return false
		}
	}
	return o.At >= 0 && len(o.Path) <= MaxSnapshotPath && len(o.Blocks) <= maxScopeBlocks
}

// Encode implements Op.
func (o DropScope) Encode() []byte { return opcode.Encode(opcode.DropScope, o) }

func (o DropScope) inRange() bool { return o.At >= 0 }

func (o SetScope) apply(tx Tx) (errs.Kind, []byte) {
	if h, ok := HoldAt(tx.Before(), o.At); !ok || !h.NeedsScope(tx.Before()) {
		return errs.NotFound, nil
	}
	var stored uint64
	add := func(row scopeRow, value []byte) {
		// An earlier leader may have stored the row. The scan below counts such a row, which must
		// not count twice.
		if row.get(tx.Before()) == nil {
			tx.Put(row.key(), value)
			stored++
		}
	}
	for _, step := range o.Path {
		value := append(binary.AppendUvarint(nil, uint64(step.Child)), step.Name...)
		add(scopeRow{o.At, partPath, uint64(step.Dir)}, value)
		tx.Put(scopeRow{o.At, partAbove, uint64(step.Dir)}.key(), []byte{1})
	}
	for _, block := range o.Blocks {
		add(scopeRow{o.At, partTree, block.Number}, slices.Clone(block.Members))
	}
	if o.Total == 0 {
		return errs.OK, nil
	}
	scanScope(tx.Before(), o.At, func(row scopeRow, _ []byte) bool {
		if row.part != partAbove {
			stored++
		}
		return true
	})
	if stored != o.Total {
		return errs.Stale, nil
	}
	tx.Put(scopeRow{at: o.At, part: partComplete}.key(), []byte{1})
	touchHolds(tx)
	return errs.OK, nil
}

func (o DropScope) apply(tx Tx) (errs.Kind, []byte) {
	if h, _ := HoldAt(tx.Before(), o.At); !h.Removed {
		return errs.NotFound, nil
	}
	if PinnedTimes(tx.Before())[o.At] {
		return errs.Busy, nil
	}
	deleted := 0
	scanScope(tx.Before(), o.At, func(row scopeRow, _ []byte) bool {
		tx.Delete(row.key())
		deleted++
		return deleted < dropBatch
	})
	if deleted < dropBatch {
		tx.Delete(timeKey(table.Hold, o.At))
	}
	return errs.OK, nil
}

// NeedsScope reports whether a snapshot still retains more than its tree.
func (h Hold) NeedsScope(r index.Reader) bool {
	return h.Dir != ids.RootIno && !h.Removed && scopeRow{at: h.At, part: partComplete}.get(r) == nil
}

// An InodeSet collects the inodes of a scope. It has a bitmap for each ScopeBlock.Number.
type InodeSet map[uint64][]byte

// Ops returns the operations, to be applied in order, that make s the scope of the snapshot at a
// timestamp. path leads from the root to the snapshot's directory, which must be in s.
func (s InodeSet) Ops(at hlc.Timestamp, path []ScopeStep) []SetScope {
	var ops []SetScope
	all := s.blocks()
	for blocks := range slices.Chunk(all, maxScopeBlocks) {
		ops = append(ops, SetScope{At: at, Blocks: blocks})
	}
	ops[0].Path = path
	ops[len(ops)-1].Total = uint64(len(path) + len(all))
	return ops
}

// Add adds an inode, and reports whether s did not have it.
func (s InodeSet) Add(ino ids.Ino) (isNew bool) {
	number := uint64(ino / blockInodes)
	bit := ino % blockInodes
	if s[number] == nil {
		s[number] = make([]byte, bitmapBytes)
	}
	isNew = !isMember(s[number], ino)
	s[number][bit/8] |= 1 << (bit % 8)
	return isNew
}

func (s InodeSet) blocks() (all []ScopeBlock) {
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

// InSnapshot reports whether a snapshot keeps all of an inode's Metadata. It is for callers that list
// the timestamps at which to look for the inode.
func (r Rules) InSnapshot(h Hold, ino ids.Ino) bool {
	return !h.Removed && h.visibility(r.names, ino) == intact
}

// visibility returns intact for an inode of the snapshot's tree, traversable for a directory above it,
// and invisible for the rest. Until the scope is complete, every inode is intact.
func (h Hold) visibility(r index.Reader, ino ids.Ino) visibility {
	switch {
	case h.Dir == ids.RootIno || scopeRow{at: h.At, part: partComplete}.get(r) == nil:
		return intact
	case isMember(scopeRow{h.At, partTree, uint64(ino / blockInodes)}.get(r), ino):
		return intact
	case scopeRow{h.At, partAbove, uint64(ino)}.get(r) != nil:
		return traversable
	}
	return invisible
}

// leadsToTree reports whether a snapshot retains a row of a directory above its tree. step is the
// directory's record in the scope.
//
// A snapshot of /home/alice retains the attributes of /home, and the entry "alice" with its link.
// If the snapshot kept the other entries of /home too, Alice could use up the history budget of
// another producer.
func leadsToTree(step, key []byte) bool {
	switch {
	case key[0] == table.Dirent:
		_, length := binary.Uvarint(step)
		return string(step[length:]) == table.KeyName(key)
	case table.IsLinkKey(key):
		child, _ := binary.Uvarint(step)
		return table.KeyIno(key) == ids.Ino(child)
	}
	return true
}

// A scopeRow identifies a record of a scope.
type scopeRow struct {
	at     hlc.Timestamp
	part   byte
	number uint64
}

// The parts of a scope. partComplete is written last but must sort first. Other groups copy
// HorizonRows page by page, each page from a newer state. If the mark sorted last, a copy could
// pass the blocks before they were written, and then find the mark. That group would take the scope
// for complete, and delete contents that the snapshot needs.
const (
	partComplete = iota
	partTree     // a ScopeBlock, under its Number
	// partAbove marks the Dir of a ScopeStep. Hold.visibility reads this mark and not the step, because
	// a confined client must not see the names above its root.
	partAbove
	partPath // a ScopeStep, under its Dir
)

// IsScopeStepKey reports whether a key is that of a ScopeStep. No other record of a scope contains
// a name, so a gateway need hide only these records from a confined client.
func IsScopeStepKey(key []byte) bool {
	return len(key) > scopePrefix && key[0] == table.Scope && key[scopePrefix] == partPath
}

// scopePrefix is the length of a scope's key before the part: table and timestamp.
const scopePrefix = 9

func (s scopeRow) key() []byte {
	return binary.BigEndian.AppendUint64(append(timeKey(table.Scope, s.at), s.part), s.number)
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
	r.Scan(timeKey(table.Scope, at), timeKey(table.Scope, at+1), func(key, value []byte) bool {
		rest := key[scopePrefix:]
		return fn(scopeRow{at, rest[0], binary.BigEndian.Uint64(rest[1:])}, value)
	})
}
