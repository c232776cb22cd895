package move_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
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
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/locks"
	"dfs/namespace/retain"
	"dfs/shards"
	"dfs/shards/gateway"
	"dfs/shards/group"
	"dfs/shards/move"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
	"dfs/tests/filecluster"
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
	filecluster.Do(t, r, sub, contents.Append{Ino: ids.Ino(sub)}.Encode(), []byte(text))
}

func clone(t *testing.T, r *router.Router, to, from ids.Subgroup, off, length int64) hlc.Timestamp {
	op := contents.Clone{Src: ids.Ino(from), SrcOff: off, Dst: ids.Ino(to), Len: length}
	op.From.Shard = from
	return filecluster.Do(t, r, to, op.Encode()).Timestamp
}

func fileOf(t *testing.T, r *router.Router, sub ids.Subgroup) string {
	return filecluster.ContentsOf(t, r, must(r.ReadLatest(index.NewScope(t.Context()), sub)), ids.Ino(sub))
}

// A move copies shared data once: for parts that overlap, in history, and for a clone between its rounds.
func TestMoveCopiesSharedDataOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, image := filecluster.New(t, nil), randomImage()
		r, m := c.Router(1), move.Spec{ID: 1, From: 1, To: 2, Shards: []ids.Subgroup{1, 2, 3}}
		add(t, r, 3, image)
		past := clone(t, r, 2, 3, 100, imageBytes/2)
		filecluster.Do(t, r, 2, contents.Truncate{Ino: 2}.Encode())
		var copied int64
		err := (move.Mover{Router: r}).Move(t.Context(), c.Replica(1), m, func(n int64) { copied = n }, func(context.Context) error {
			clone(t, r, 1, 3, 5000, imageBytes)
			return nil
		})
		if err = errors.Join(err, (move.Mover{Router: r}).Activate(t.Context(), m)); err != nil || copied > imageBytes+4096 {
			t.Fatalf("copied %d bytes for an image of %d: %v", copied, imageBytes, err)
		}
		for _, sub := range m.Shards {
			must(0, (move.Mover{Router: r}).Discard(t.Context(), c.Replica(1), sub, m.ID))
		}
		r = c.Router(2)
		r.SetRoutes(router.Routes{Owner: []ids.Group{1, 2, 2, 2}, Nodes: map[ids.Group][]ids.NodeID{1: {1}, 2: {2}}})
		filecluster.Do(t, r, 3, contents.Write{Ino: 3, Off: 5000}.Encode(), []byte("changed"))
		if fileOf(t, r, 1) != image[5000:] || fileOf(t, r, 3) != image[:5000]+"changed"+image[5007:] {
			t.Error("the copies are not independent")
		}
		if filecluster.ContentsOf(t, r, must(r.ReadAt(index.NewScope(t.Context()), 2, past)), 2) != image[100:][:imageBytes/2] {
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
			filecluster.Do(t, r, lender, contents.Write{Ino: lender, Off: imageBytes - 100}.Encode(), []byte("changed"))
		}, imageBytes / parts},
		"purged while open": {func(t *testing.T, r *router.Router) {
			filecluster.Do(t, r, ids.Namespace, namespace.Init{}.Encode())
			filecluster.Do(t, r, ids.Namespace, namespace.Tmpfile{Parent: ids.RootIno, Mode: 0o100644}.Encode())
			filecluster.Do(t, r, ids.Namespace, retain.Purge{Files: []retain.PurgedFile{{Ino: lender}}}.Encode())
		}, imageBytes},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, image := filecluster.New(t, nil), randomImage()
				r, m := c.Router(1), move.Spec{ID: 2, From: 1, To: 2, Shards: []ids.Subgroup{1, 3}}
				for part := range slices.Chunk([]byte(image), imageBytes/parts) {
					add(t, r, 1, string(part))
				}
				clone(t, r, lender, 1, 0, imageBytes)
				clone(t, r, 3, 1, 5000, imageBytes)
				c.Move(2, lender)
				tc.change(t, r)
				var copied int64
				must(0, (move.Mover{Router: r}).Move(t.Context(), c.Replica(1), m, func(n int64) { copied = n }, context.Context.Err))
				must(0, (move.Mover{Router: r}).Activate(t.Context(), m))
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
		c, image := filecluster.New(t, nil), randomImage()
		r := c.Router(filecluster.Outsider)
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
		r, m := c.Router(1), move.Spec{ID: 2, From: 1, To: 2, Shards: []ids.Subgroup{2}}
		image := randomImage()
		add(t, r, 1, image)
		clone(t, r, 2, 1, 0, imageBytes)
		c.Move(2, 1)
		must(0, (move.Mover{Router: r}).Move(t.Context(), c.Replica(1), m, func(int64) {}, context.Context.Err))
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
			request := checksum.Sum{CRC: crc}.Append(codec.AppendUvarints(nil, 2, move.FirstLoan, 1))
			got := must(gateway.CheckLoans(ctx, replica, request))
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
		c, image := filecluster.New(t, nil), randomImage()
		r := c.Router(filecluster.Outsider)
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
		c, image := filecluster.New(t, nil), randomImage()
		r, m := c.Router(1), move.Spec{ID: 1, From: 1, To: 2, Shards: []ids.Subgroup{1, 2}}
		add(t, r, 1, image)
		clone(t, r, 2, 1, 0, imageBytes)
		refusal := errors.New("not now")
		err := (move.Mover{Router: r}).Move(t.Context(), c.Replica(1), m, func(int64) {}, func(context.Context) error { return refusal })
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

