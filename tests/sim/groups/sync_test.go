package groups

import (
	"context"
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/shards/router"
)

// GS6: a node that its group has excluded does not report the group's later operations as durable.
// Its router goes on using the local replica for a moment, and that replica has synced all that it
// knows of.
func TestSyncOnExcludedNode(t *testing.T) {
	const (
		excluded, writer ids.NodeID   = 3, 1
		sub              ids.Subgroup = 1
	)
	ctx := context.Background()
	b := newTestbed(3, 3)
	b.engine.SyncAfter = time.Minute
	sync := func(id ids.NodeID) (succeeded *bool) {
		succeeded = new(bool)
		p := b.node(id).process
		p.spawn(func() { *succeeded = p.router.Sync(ctx, sub) == nil })
		return succeeded
	}
	write := func() (at hlc.Timestamp) {
		p := b.node(writer).process
		p.spawn(func() {
			call, err := p.router.Foreground().Submit(ctx, sub, contents.Write{Ino: 1 << 16}.Encode(), []byte("x"), router.SubmitOptions{})
			if err == nil {
				result, _ := call.Wait(ctx)
				at = result.Timestamp
			}
		})
		b.runUntil("a write", func() bool { return at != 0 })
		return at
	}
	failed := b.try(func() {
		b.start()
		b.plan()
		write()
		first := sync(excluded)
		b.runUntil("the first sync", func() bool { return *first })

		for _, other := range []ids.NodeID{1, 2} {
			b.net.Partition(excluded, other, 0)
		}
		write()
		b.runFor(50*time.Millisecond, nil) // a new view begins with syncs
		written := write()
		if b.synced[group.First] >= written {
			fail("the write is durable too early for this test")
		}
		second := sync(excluded)
		b.runFor(100*time.Millisecond, nil)
		if *second && b.synced[group.First] < written {
			fail("GS6: the sync has succeeded, but no replica has synced the write")
		}

		for _, other := range []ids.NodeID{1, 2} {
			b.net.Heal(excluded, other)
		}
		b.runUntil("the second sync", func() bool { return *second })
	})
	if failed != "" {
		t.Fatalf("after %v: %s\n%s", b.now(), failed, b.trace.last())
	}
}
