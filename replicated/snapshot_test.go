package replicated_test

import (
	"bytes"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"dfs/replicated"
)

// A shuffled state never encodes the same way twice, like a map. Restore detects a mixture.
type shuffled struct{ size int }

var encodings atomic.Int32

func (s *shuffled) Snapshot(w io.Writer) error {
	_, err := w.Write(bytes.Repeat([]byte{byte(encodings.Add(1))}, s.size))
	time.Sleep(30 * time.Millisecond) // lets the encodings overlap
	return err
}

func (s *shuffled) Restore(r io.Reader) error {
	b, err := io.ReadAll(r)
	if s.size = len(b); len(b) > 0 && bytes.Count(b, b[:1]) != len(b) {
		return errors.New("the snapshot has parts of several encodings")
	}
	return err
}

var (
	shuffles = replicated.NewType[shuffled]("shuffled")
	resize   = replicated.NewUpdate(shuffles, "resize", func(s *shuffled, _ replicated.Stamp, size int) (old int, _ error) {
		old, s.size = s.size, size
		return old, nil
	})
)

// OB8: concurrent snapshots of one version do not mix their sections.
func testConcurrentSnapshots(f *fixture) {
	const size = 1<<20 + 1 // two sections
	for round := range 8 {
		obj := ok(replicated.Open(f.ctx, f.cluster.Node(0), shuffles, f.name, replicated.Options{}))
		if old := ok(resize.Call(f.ctx, obj.Shard(0), size)); round > 0 && old != size {
			f.Errorf("the restored state has %d bytes", old)
		}
		var callers sync.WaitGroup
		for range 2 {
			callers.Go(func() { check(obj.Shard(0).Snapshot(f.ctx)) })
		}
		callers.Wait()
		obj.Close()
	}
}

// OB8: two members that are both due for a snapshot do not keep interrupting each other.
func testRivalSnapshots(f *fixture) {
	options := replicated.Options{SnapshotBytes: 1000, HistoryBytes: 2000}
	var s replicated.Shard[shuffled]
	for node := range 2 {
		obj := ok(replicated.Open(f.ctx, f.cluster.Node(node), shuffles, f.name, options))
		defer obj.Close()
		s = obj.Shard(0)
	}
	first := ok(ok(resize.Send(f.ctx, s, 16<<20)).Delivered(f.ctx))
	for !errors.Is(errOf(sizeOf.AtVersion(f.ctx, s, first.Version-1, none)), replicated.ErrGone) {
		ok(resize.Call(f.ctx, s, 16<<20))
	}
}

var sizeOf = replicated.NewQuery(shuffles, "size", func(s *shuffled, _ struct{}) (int, error) { return s.size, nil })
