package changefeed

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/placement"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
	"dfs/versionlog"
)

// world has three groups, one data shard, and a feed on a node that stores nothing.
type world struct {
	*testing.T
	*routertest.Cluster
	feed   *Feed
	layout atomic.Pointer[placement.Layout]
	stale  atomic.Pointer[placement.Layout] // if set, the feed gets it once
}

const writer ids.NodeID = 9

func newWorld(t *testing.T) *world {
	w := &world{T: t}
	w.layout.Store(&placement.Layout{})
	layout := func() placement.Layout {
		if l := w.stale.Swap(nil); l != nil {
			return *l
		}
		return *w.layout.Load()
	}
	w.Cluster = routertest.New(t, routertest.Config{
		App: fsmachine.Machine{}, Shards: 1, Groups: 3, Skew: map[ids.Group]time.Duration{2: 50 * time.Millisecond},
		OnStart: func(r *router.Router, replica *group.Replica, log *versionlog.Log) {
			New(r, layout).Attach(replica, log)
		},
	})
	w.feed = New(w.Router(writer), layout)
	w.do(ids.Namespace, namespace.Init{}.Encode())
	return w
}

func (w *world) do(sub ids.Subgroup, op []byte) shards.Result {
	w.Helper()
	call, err := w.Router(writer).Foreground().Submit(w.Context(), sub, op, nil, router.SubmitOptions{})
	if err != nil {
		w.Fatal(err)
	}
	result, err := call.Wait(w.Context())
	if err != nil {
		w.Fatal(err)
	}
	return result
}

// touch creates and truncates a file, and returns the changes as watch prints them.
func (w *world) touch(name string) []string {
	create := namespace.Create{Parent: ids.RootIno, Name: name, Mode: namespace.Regular.Mode()}
	created, _ := namespace.DecodeCreateResult(w.do(ids.Namespace, create.Encode()).Body)
	w.do(1, contents.Truncate{Ino: created.Ino, Size: 1}.Encode())
	return []string{"create " + name, "truncate " + name}
}

func (w *world) move(to ids.Group, sub ids.Subgroup) {
	w.Move(to, sub)
	w.layout.Store(&placement.Layout{
		Owner: w.Router(writer).Routes().Owner, Groups: []placement.Group{{ID: 1}, {ID: 2}, {ID: 3}},
		LastGroup: 3, LastMove: w.layout.Load().LastMove + 1,
	})
}

func (w *world) resolve(req mountcall.WatchRequest) hlc.Timestamp {
	w.Helper()
	p, err := w.feed.Watch(w.Context(), req, 0)
	if err != nil {
		w.Fatal(err)
	}
	return p.Through
}

// CF2.
func TestChangesAcrossMoves(t *testing.T) {
	w := newWorld(t)
	version := w.do(ids.Namespace, retain.SetBudget{}.Encode()).Version
	begin, want := w.resolve(mountcall.WatchRequest{}), w.touch("in the root")
	for i, m := range []struct {
		to  ids.Group
		sub ids.Subgroup
	}{{2, 1}, {3, ids.Namespace}, {3, 1}, {2, ids.Namespace}} {
		w.move(m.to, m.sub)
		want = append(want, w.touch(fmt.Sprint(i))...)
	}
	// Neither a repetition nor an operation that reaches a former owner is a change.
	op := contents.Truncate{Ino: 2, Size: 5}.Encode()
	repeated := group.Envelope{Origin: writer, Incarnation: 2, Mount: 2, Counter: 1, Op: op}
	for g := range ids.Group(3) {
		_, err := w.Replica(g+1).Engine.Submit(t.Context(), 1, repeated.Encode(), nil, shards.SubmitOptions{})
		if err != nil {
			t.Fatal(err)
		}
	}
	if got, _ := w.watch(ids.RootIno, 0, begin); !slices.Equal(got, want) {
		t.Errorf("changes %q, want %q", got, want)
	}
	if at := w.resolve(mountcall.WatchRequest{Version: version}); at != begin {
		t.Errorf("version %v of the first group is %v, want %v", version, at, begin)
	}

	checkOld := func(layout *placement.Layout) {
		now := w.resolve(mountcall.WatchRequest{})
		w.stale.Store(layout)
		if page, err := w.feed.scanAll(t.Context(), begin, now); err != nil || len(page.Ops) != len(want) {
			t.Errorf("with an old layout: %d operations, want %d; error %v", len(page.Ops), len(want), err)
		}
	}
	checkOld(&placement.Layout{})
	w.move(2, 1) // group 3 has no subgroup any more, but still has some of their operations
	checkOld(&placement.Layout{Owner: w.layout.Load().Owner, Groups: []placement.Group{{ID: 1}, {ID: 2}}, LastMove: 1})
	deleted := *w.layout.Load()
	deleted.Forgotten = begin + 1
	w.layout.Store(&deleted)
	_, err := w.feed.Watch(t.Context(), mountcall.WatchRequest{Dir: ids.RootIno, After: begin}, 0)
	if errs.KindOf(err) != errs.Stale {
		t.Errorf("after a group was deleted: %v", err)
	}
}

// CF2: a page ends where the shortest scan does, and between two timestamps.
func TestMerge(t *testing.T) {
	ops := func(size int, times ...hlc.Timestamp) (all []operation) {
		for _, at := range times {
			all = append(all, operation{At: at, Op: make([]byte, size)})
		}
		return all
	}
	for _, c := range []struct {
		scans   []scan
		count   int
		through hlc.Timestamp
	}{
		{[]scan{{Ops: ops(1, 1, 4, 9), Through: 20}, {Ops: ops(1, 2, 4), Through: 7}, {Through: 20}}, 4, 7},
		{[]scan{{Ops: ops(pageWeight, 3), Through: 20}, {Ops: ops(1, 2, 3, 4), Through: 20}}, 3, 3},
	} {
		if page := merge(c.scans); len(page.Ops) != c.count || page.Through != c.through {
			t.Errorf("%d operations through %d, want %d through %d", len(page.Ops), page.Through, c.count, c.through)
		}
	}
}

// CF2: the gaps of a subgroup are unknown if no scan has found it.
func TestMergeAbsent(t *testing.T) {
	page := merge([]scan{{Absent: []ids.Subgroup{0, 1}}, {Absent: []ids.Subgroup{1, 2}}})
	if !slices.Equal(page.Absent, []ids.Subgroup{1}) {
		t.Errorf("absent: %v", page.Absent)
	}
}

// CF2: a group whose clock is behind cannot add an operation to a page that was returned.
func TestPageIsFinal(t *testing.T) {
	w := newWorld(t)
	w.move(2, ids.Namespace)
	w.move(3, 1)
	ahead := w.resolve(mountcall.WatchRequest{}) + hlc.Timestamp(200*time.Millisecond)
	if _, err := w.feed.scanAll(t.Context(), ahead-1, ahead); err != nil {
		t.Fatal(err)
	}
	call, err := w.Replica(3).Engine.Submit(context.Background(), 1, group.Fence{}.Encode(), nil,
		shards.SubmitOptions{})
	if err != nil {
		t.Fatal(err)
	}
	if result, _ := call.Wait(t.Context()); result.Timestamp <= ahead {
		t.Errorf("an operation has timestamp %v after a page through %v", result.Timestamp, ahead)
	}
}
