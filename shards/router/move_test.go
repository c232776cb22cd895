package router_test

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/index"
	"dfs/internal/leaf/checksum"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
	"dfs/versionlog"
	"dfs/views"
)

const imageBytes = 256 << 10

func randomImage() string {
	p := make([]byte, imageBytes)
	rand.Read(p)
	return string(p)
}

// In these tests, each shard has one file, with the number of the shard.
func add(t *testing.T, r *router.Router, sub ids.Subgroup, text string) {
	do(t, r, sub, contents.Append{Ino: ids.Ino(sub)}.Encode(), []byte(text))
}

func clone(t *testing.T, r *router.Router, to, from ids.Subgroup, off, length int64) hlc.Timestamp {
	op := contents.Clone{Src: ids.Ino(from), SrcOff: off, Dst: ids.Ino(to), Len: length}
	op.From.Shard = from
	return do(t, r, to, op.Encode()).Timestamp
}

func fileOf(t *testing.T, r *router.Router, sub ids.Subgroup) string {
	return contentsOf(t, r, must(r.ReadLatest(index.NewScope(t.Context()), sub)), ids.Ino(sub))
}

// A move copies shared data once: for parts that overlap, in history, and for a clone between its rounds.
func TestMoveCopiesSharedDataOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, image := newCluster(t, nil), randomImage()
		r, m := c.Router(1), router.Move{ID: 1, From: 1, To: 2, Shards: []ids.Subgroup{1, 2, 3}}
		add(t, r, 3, image)
		past := clone(t, r, 2, 3, 100, imageBytes/2)
		do(t, r, 2, contents.Truncate{Ino: 2}.Encode())
		var copied int64
		err := r.Move(t.Context(), c.Replica(1), m, func(n int64) { copied = n }, func(context.Context) error {
			clone(t, r, 1, 3, 5000, imageBytes)
			return nil
		})
		if err = errors.Join(err, r.Activate(t.Context(), m)); err != nil || copied > imageBytes+4096 {
			t.Fatalf("copied %d bytes for an image of %d: %v", copied, imageBytes, err)
		}
		for _, sub := range m.Shards {
			must(0, r.Discard(t.Context(), c.Replica(1), sub, m.ID))
		}
		r = c.Router(2)
		r.SetRoutes(router.Routes{Owner: []ids.Group{1, 2, 2, 2}, Nodes: map[ids.Group][]ids.NodeID{1: {1}, 2: {2}}})
		do(t, r, 3, contents.Write{Ino: 3, Off: 5000}.Encode(), []byte("changed"))
		if fileOf(t, r, 1) != image[5000:] || fileOf(t, r, 3) != image[:5000]+"changed"+image[5007:] {
			t.Error("the copies are not independent")
		}
		if contentsOf(t, r, must(r.ReadAt(index.NewScope(t.Context()), 2, past)), 2) != image[100:][:imageBytes/2] {
			t.Error("the history of a copy has changed")
		}
	})
}

// A move leaves out the data that an earlier one has brought, unless the destination may have erased it.
func TestMoveBorrows(t *testing.T) {
	const lender, parts = 2, 16
	for name, tc := range map[string]struct {
		change func(*testing.T, *router.Router)
		copied int64
	}{
		"unchanged": {func(*testing.T, *router.Router) {}, 0},
		"partly overwritten": {func(t *testing.T, r *router.Router) {
			do(t, r, lender, contents.Write{Ino: lender, Off: imageBytes - 100}.Encode(), []byte("changed"))
		}, imageBytes / parts},
		"purged while open": {func(t *testing.T, r *router.Router) {
			do(t, r, ids.Namespace, namespace.Init{}.Encode())
			do(t, r, ids.Namespace, namespace.Tmpfile{Parent: ids.RootIno, Mode: 0o100644}.Encode())
			do(t, r, ids.Namespace, retain.Purge{Files: []retain.PurgedFile{{Ino: lender}}}.Encode())
		}, imageBytes},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, image := newCluster(t, nil), randomImage()
				r, m := c.Router(1), router.Move{ID: 2, From: 1, To: 2, Shards: []ids.Subgroup{1, 3}}
				for part := range slices.Chunk([]byte(image), imageBytes/parts) {
					add(t, r, 1, string(part))
				}
				clone(t, r, lender, 1, 0, imageBytes)
				clone(t, r, 3, 1, 5000, imageBytes)
				c.Move(2, lender)
				tc.change(t, r)
				var copied int64
				must(0, r.Move(t.Context(), c.Replica(1), m, func(n int64) { copied = n }, context.Context.Err))
				must(0, r.Activate(t.Context(), m))
				if rows := copied - tc.copied; rows < 0 || rows > 8<<10 {
					t.Errorf("copied %d bytes, want %d and the rows", copied, tc.copied)
				}
				c.PowerCycle(2)
				r.SetRoutes(router.Routes{Owner: []ids.Group{1, 2, 2, 2}, Nodes: map[ids.Group][]ids.NodeID{1: {1}, 2: {2}}})
				if fileOf(t, r, 1) != image || fileOf(t, r, 3) != image[5000:] {
					t.Error("a file has changed")
				}
			})
		})
	}
}