// RT6: a shard keeps its history and its shared data through moves, also for a reader that was
// opened before, and the source deletes its copy.
func TestMoveKeepsHistory(t *testing.T) {
	c := filecluster.New(t, nil)
	r := c.Router(1)
	past := map[hlc.Timestamp]string{}
	write := func(op []byte, data ...[]byte) {
		at := filecluster.Do(t, r, 1, op, data...).Timestamp
		past[at] = filecluster.ReadAll(t, r, 1)
	}
	big := bytes.Repeat([]byte("0123456789abcdef"), 1<<16)
	write(filecluster.AppendOp, big)
	for i := range 20 {
		write(contents.Write{Ino: filecluster.File, Off: int64(i * 50000)}.Encode(), []byte("overwritten"))
	}
	write(contents.Clone{Src: filecluster.File, Dst: filecluster.File + 1, Len: int64(len(big))}.Encode())
	clone := filecluster.ReadAll(t, r, 1)
	write(contents.Truncate{Ino: filecluster.File, Size: 10}.Encode())
	write(contents.Drop{Inos: []ids.Ino{filecluster.File}}.Encode())
	opened := must(r.ReadLatest(index.NewScope(t.Context()), 1))

	for i, to := range []ids.Group{2, 3, 2} {
		c.Move(to, 1)
		if grown := c.Replica(to).Engine.AppliedBytes(); i < 2 && grown > int64(len(big))+1<<16 {
			t.Errorf("group %d received %d bytes for %d bytes of shared data", to, grown, len(big))
		}
		write(filecluster.AppendOp, []byte("later"))
		for at, want := range past {
			if got := filecluster.ContentsOf(t, r, must(r.ReadAt(index.NewScope(t.Context()), 1, at)), filecluster.File); got != want {
				t.Fatalf("in group %d the file differs at %v: %d bytes, want %d", to, at, len(got), len(want))
			}
		}
		if filecluster.ContentsOf(t, r, opened, filecluster.File+1) != clone {
			t.Errorf("in group %d the clone differs for a reader opened before the move", to)
		}
	}
	for _, g := range []ids.Group{group.First, 3} {
		if keys := c.Replica(g).Index.Keys(1, nil, 1); len(keys) > 0 {
			t.Errorf("group %d still has key %x", g, keys[0])
		}
	}
}

// RT6: the namespace moves with its locks, in more than one page.
func TestMoveNamespace(t *testing.T) {
	c := filecluster.New(t, nil)
	r := c.Router(1)
	filecluster.Do(t, r, 0, namespace.Init{}.Encode())
	var want []string
	for i := range 1500 {
		want = append(want, fmt.Sprintf("%04d", i))
		filecluster.Do(t, r, 0, namespace.Create{Parent: ids.RootIno, Name: want[i], Mode: 0o100644}.Encode())
	}
	lock := locks.Lock{Owner: locks.Owner{Node: 1, Incarnation: 2, ID: 3}, End: 9}
	filecluster.Do(t, r, 0, locks.SetLock{Ino: 2, Lock: lock}.Encode())
	c.Move(2, 0)

	names := must(c.Router(filecluster.Outsider).ReadLatest(index.NewScope(t.Context()), 0))
	var got []string
	namespace.List(names, ids.RootIno, "", func(name string, _ ids.Ino, _ namespace.Type) bool {
		got = append(got, name)
		return true
	})
	if !slices.Equal(got, want) || !slices.Equal(locks.Held(names, 2), []locks.Lock{lock}) {
		t.Errorf("after the move: %d names, want %d; locks %v", len(got), len(want), locks.Held(names, 2))
	}
}

