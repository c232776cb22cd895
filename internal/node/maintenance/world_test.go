package maintenance

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/clock"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// The groups of a world. Each is on the node, and owns the data shard, with its number.
const (
	near ids.Group = 1 // also owns the namespace
	far  ids.Group = 2
)

var bothGroups = []ids.Group{near, far}

// A world is two nodes that run all of their tasks, in virtual time.
type world struct {
	*testing.T
	*routertest.Cluster
	nodes   map[ids.Group]*node
	created int
}

// A node is the surroundings of one replica's tasks.
type node struct {
	*Tasks
	log         *versionlog.Log
	follower    atomic.Bool
	lowOnSpace  atomic.Bool
	compactions atomic.Int32 // of the index
}

func (*node) Size() int64                     { return 0 }
func (*node) Flush() error                    { return nil }
func (n *node) Compact(context.Context) error { n.compactions.Add(1); return nil }

func (n *node) disk() shards.Disk {
	if n.lowOnSpace.Load() {
		return shards.Disk{Total: 1 << 40, Available: 1 << 30}
	}
	return shards.Disk{Total: 1 << 40, Available: 1 << 40}
}

func simulate(t *testing.T, test func(*world)) {
	synctest.Test(t, func(t *testing.T) {
		w, booted := &world{T: t, nodes: map[ids.Group]*node{}}, time.Now()
		var runs []func(context.Context)
		start := func(r *router.Router, replica *group.Replica, log *versionlog.Log) {
			sources := clock.Config{System: time.Now, SinceBoot: func() time.Duration { return time.Since(booted) }}
			n := &node{log: log, Tasks: New(Config{
				Router: r, Shards: 2, MountPoint: "/mnt", Clock: clock.New(sources, clock.State{}),
				Capacity: func() shards.Capacity { return shards.Capacity{Total: 1 << 40, Free: 1 << 40} },
				Stored:   func() ([]ids.Group, bool) { return nil, true },
			})}
			w.nodes[replica.ID], runs = n, append(runs, n.Attach(Replica{
				Replica: replica, Log: log, KV: n, Disk: n.disk, Dir: t.TempDir(),
				Logger: slog.New(slog.DiscardHandler), IsLeader: func() bool { return !n.follower.Load() },
			}))
		}
		w.Cluster = routertest.New(t, routertest.Config{App: fsmachine.Machine{}, Shards: 2, Groups: 2, OnStart: start})
		w.do(namespace.Init{})
		w.Move(far, 2)
		var running sync.WaitGroup
		t.Cleanup(running.Wait)
		for _, run := range runs {
			running.Go(func() { run(t.Context()) })
		}
		test(w)
	})
}

func (w *world) must(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

// pass lets virtual time pass.
func (w *world) pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// cutOff keeps the two nodes from reaching each other until heal is called.
func (w *world) cutOff() (heal func()) {
	a, b := ids.NodeID(near), ids.NodeID(far)
	w.Hold(a, b)
	w.Hold(b, a)
	synctest.Wait()
	w.Router(a).OnDown(b)
	w.Router(b).OnDown(a)
	return func() { w.Reconnect(a, b) }
}

// submit applies an operation through the router of the node that owns its subgroup.
func (w *world) submit(sub ids.Subgroup, op, data []byte) shards.Result {
	w.Helper()
	g, _ := w.Router(1).Locate(sub)
	call, err := w.Router(ids.NodeID(g)).Foreground().Submit(w.Context(), sub, op, data, router.SubmitOptions{})
	w.must(err)
	result, err := call.Wait(w.Context())
	if w.must(err); result.Kind != errs.OK {
		w.Fatalf("an operation has failed: %v", result.Kind)
	}
	return result
}

func (w *world) do(op namespace.Op) shards.Result {
	w.Helper()
	return w.submit(ids.Namespace, op.Encode(), nil)
}

func (w *world) names() index.Reader { return w.Replica(near).Index.At(ids.Namespace, hlc.Latest) }

func (w *world) keepAll(d time.Duration) {
	w.Helper()
	w.must(w.setPolicy(w.nodes[far].Tasks, d))
}

func (w *world) create(dir ids.Ino, t namespace.Type) ids.Ino {
	w.created++
	op := namespace.Create{Parent: dir, Name: fmt.Sprint("n", w.created), Mode: t.Mode() | 0o755}
	created, err := namespace.DecodeCreateResult(w.do(op).Body)
	w.must(err)
	return created.Ino
}

// A file is a regular file, and the group that stores it.
type file struct {
	*world
	ino   ids.Ino
	group ids.Group
}

// file creates a file whose data is in a group.
func (w *world) file(dir ids.Ino, g ids.Group) file {
	for {
		if ino := w.create(dir, namespace.Regular); ids.ShardOf(ino, 2) == ids.Subgroup(g) {
			return file{w, ino, g}
		}
	}
}

func (f file) shard() ids.Subgroup { return ids.ShardOf(f.ino, 2) }

func (f file) at(t hlc.Timestamp) index.Reader { return f.Replica(f.group).Index.At(f.shard(), t) }

func (f file) writeAt(off int, data []byte) hlc.Timestamp {
	f.Helper()
	return f.submit(f.shard(), contents.Write{Ino: f.ino, Off: int64(off)}.Encode(), data).Timestamp
}

// versionSize is the size of what write writes.
const versionSize = 256 << 10

func (f file) version(name string) []byte {
	return bytes.Repeat(fmt.Appendf(nil, "%-32s", fmt.Sprint(f.ino, " ", name)), versionSize/32)
}

// write replaces the contents with a named version.
func (f file) write(name string) hlc.Timestamp {
	f.Helper()
	return f.writeAt(0, f.version(name))
}

func (f file) read(t hlc.Timestamp) []byte {
	f.Helper()
	data := make([]byte, versionSize)
	n, err := contents.Read(f.at(t), f.ino, 0, data, func(ranges []contents.DataRange) error {
		return f.Replica(f.group).Engine.Data().ReadRanges(f.Context(), ranges)
	})
	f.must(err)
	return data[:n]
}

// expectStored checks which versions are still in the log of the file's group.
func (f file) expectStored(want bool, names ...string) {
	f.Helper()
	log := f.nodes[f.group].log
	for _, name := range names {
		found, mark := false, f.version(name)[:32]
		f.must(log.Scan(log.Start(), func(_ versionlog.LSN, r record.Record) error {
			found = found || bytes.Contains(r, mark)
			return nil
		}))
		if found != want {
			f.Errorf("group %d stores the version %q: %v, want %v", f.group, name, found, want)
		}
	}
}

// expectVersion checks that the file can be read as it was at t.
func (f file) expectVersion(t hlc.Timestamp, name string) {
	f.Helper()
	if data := f.read(t); !bytes.Equal(data, f.version(name)) {
		f.Errorf("group %d has %.32q instead of the version %q", f.group, data, name)
	}
}

// snapshot takes a snapshot after all earlier writes, in whichever group.
func (w *world) snapshot(name string) hlc.Timestamp { return w.snapshotOf(ids.RootIno, name) }

func (w *world) snapshotOf(dir ids.Ino, name string) hlc.Timestamp {
	w.pass(time.Millisecond)
	defer w.pass(time.Millisecond)
	return w.do(retain.Snapshot{Dir: dir, Name: name}).Timestamp
}
