package sim

import (
	"testing"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/nvm/nvmtest"
	"dfs/shards"
	"dfs/versionlog"
	"dfs/versionlog/record"
	"dfs/views"
)

// W2: an operation that is delivered twice is applied once. Random runs never hit this case,
// because members agree on the end of each view. It would arise if a node resent an operation that
// its peers had delivered in its absence.
func TestRepeatedOperationIsAppliedOnce(t *testing.T) {
	const ino = 7
	sub := ids.ShardOf(ino, dataShards)
	op, data := contents.Append{Ino: ino}.Encode(), []byte("once")
	log, err := versionlog.Open(versionlog.Config{Dir: nvmtest.NewCrashableDir()})
	if err != nil {
		t.Fatal(err)
	}
	version := uint64(0)
	deliver := func(incarnation uint32, counter uint64) {
		h := record.Header{Origin: 1, Incarnation: incarnation, Counter: counter, Subgroup: sub, Kind: record.Op}
		r := record.Build(make([]byte, record.Size(len(op), len(data))), h, op, data)
		version++
		r.Deliver(ids.MakeVersion(1, version), epoch+hlc.Timestamp(version))
		if _, err := log.Append([]record.Record{r}); err != nil {
			t.Fatal(err)
		}
	}
	deliver(1, 1)
	deliver(1, 1)
	deliver(1, 2)
	deliver(2, 1) // a new incarnation restarts the counter and supersedes the old one
	deliver(1, 3)
	deliver(2, 1)
	kv := index.NewMem()
	for range 2 { // recover with an empty index, then with the resulting one
		x := index.New(kv, index.Config{})
		_, err = shards.New(shards.Config{
			Machine: fsmachine.Machine{},

			Self: views.Member{Node: 1, Incarnation: 3}, Nodes: []views.Peer{{Node: 1}}, Shards: dataShards,
			Log: log, Index: x, Physical: func() hlc.Timestamp { return epoch },
		})
		if err != nil {
			t.Fatal(err)
		}
		if a, _ := contents.Stat(x.At(sub, hlc.Latest), ino); a.Size != int64(3*len(data)) {
			t.Fatalf("W2: the file has %d bytes, want 3 times %d", a.Size, len(data))
		}
		deliver(2, 1)
	}
}