// A move does not give up its own copy for one that is corrupt.
func TestMoveBorrowsNoCorruptData(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, image := newCluster(t, nil), randomImage()
		r := c.Router(outsider)
		add(t, r, 1, image)
		clone(t, r, 2, 1, 0, imageBytes)
		c.Move(2, 1)
		corruptImage(c, 2)
		c.Move(2, 2)
		if fileOf(t, r, 2) != image {
			t.Error("the copy has changed")
		}
		state := must(r.ReadLatest(index.NewScope(t.Context()), 1))
		if _, err := r.Query(t.Context(), state, []byte{1}, make([]byte, imageBytes)); err == nil {
			t.Error("the test has not damaged the original")
		}
	})
}

// corruptImage damages the first image in the log of a group.
func corruptImage(c *routertest.Cluster, g ids.Group) {
	for _, f := range must(c.Dir(g).List()) {
		if c.Dir(g).Size(f.Name) > imageBytes { // a segment
			c.Dir(g).FlipBits(f.Name, imageBytes/2, 1)
		}
	}
}

// A move has its own copy, so it does not wait for an absent replica to repair what it has borrowed.
func TestLoanAwaitsNoRepair(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		logs := map[ids.Group]*versionlog.Log{}
		c := routertest.New(t, routertest.Config{
			App: fsmachine.Machine{}, Shards: 3, Groups: 2,
			OnStart: func(_ *router.Router, r *group.Replica, log *versionlog.Log) { logs[r.ID] = log },
		})
		r, m := c.Router(1), router.Move{ID: 2, From: 1, To: 2, Shards: []ids.Subgroup{2}}
		image := randomImage()
		add(t, r, 1, image)
		clone(t, r, 2, 1, 0, imageBytes)
		c.Move(2, 1)
		must(0, r.Move(t.Context(), c.Replica(1), m, func(int64) {}, context.Context.Err))
		synctest.Wait()

		// This replica has the destination's files, and a peer from which it never hears.
		machine := group.NewMachine(fsmachine.Machine{}, 2)
		engine := must(shards.New(shards.Config{
			Machine: machine, Shards: 3, Imports: true, Log: logs[2], Index: index.New(index.NewMem(), index.Config{}),
			Self: views.Member{Node: 2, Incarnation: 2}, Nodes: []views.Peer{{Node: 2}, {Node: 3}},
			Physical: func() hlc.Timestamp { return 0 },
		}))
		defer engine.Close()
		replica := group.NewReplica(machine, engine, c.Replica(2).Index)
		crc := checksum.Of([]byte(image))
		check := func(crc uint32, want byte) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			request := checksum.Sum{CRC: crc}.Append(codec.AppendUvarints(nil, 2, router.FirstLoan, 1))
			got := must(router.CheckLoans(ctx, replica, request))
			if !slices.Equal(got, []byte{want}) || ctx.Err() != nil {
				t.Errorf("got %v, want %d; context: %v", got, want, ctx.Err())
			}
		}
		check(crc, 1)
		check(crc+1, 0)
		corruptImage(c, 2)
		check(crc, 0)
	})
}

// A copy that moves alone takes its data along, also in a second move and after a power failure.
func TestMoveSeparatesCopies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, image := newCluster(t, nil), randomImage()
		r := c.Router(outsider)
		add(t, r, 1, image)
		clone(t, r, 2, 1, 0, imageBytes)
		clone(t, r, 3, 1, 0, imageBytes)
		c.Move(2, 1, 2)
		c.Move(3, 2)
		c.PowerCycle(2)
		for sub := ids.Subgroup(1); sub <= 3; sub++ {
			if fileOf(t, r, sub) != image {
				t.Errorf("the copy in shard %d has changed", sub)
			}
		}
	})
}

// RT6: an attempt that ends before the seal leaves the source in service, and the next starts afresh.
func TestAbandonedAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, image := newCluster(t, nil), randomImage()
		r, m := c.Router(1), router.Move{ID: 1, From: 1, To: 2, Shards: []ids.Subgroup{1, 2}}
		add(t, r, 1, image)
		clone(t, r, 2, 1, 0, imageBytes)
		refusal := errors.New("not now")
		err := r.Move(t.Context(), c.Replica(1), m, func(int64) {}, func(context.Context) error { return refusal })
		if !errors.Is(err, refusal) || c.Replica(1).State(1) != group.Owned || c.Replica(2).State(1) != group.Incoming {
			t.Fatalf("%v; the source is in state %d", err, c.Replica(1).State(1))
		}
		add(t, r, 2, "more")
		c.Move(2, 1, 2)
		if fileOf(t, r, 1) != image || strings.TrimPrefix(fileOf(t, r, 2), image) != "more" {
			t.Error("the second attempt has changed a file")
		}
		if _, exists := contents.Stat(c.Replica(1).Index.At(1, hlc.Latest), 1); exists || c.Replica(2).Importing(1) {
			t.Error("the move has left rows behind")
		}
	})
}