// GR4: a move that was abandoned halfway can be repeated, and the abandoned attempt leaves no trace.
func TestRepeatedMove(t *testing.T) {
	c := filecluster.New(t, nil)
	r := c.Router(1)
	filecluster.Do(t, r, 1, filecluster.AppendOp, []byte("once"))
	m := move.Spec{ID: 1, From: group.First, To: 2, Shards: []ids.Subgroup{1}}
	err := (move.Mover{Router: r}).Move(t.Context(), c.Replica(1), m, func(int64) {}, func(context.Context) error { return errs.Busy })
	if !errors.Is(err, errs.Busy) || c.Replica(2).State(1) != group.Incoming {
		t.Fatalf("abandoned move: %v, state %v", err, c.Replica(2).State(1))
	}
	filecluster.Do(t, r, 1, contents.Drop{Inos: []ids.Ino{filecluster.File}}.Encode())
	c.Move(2, 1)
	if got := filecluster.ReadAll(t, r, 1); got != "" {
		t.Errorf("a deleted file has %q", got)
	}
}

// handOver is a move of shard 1 from group 1 to group 2 that has completed its copy.
func handOver(t *testing.T) (*routertest.Cluster, move.Spec) {
	c := filecluster.New(t, nil)
	filecluster.Do(t, c.Router(1), 1, filecluster.AppendOp, []byte("once"))
	m := move.Spec{ID: 1, From: group.First, To: 2, Shards: []ids.Subgroup{1}}
	if err := transfer(t, c, m); err != nil || c.Replica(1).State(1) != group.Sealed {
		t.Fatalf("Move: %v; the source is in state %v", err, c.Replica(1).State(1))
	}
	return c, m
}

func transfer(t *testing.T, c *routertest.Cluster, m move.Spec) error {
	return (move.Mover{Router: c.Router(1)}).Move(t.Context(), c.Replica(1), m, func(int64) {}, func(context.Context) error { return nil })
}

// If the source is lost, a complete copy is kept, and the namespace never starts empty.
func TestRecreateKeepsACompleteCopy(t *testing.T) {
	c, m := handOver(t)
	r := c.Router(2)
	if err := errors.Join((move.Mover{Router: r}).Recreate(t.Context(), m, nil), (move.Mover{Router: r}).Activate(t.Context(), m)); err != nil {
		t.Fatal(err)
	}
	if a, _ := contents.Stat(c.Replica(2).Index.At(1, hlc.Latest), filecluster.File); a.Size != 4 {
		t.Errorf("the file has %d bytes, want 4", a.Size)
	}
	m.ID, m.Shards = 2, []ids.Subgroup{ids.Namespace}
	if err := (move.Mover{Router: r}).Recreate(t.Context(), m, nil); !errors.Is(err, move.ErrMustRevert) {
		t.Errorf("recreating the namespace: %v", err)
	}
	if err := (move.Mover{Router: r}).Activate(t.Context(), m); !errors.Is(err, move.ErrMustRevert) {
		t.Errorf("activating an incomplete copy: %v", err)
	}
}

// A source that serves again, as after a takeover by a stale replica, outdates the copy. If the move
// is past that point, the source gives the subgroup up once more.
func TestSourceLosesItsSeal(t *testing.T) {
	c, m := handOver(t)
	r := c.Router(1)
	if err := (move.Mover{Router: r}).Unseal(t.Context(), m); err != nil {
		t.Fatal(err)
	}
	filecluster.Do(t, r, 1, filecluster.AppendOp, []byte(" more"))
	if got := filecluster.ReadAll(t, r, 1); got != "once more" {
		t.Errorf("after Unseal the file has %q", got)
	}
	if err := transfer(t, c, m); !errors.Is(err, move.ErrMustRevert) {
		t.Errorf("repeating the move: %v", err)
	}
	if err := (move.Mover{Router: r}).Discard(t.Context(), c.Replica(1), 1, m.ID+1); err != nil || c.Replica(1).State(1) != group.Absent {
		t.Errorf("Discard: %v; the source is in state %v", err, c.Replica(1).State(1))
	}
}

// A shard whose group is lost starts again elsewhere, with its files lost instead of empty.
func TestRecreateDeclaresTheLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, mark := filecluster.New(t, nil), func(context.Context) (uint64, error) { return uint64(filecluster.File), nil }
		r, m := c.Router(2), move.Spec{ID: 1, From: 1, To: 2, Shards: []ids.Subgroup{1}}
		must(0, (move.Mover{Router: r}).Recreate(t.Context(), m, mark))
		must(0, (move.Mover{Router: r}).Activate(t.Context(), m))
		r.SetRoutes(router.Routes{Owner: []ids.Group{1, 2, 1, 1}, Nodes: r.Routes().Nodes})
		state := must(r.ReadLatest(index.NewScope(t.Context()), 1))
		for ino, want := range map[ids.Ino]errs.Kind{filecluster.File: errs.IO, filecluster.File + 1: errs.OK} {
			if _, err := r.Query(t.Context(), state, []byte{byte(ino)}, make([]byte, 1)); errs.KindOf(err) != want {
				t.Errorf("a read of file %d: %v, want %v", ino, err, want)
			}
		}
	})
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
