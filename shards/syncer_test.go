package shards

import (
	"context"
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/versionlog"
)

// G6: Sync covers operations that completed on another node, even if they are not yet applied here.
func TestSyncCoversOthers(t *testing.T) {
	c := newTestCluster(t, 3)
	c.do(0, ids.Namespace, namespace.Init{}.Encode())
	for range 100 {
		done := c.do(0, 1, contents.Write{Ino: 2}.Encode(), []byte("data"))
		if err := c.members[1].node.Sync(t.Context()); err != nil {
			t.Fatal(err)
		}
		status, err := c.members[1].node.Status(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if got := status.Order.Durable; got < done.Version {
			t.Fatalf("G6: durable up to %v after Sync, want at least %v", got, done.Version)
		}
	}
}

// G6: a failed sync stops the replica, which reports nothing as persisted afterwards.
func TestFailedSync(t *testing.T) {
	c := newTestCluster(t, 1)
	c.do(0, ids.Namespace, namespace.Init{}.Encode())
	m := c.members[0]
	if err := m.node.Sync(context.Background()); err != nil {
		t.Fatal(err)
	}
	m.log.mu.Lock()
	m.log.syncErr = errs.New(errs.IO, "the disk is broken")
	m.log.mu.Unlock()
	c.do(0, ids.Namespace, namespace.Create{Parent: ids.RootIno, Name: "f", Mode: 0o100644}.Encode())
	if err := m.node.Sync(context.Background()); err == nil {
		t.Error("G6: Sync succeeded although the disk failed")
	}
	if err := <-m.ended; errs.KindOf(err) != errs.IO {
		t.Errorf("G6: Run ended with %v", err)
	}
	_, err := m.node.Submit(context.Background(), ids.Namespace, namespace.Init{}.Encode(), nil, SubmitOptions{})
	if err == nil {
		t.Error("G6: the failed replica accepted an operation")
	}
	m.ended <- nil
}

// A Sync of other nodes' operations pushes its request at once, even right after another Sync.
func TestSyncRequestIsPushed(t *testing.T) {
	f := &rowFabric{}
	n, now := newManualNode(t, f, 2)
	n.activate(viewOf(n, 2, 2), false)
	v := n.view
	v.open = true
	n.syncer.expectCallUntil = *now + eagerSyncFor
	n.order.last = ids.MakeVersion(2, 5)
	n.stepView(v)
	v.pushRow(f)
	f.pushes = 0
	if _, err := n.SyncAsync(); err != nil {
		t.Fatal(err)
	}
	n.waiting.serve(n.view)
	v.pushRow(f)
	if f.pushes != 1 {
		t.Errorf("the row is pushed %d times, want once", f.pushes)
	}
}

// The delayed sync happens on time even if the wall clock is set back.
func TestPersistsWhenClockIsSetBack(t *testing.T) {
	n, now := newManualNode(t, &silentFabric{}, 1)
	back, synced := time.Duration(0), 0
	n.cfg.Physical = func() hlc.Timestamp { return hlc.Timestamp(time.Hour + *now - back) }
	n.cfg.Sync = func() { synced++ }
	stepUntilServing(t, n, now)
	n.Synced(n.cfg.Log.End(), nil)
	n.Step()
	synced = 0
	if _, _, err := n.trySubmit(ids.Namespace, create("file"), nil, SubmitOptions{}); err != nil {
		t.Fatal(err)
	}
	n.Step()
	if n.order.unsynced.len() == 0 || synced > 0 {
		t.Fatalf("%d unsynced batches, %d syncs; want a delayed sync", n.order.unsynced.len(), synced)
	}
	back = time.Minute
	*now += n.cfg.SyncAfter
	n.Step()
	if synced != 1 {
		t.Errorf("%v after an operation: %d syncs, want 1", n.cfg.SyncAfter, synced)
	}
}

type emptyLog struct{}

func (emptyLog) End() versionlog.LSN           { return 0 }
func (emptyLog) Sync() (versionlog.LSN, error) { return 0, nil }

// A sync that Start requests takes place once Run has begun.
func TestSyncBeforeRun(t *testing.T) {
	s := syncer{cfg: &Config{Monotonic: func() time.Duration { return 0 }}, log: emptyLog{}}
	s.request()
	synced := make(chan struct{})
	stop, err := s.startThread(func(versionlog.LSN, error) { close(synced) })
	if err != nil {
		t.Fatal(err)
	}
	defer stop()
	<-synced
}
