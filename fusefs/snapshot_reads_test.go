package fusefs

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/internal/fs/history"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/ids"
	"dfs/namespace/retain"
)

// An archive of a snapshot takes few requests for each file.
func TestRequestsForTarOfSnapshot(t *testing.T) {
	m := mount(t)
	const files = 100
	m.sh(t, "mkdir d; for i in $(seq 100); do echo $i >d/$i; done; mkdir @snapshots/s")
	count := func() (n uint64) {
		for _, r := range m.conn.Requests() {
			n += r.Count
		}
		return n
	}
	before := count()
	m.sh(t, "tar -cf /dev/zero -C @snapshots/s d")
	// GETATTR of the directory and LOOKUP, for both stat and open; OPEN, READ, GETATTR for the atime, RELEASE.
	if got := (count() - before) / files; got > 8 {
		t.Errorf("tar took %d requests for each file, want 8", got)
	}
}

type countingKernel struct {
	history.Kernel
	reads *atomic.Int64
}

func (k countingKernel) Credentials(thread uint32) state.Credentials {
	k.reads.Add(1)
	return k.Kernel.Credentials(thread)
}

// Within a snapshot, even below a private directory, requests neither leave the goroutine that has read them
// nor need the caller's credentials. Each of those costs about as much as the rest of a request.
func TestLookupsInSnapshotAreCheap(t *testing.T) {
	store := vfstest.NewStore(t)
	store.Run(t, "mkdir home; chmod home 700; mkdir home/src; mkdir home/src/d; write home/src/d/f 1")
	store.MustFrom(vfstest.Other, ids.Namespace, retain.Snapshot{Name: "s"}.Encode())
	f := newUnmounted(t.Context(), Config{Store: store}.withDefaults())
	defer f.cache.Close()
	var reads, detached atomic.Int64
	f.fs.Callers.WillWait = func(uint64) { detached.Add(1) }
	f.history = history.New(history.Config{
		Store: store, Reads: f.reads.Reader, Root: ids.RootIno, Zone: time.UTC, Logger: f.log,
		Kernel: countingKernel{historyKernel{f}, &reads},
	})
	lookup := func(dir uint64, name string) uint64 {
		var out fuse.EntryOut
		if status := f.Lookup(nil, &fuse.InHeader{NodeId: dir}, name, &out); !status.Ok() {
			t.Fatalf("lookup %s: %v", name, status)
		}
		return out.NodeId
	}
	for _, path := range []string{"@snapshots/s/home/src/d", "home/src/@t=s/d"} {
		dir := uint64(rootID)
		for name := range strings.SplitSeq(path, "/") {
			dir = lookup(dir, name)
		}
		reads.Store(0)
		detached.Store(0)
		lookup(dir, "f")
		if reads.Load() != 0 || detached.Load() != 0 {
			t.Errorf("%s: %d reads of credentials, %d detached requests", path, reads.Load(), detached.Load())
		}
	}
}
