package purge

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
)

// An upgrade is a cluster of one node, which begins in the format of release 0.2.0.
type upgrade struct {
	*testing.T
	Service
	replica *group.Replica
}

func newUpgrade(t *testing.T) *upgrade {
	cluster := routertest.New(t, routertest.Config{App: fsmachine.Machine{}, Shards: 2, Groups: 1})
	u := &upgrade{t, Service{Router: cluster.Router(1), Logger: slog.New(slog.DiscardHandler)}, cluster.Replica(group.First)}
	u.Register()
	u.Router.UseFormat(dataformat.Striping)
	u.do(ids.Namespace, namespace.Init{}, nil)
	return u
}

func (u *upgrade) must(err error) {
	u.Helper()
	if err != nil {
		u.Fatal(err)
	}
}

func (u *upgrade) do(sub ids.Subgroup, op interface{ Encode() []byte }, data []byte) shards.Result {
	u.Helper()
	time.Sleep(time.Millisecond)
	call, err := u.Router.Foreground().Submit(u.Context(), sub, op.Encode(), data, router.SubmitOptions{})
	u.must(err)
	result, err := call.Wait(u.Context())
	u.must(err)
	if result.Kind != errs.OK {
		u.Fatalf("%+v: %v", op, result.Kind)
	}
	return result
}

func (u *upgrade) create(dir ids.Ino, name string, typ namespace.Type) ids.Ino {
	u.Helper()
	result := u.do(ids.Namespace, namespace.Create{Parent: dir, Name: name, Mode: typ.Mode()}, nil)
	created, err := namespace.DecodeCreateResult(result.Body)
	u.must(err)
	return created.Ino
}

// incomplete returns the numbers of the purges that the list calls incomplete.
func (u *upgrade) incomplete() map[uint64]bool {
	u.Helper()
	records := retain.PurgeRecords(u.replica.Index.At(ids.Namespace, hlc.Latest))
	incomplete, err := u.findIncomplete(u.Context(), u.replica, records)
	u.must(err)
	return incomplete
}

// PG3: a purge that has stopped short of a file's chunks is incomplete until it is repeated.
func TestIncompletePurge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := newUpgrade(t)
		file := u.create(root, "secret", namespace.Regular)
		home := ids.ShardOf(file, 2)
		const size = 100 // extents, which are too many for a Truncate to delete
		chunk := contents.Chunk{Shard: 3 - home}
		chunk.Opened = u.do(home, contents.OpenChunk{Ino: file, Shard: chunk.Shard, Size: size}, nil).Timestamp
		u.do(chunk.Shard, contents.WriteChunk{Ino: file, Chunk: chunk}, make([]byte, size))
		for off := range int64(size) {
			stored := contents.Attachment{ChunkRange: contents.ChunkRange{Chunk: chunk, Off: off, Len: 1}, Expires: chunk.Expires()}
			u.do(home, contents.Write{Ino: file, Off: 2 * off, Attached: stored}, nil)
		}
		u.do(home, contents.Truncate{Ino: file}, nil)
		aside := namespace.Rename{OldParent: ids.RootIno, OldName: "secret", NewParent: ids.RootIno, NewName: "aside"}
		departed := u.do(ids.Namespace, aside, nil).Timestamp
		for remaining := true; remaining; time.Sleep(time.Second) {
			var err error
			remaining, err = u.collector(u.replica).Collect(t.Context(), home)
			u.must(err)
		}
		request := retain.PurgeRequest{ID: 1, Origin: 1, Path: "secret"}
		u.must(u.commit(t.Context(), request, []retain.PurgedFile{{Ino: file, Before: departed}}))

		u.Router.UseFormat(dataformat.EndTimes)
		if got := u.incomplete(); len(got) != 1 || !got[1] {
			t.Fatalf("the incomplete purges are %v", got)
		}
		// The purge can be repeated after history has forgotten that the file was at its path.
		u.discard(root, file)
		request.ID++
		_, err := u.run(t.Context(), u.replica, RunRequest{PurgeRequest: request})
		u.must(err)
		if got := u.incomplete(); len(got) != 0 {
			t.Errorf("after another purge, the incomplete ones are %v", got)
		}
	})
}

// A purge promises the erasure of expired contents only if no undated snapshot can keep them.
func TestNoFileBesideUndatedSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := newUpgrade(t)
		advice := func() string {
			plan := RunRequest{PurgeRequest: retain.PurgeRequest{Path: "gone"}, PurgeMode: mountcall.PurgeMode{DryRun: true}}
			_, err := u.run(t.Context(), u.replica, plan)
			return hint.Of(err)
		}
		u.do(ids.Namespace, retain.Snapshot{Dir: ids.RootIno, Name: "monday"}, nil)
		if got := advice(); !strings.Contains(got, `"monday"`) {
			t.Errorf("before the upgrade, the advice is %q", got)
		}
		u.Router.UseFormat(dataformat.EndTimes)
		if got := advice(); strings.Contains(got, "snapshot") || got == "" {
			t.Errorf("in a cluster that has never had a chunk, the advice is %q", got)
		}
	})
}
