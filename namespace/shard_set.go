package namespace

import (
	"encoding/binary"

	"dfs/internal/leaf/ids"
)

// MaxShards is the largest number of data shards that a ShardSet can describe.
const MaxShards = 1024

// skipsPerShard bounds the search for an inode number to this multiple of the number of shards.
const skipsPerShard = 32

// ShardSet is a set of data shards that are acceptable for a new regular file. The zero value
// accepts all shards.
//
// The inode number determines a file's shard, so the namespace places a file by skipping numbers.
// For example, a mount puts a copy into the group of its source, where the two files can share
// their data.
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

// append encodes s as the number of shards, followed by one bit for each.
func (s ShardSet) append(b []byte) []byte {
	return append(binary.AppendUvarint(b, uint64(s.count)), s.bits...)
}

func (d *decoder) shardSet() ShardSet {
	count := d.Uvarint()
	d.Require(count <= MaxShards)
	bits := d.Take(int(min(count, MaxShards)+7) / 8)
	return ShardSet{count: int(count), bits: string(bits)}
}
