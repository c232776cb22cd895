package namespace

import (
	"fmt"
	"testing"

	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// T6: a new regular file gets an unused inode number in an acceptable shard.
func TestNewFilesGoToAcceptableShards(t *testing.T) {
	tx, at := index.New(index.NewMem(), index.Config{}).Begin(), hlc.Timestamp(0)
	create := func(op Op) ids.Ino {
		at++
		kind, body := Apply(dataformat.Current, tx.Writer(ids.Namespace, at), at, op.Encode())
		if kind != errs.OK {
			t.Fatalf("%+v: %v", op, kind)
		}
		res, _ := DecodeCreateResult(body)
		return res.Ino
	}
	create(Init{})
	last := ids.RootIno
	for _, count := range []int{1, 3, 128, MaxShards} {
		for sub := ids.Subgroup(1); int(sub) <= count; sub += 7 {
			set := NewShardSet(count, []ids.Subgroup{sub})
			name := fmt.Sprint(count, "-", sub)
			for _, op := range []Op{
				Create{Parent: ids.RootIno, Name: name, Mode: Regular.Mode(), Shards: set},
				Tmpfile{Parent: ids.RootIno, Shards: set},
			} {
				ino := create(op)
				if ino <= last || ids.ShardOf(ino, count) != sub {
					t.Fatalf("%T for shard %d of %d: inode %d after %d", op, sub, count, ino, last)
				}
				last = ino
			}
		}
	}
	if ino := create(Tmpfile{Parent: ids.RootIno, Shards: NewShardSet(8, []ids.Subgroup{9})}); ino != last+1 {
		t.Errorf("without an acceptable shard: inode %d after %d", ino, last)
	}
}
