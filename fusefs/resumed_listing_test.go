package fusefs

import (
	"fmt"
	"maps"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// A rowCountingStore counts the rows that the mount scans in the current namespace.
type rowCountingStore struct {
	*vfstest.Store
	rows atomic.Int64
}

type rowCountingReader struct {
	index.Reader
	rows *atomic.Int64
}

func (s *rowCountingStore) ReadLatest(ctx index.Scope, sub ids.Subgroup) (index.Reader, error) {
	r, err := s.Store.ReadLatest(ctx, sub)
	if err != nil || sub != ids.Namespace {
		return r, err
	}
	return rowCountingReader{r, &s.rows}, nil
}

func (r rowCountingReader) Timestamp() hlc.Timestamp { return index.TimestampOf(r.Reader) }

func (r rowCountingReader) Scan(from, to []byte, fn func(key, value []byte) bool) {
	r.Reader.Scan(from, to, func(key, value []byte) bool {
		r.rows.Add(1)
		return fn(key, value)
	})
}

// A pagedDir is a large directory that is listed as by an NFS server, and that another node changes.
type pagedDir struct {
	*testMount
	t       *testing.T
	counter *rowCountingStore
	names   map[string]bool
}

const pagedEntries = 2000

func forPagedDirs(t *testing.T, test func(t *testing.T, d *pagedDir)) {
	for name, cfg := range map[string]vfstest.Config{"node": {}, "client": {Remote: true}} {
		t.Run(name, func(t *testing.T) {
			d := &pagedDir{t: t, counter: &rowCountingStore{Store: vfstest.New(t, cfg)}, names: map[string]bool{}}
			for i := range pagedEntries {
				d.counter.SubmitFrom(vfstest.Self, ids.Namespace, d.creation(fmt.Sprint("file-", i)))
			}
			d.counter.Drain()
			d.testMount = remount(t, d.counter.Store, func(cfg *Config) { cfg.Store = d.counter })
			test(t, d)
		})
	}
}

func (d *pagedDir) creation(name string) []byte {
	d.names[name] = true
	return namespace.Create{Parent: ids.RootIno, Name: name, Mode: unix.S_IFREG | 0o644}.Encode()
}

func (d *pagedDir) rename(from, to string) {
	op := namespace.Rename{OldParent: ids.RootIno, OldName: from, NewParent: ids.RootIno, NewName: to}
	d.store.MustFrom(vfstest.Other, ids.Namespace, op.Encode())
	delete(d.names, from)
	d.names[to] = true
}

// listFrom returns the names after an offset. It opens the directory for each page, and then calls between.
func (d *pagedDir) listFrom(at int64, between func()) (names []string) {
	for buf := make([]byte, 2048); ; between() {
		fd, err := unix.Open(d.dir, unix.O_RDONLY|unix.O_DIRECTORY, 0)
		must(d.t, err)
		_, err = unix.Seek(fd, at, 0)
		must(d.t, err)
		n, err := unix.Getdents(fd, buf)
		must(d.t, err)
		must(d.t, unix.Close(fd))
		if n == 0 {
			return names
		}
		for b := buf[:n]; len(b) > 0; {
			next, length, name := dirent(b)
			names = append(names, name)
			at = next
			b = b[length:]
		}
	}
}

// A directory that changes between all pages of a listing is not scanned for each page.
func TestResumedListingScansOnce(t *testing.T) {
	forPagedDirs(t, func(t *testing.T, d *pagedDir) {
		old := maps.Clone(d.names)
		pages := 0
		names := d.listFrom(0, func() {
			pages++
			d.store.MustFrom(vfstest.Other, ids.Namespace, d.creation(fmt.Sprint("new-", pages)))
			runtime.GC() // a weak pointer would not keep the scan
		})
		names = slices.DeleteFunc(names, func(name string) bool { return !old[name] })
		if slices.Sort(names); !slices.Equal(names, slices.Sorted(maps.Keys(old))) {
			t.Errorf("U3: %d of %d names are listed", len(names), len(old))
		}
		// The first page has one scan, and all others share one.
		if rows := d.counter.rows.Load(); rows < pagedEntries || rows > 2*(pagedEntries+int64(pages)) {
			t.Errorf("%d pages have scanned %d rows of %d", pages, rows, pagedEntries)
		}
	})
}

// U3: a listing that has begun on another mount shows all changes from before its beginning, although
// this mount has an older scan.
func TestResumedListingIsCurrent(t *testing.T) {
	forPagedDirs(t, func(t *testing.T, d *pagedDir) {
		check := func(when string) {
			t.Helper()
			names := d.listFrom(dotEntries, func() {})
			if slices.Sort(names); !slices.Equal(names, slices.Sorted(maps.Keys(d.names))) {
				t.Errorf("U3: %s, the %d names differ from the directory's %d", when, len(names), len(d.names))
			}
		}
		check("at first")
		d.rename("file-1", "renamed")
		d.rename("file-2", "file-3")
		check("after renames")
		if state.IsRemote(d.store, ids.Namespace) {
			d.store.FailOver(func() { d.rename("file-4", "missed") })
			check("after a failover")
		}
		for i := range minFollowed {
			d.rename(fmt.Sprint("file-", 100+i), fmt.Sprint("many-", i))
		}
		check("after many renames")
	})
}
