package groups

import (
	"encoding/binary"
	"hash/crc32"
	"math/rand/v2"
	"slices"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/locks"
)

// The workload uses few names and inodes, so that operations conflict and rows get a history.
const (
	dataShards = 3
	inodes     = 8
	fileBytes  = 12 << 10 // how much of a file a probe reads
)

func anyInode(rng *rand.Rand) ids.Ino { return ids.RootIno + ids.Ino(rng.IntN(inodes)) }

func anyName(rng *rand.Rand) string { return pick(rng, "a", "b", "c", "d", "e") }

// lastFileOfWorkers returns the highest result of fileIn.
func lastFileOfWorkers() (ino ids.Ino) {
	var found [dataShards + 1]int
	for slices.Min(found[1:]) < 2 {
		ino++
		found[ids.ShardOf(ino, dataShards)]++
	}
	return ino
}

// fileIn returns one of the first two inodes of a data shard.
func fileIn(rng *rand.Rand, sub ids.Subgroup) ids.Ino {
	skip := rng.IntN(2)
	for ino := ids.RootIno; ; ino++ {
		if ids.ShardOf(ino, dataShards) != sub {
			continue
		}
		skip--
		if skip < 0 {
			return ino
		}
	}
}

// randomOperation returns an operation on a subgroup, and its data. past is 0 or the timestamp
// of an operation that has completed, and checked its contents.Source.Checked.
func randomOperation(rng *rand.Rand, sub ids.Subgroup, past, checked hlc.Timestamp) (op, data []byte) {
	if sub == ids.Namespace {
		return namespaceOperation(rng).Encode(), nil
	}
	ino, off, length := fileIn(rng, sub), 1000*rng.Int64N(6), 1+rng.Int64N(3000)
	switch rng.IntN(10) {
	case 0:
		return contents.Truncate{Ino: ino, Size: pick(rng, 0, off)}.Encode(), nil
	case 1:
		return contents.PunchHole{Ino: ino, Off: off, Len: length}.Encode(), nil
	case 2:
		clone := contents.Clone{Src: ino, SrcOff: off / 4, Dst: ino, DstOff: fileBytes / 2, Len: length}
		if length%4 > 0 { // from any shard, which may be in another group
			clone.Src = ids.RootIno + ids.Ino(length/4%(2*dataShards))
			clone.From = contents.Source{Shard: ids.ShardOf(clone.Src, dataShards), Checked: checked}
			if length%4 == 1 {
				clone.From.At = past
			}
		}
		return clone.Encode(), nil
	case 3, 4:
		return contents.Append{Ino: ino}.Encode(), randomData(rng)
	}
	return contents.Write{Ino: ino, Off: off}.Encode(), randomData(rng)
}

// largeCopy returns a copy of most of a file in another shard.
func largeCopy(rng *rand.Rand, sub ids.Subgroup) contents.Clone {
	from := 1 + (sub+ids.Subgroup(rng.IntN(dataShards-1)))%dataShards
	return contents.Clone{
		Src: fileIn(rng, from), SrcOff: 1000*rng.Int64N(2) + rng.Int64N(8), Dst: fileIn(rng, sub), Len: fileBytes / 2,
		From: contents.Source{Shard: from},
	}
}

func randomData(rng *rand.Rand) []byte {
	b := make([]byte, 8*(1+rng.IntN(pick(rng, 10, 10, 10, 100, 100, 700))))
	for i, x := 0, rng.Uint64(); i < len(b); i += 8 {
		binary.LittleEndian.PutUint64(b[i:], x+uint64(i))
	}
	return b
}

func namespaceOperation(rng *rand.Rand) namespace.Op {
	parent, name := pick(rng, ids.RootIno, ids.RootIno, ids.RootIno, anyInode(rng)), anyName(rng)
	owner := locks.Owner{Node: 1, Incarnation: 1, ID: rng.Uint64N(2)}
	switch rng.IntN(12) {
	case 0, 1, 2:
		return namespace.Create{Parent: parent, Name: name, Mode: 0o100644, Exclusive: true}
	case 3:
		return namespace.Create{Parent: parent, Name: name, Mode: 0o40755, Exclusive: true}
	case 4, 5:
		return namespace.Rename{OldParent: ids.RootIno, OldName: name, NewParent: parent, NewName: anyName(rng)}
	case 6, 7:
		return namespace.Unlink{Parent: parent, Name: name}
	case 8:
		return locks.SetLock{Ino: anyInode(rng), Lock: locks.Lock{Owner: owner, Exclusive: true, End: 9}}
	case 9:
		return locks.Unlock{Ino: anyInode(rng), Owner: owner, End: 9}
	}
	return namespace.SetAttr{Ino: anyInode(rng), Valid: namespace.AttrUID, UID: rng.Uint32N(1000)}
}

// A probe is one way to look at a state: the row key, the contents of file, or else a directory.
type probe struct {
	key  []byte
	file ids.Ino
}

func randomProbe(rng *rand.Rand, sub ids.Subgroup) probe {
	switch n := rng.IntN(4); {
	case sub != ids.Namespace && n == 0:
		return probe{file: fileIn(rng, sub)}
	case sub != ids.Namespace:
		return probe{key: contents.AttrKey(fileIn(rng, sub))}
	case n == 0:
		return probe{}
	case n == 1:
		return probe{key: namespace.InodeKey(pick(rng, ids.RootIno, anyInode(rng)))}
	}
	return probe{key: namespace.DirentKey(ids.RootIno, anyName(rng))}
}

// apply returns a checksum of what the probe finds. query reads a file, as fsstore.Query does.
func (p probe) apply(r index.Reader, buf []byte, query func(request, p []byte) (int, error)) (sum uint32) {
	add := func(b []byte) { sum = crc32.Update(sum+1, crc32.IEEETable, b) }
	switch {
	case p.key != nil:
		if value, ok := r.Get(p.key); ok {
			add(value)
		}
	case p.file != 0:
		if n, err := query(codec.AppendUvarints(nil, uint64(p.file), 0), buf); err == nil {
			add(buf[:n])
		}
	default:
		r.Scan(namespace.DirentKey(ids.RootIno, "a"), namespace.DirentKey(ids.RootIno, "z"), func(k, v []byte) bool {
			own, _ := r.Get(k) // a callback may read, too
			add(k)
			add(v)
			add(own)
			return true
		})
	}
	return sum
}
