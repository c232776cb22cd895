package namespace

import (
	"encoding/binary"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/ids"
)

// MaxShards is the largest number of data shards that a ShardSet can describe.
const MaxShards = 1024

// skipsPerShard bounds the search for an inode number to this multiple of the number of shards.
const skipsPerShard = 32

// ShardSet is a set of data shards that are acceptable for a new regular file. The zero value
// accepts all shards.
type ShardSet struct {
	count int    // data shards in the cluster
	bits  string // bit i%8 of byte i/8 is set if shard i+1 is acceptable
}

// NewShardSet returns the set of subs among count data shards, which are numbered from 1. It
// ignores other subgroups. It returns the zero value if subs is empty or count exceeds MaxShards.
func NewShardSet(count int, subs []ids.Subgroup) ShardSet {
	if len(subs) == 0 || count < 1 || count > MaxShards {
		return ShardSet{}
	}
	var bits [MaxShards / 8]byte
	for _, sub := range subs {
		if i := int(sub) - 1; i >= 0 && i < count {
			bits[i/8] |= 1 << (i % 8)
		}
	}
	return ShardSet{count: count, bits: string(bits[:(count+7)/8])}
}

// firstFit returns the first inode number from next on whose shard is acceptable. It returns next
// if the bounded search finds none.
func (s ShardSet) firstFit(next ids.Ino) ids.Ino {
	for skip := range ids.Ino(s.count * skipsPerShard) {
		if i := ids.ShardOf(next+skip, s.count) - 1; s.bits[i/8]&(1<<(i%8)) != 0 {
			return next + skip
		}
	}
	return next
}

// skipInodes advances the next inode number to one whose shard is in s.
func (c *change) skipInodes(s ShardSet) {
	count := c.counters()
	count.next = s.firstFit(count.next)
}

// appendOpcode starts an operation: with the opcode plain if s is the zero value, and otherwise
// with the opcode placed and s.
func (s ShardSet) appendOpcode(b []byte, plain, placed code) []byte {
	if s.count == 0 {
		return append(b, byte(plain))
	}
	return codec.AppendBytes(binary.AppendUvarint(append(b, byte(placed)), uint64(s.count)), s.bits)
}

// shardSet decodes a set if the operation has one.
func (d *decoder) shardSet(present bool) ShardSet {
	if !present {
		return ShardSet{}
	}
	count, bits := d.Uvarint(), d.String(MaxShards/8)
	d.Require(count >= 1 && count <= MaxShards && uint64(len(bits)) == (count+7)/8)
	return ShardSet{count: int(count), bits: bits}
}
