package replicated_test

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"io"
	"math/rand/v2"
	"testing"

	"dfs/replicated"
	"dfs/replicated/replicatedtest"
)

// A client's updates are executed once each while the hosts stop and return, and after all nodes have
// stopped, the persistent object has its state and its history, and the volatile one is empty.
func TestRestarts(t *testing.T) {
	t.Parallel()
	ctx, c := testContext(t), replicatedtest.Start(t, 3)
	open := func(node int, client bool) (persistent, volatile replicated.Shard[journal]) {
		options := replicated.Options{Client: client, SnapshotBytes: 4000}
		persistent = ok(replicated.Open(ctx, c.Node(node), journals, "persistent", options)).Shard(0)
		options.Volatile = true
		return persistent, ok(replicated.Open(ctx, c.Node(node), journals, "volatile", options)).Shard(0)
	}
	open(0, false)
	open(1, false)
	persistent, volatile := open(2, true)
	first := stamped(ctx, persistent, "0")
	stamped(ctx, volatile, "0")
	all, stop, stopped := []string{"0"}, make(chan struct{}), make(chan struct{})
	answered := make(chan struct{})
	go func() {
		defer close(stopped)
		for done := false; !done; {
			all = append(all, fmt.Sprint(len(all)))
			for _, s := range []replicated.Shard[journal]{persistent, volatile} {
				if n := ok(write.Call(ctx, s, all[len(all)-1])); n != len(all) {
					t.Errorf("update %d has made %d lines", len(all), n)
				}
			}
			select {
			case <-stop:
				done = true
			case answered <- struct{}{}:
			default:
			}
		}
	}()
	for node := range 2 {
		check(c.Stop(node))
		check(c.Restart(ctx, node))
		open(node, false)
		<-answered // a state transfer carries no replies, so only the other host has those of earlier updates
	}
	close(stop)
	<-stopped
	wantLines(t, "volatile", ok(lines.Call(ctx, volatile, none)), all...)
	check(ok(write.Send(ctx, persistent, "last")).Durable(ctx))

	for node := range 3 {
		check(c.Stop(node))
	}
	for node := range 3 {
		check(c.Restart(ctx, node))
	}
	persistent, volatile = open(2, false)
	wantLines(t, "persistent", ok(lines.Call(ctx, persistent, none)), append(all, "last")...)
	wantLines(t, "history", ok(lines.At(ctx, persistent, first.Time, none)), "0")
	wantLines(t, "volatile", ok(lines.Call(ctx, volatile, none)))
}

// A blob is a large state with its own snapshots.
type blob struct{ data []byte }

func (b *blob) Snapshot(w io.Writer) error {
	_, err := w.Write(b.data)
	return err
}

func (b *blob) Restore(r io.Reader) error {
	var buf bytes.Buffer
	_, err := buf.ReadFrom(r)
	b.data = buf.Bytes()
	return err
}

var (
	blobs = replicated.NewType[blob]("blob")
	fill  = replicated.NewUpdate(blobs, "fill", func(b *blob, _ replicated.Stamp, size int) (struct{}, error) {
		b.data = make([]byte, size)
		_, err := rand.NewChaCha8([32]byte{}).Read(b.data)
		return none, err
	})
	digest = replicated.NewQuery(blobs, "digest", func(b *blob, _ struct{}) (string, error) {
		return fmt.Sprintf("%d %x", len(b.data), sha256.Sum256(b.data)), nil
	})
)

// A state of more than 100 MB reaches a new replica, from the log or from a member.
func TestLargeObject(t *testing.T) {
	t.Parallel()
	size := 110 << 20
	if testing.Short() {
		size = 5 << 20
	}
	ctx, c := testContext(t), replicatedtest.Start(t, 2)
	for _, volatile := range []bool{false, true} {
		name, options := fmt.Sprint("blob-", volatile), replicated.Options{Volatile: volatile}
		first := ok(replicated.Open(ctx, c.Node(0), blobs, name, options))
		at := ok(ok(fill.Send(ctx, first.Shard(0), size)).Delivered(ctx))
		want := ok(digest.Call(ctx, first.Shard(0), none))
		if !volatile {
			check(first.Shard(0).Snapshot(ctx))
			check(first.Shard(0).Trim(ctx, at.Time))
			wantError(t, "history", errOf(digest.AtVersion(ctx, first.Shard(0), at.Version-1, none)), replicated.ErrGone)
		}
		second := ok(replicated.Open(ctx, c.Node(1), blobs, name, options))
		first.Close()
		if got := ok(digest.Call(ctx, second.Shard(0), none)); got != want {
			t.Errorf("%s: the new replica has %s, want %s", name, got, want)
		}
		second.Close()
	}
}
