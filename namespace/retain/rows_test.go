package retain

import (
	"math/rand/v2"
	"reflect"
	"testing"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
)

// Both encodings of a block have exactly the inodes that were added.
func TestScopeBlocks(t *testing.T) {
	for _, count := range []int{1, bitmapBytes/2 - 1, bitmapBytes / 2, blockInodes} {
		const first = 7 * blockInodes
		set, order := InodeSet{}, rand.New(rand.NewPCG(1, 1)).Perm(blockInodes)
		for _, n := range order[:count] {
			set.Add(ids.Ino(first + n))
		}
		block := set.blocks()[0]
		for i, n := range order {
			if isMember(block.Members, ids.Ino(first+n)) != (i < count) || block.Number != 7 {
				t.Fatalf("block %d of %d inodes is wrong about %d", block.Number, count, n)
			}
		}
	}
}

func FuzzRetentionRecord(f *testing.F) {
	f.Add(encodeRetention(retention.Default(), retention.Retained{From: 9, Points: []hlc.Timestamp{3, 7}}))
	f.Fuzz(func(t *testing.T, b []byte) {
		if p, k, err := decodeRetention(b); err == nil {
			p2, k2, err := decodeRetention(encodeRetention(p, k))
			if err != nil || !reflect.DeepEqual(p, p2) || !reflect.DeepEqual(k, k2) {
				t.Fatalf("%+v %+v became %+v %+v, %v", p, k, p2, k2, err)
			}
		}
	})
}
