package fusefs

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// U9: a new mount finishes reaping orphans, at whichever stage a crash left them.
func TestReaperResumes(t *testing.T) {
	store := vfstest.NewStore(t)
	var all []ids.Ino
	for i := range 20 {
		all = append(all, store.Orphan(t, fmt.Sprint(i)))
	}
	// An earlier process has kept some of the orphans, and has deleted others without dropping their contents.
	announced := store.Must(ids.Namespace, namespace.Announce{}.Encode()).Timestamp
	store.Must(ids.Namespace, namespace.Waive{Node: vfstest.Self, Before: announced, Keep: all[:5]}.Encode())
	store.Must(ids.Namespace, namespace.Reap{Members: store.Members(), Inos: all[:15]}.Encode())
	all = append(all, store.Orphan(t, "not announced"))
	m := remount(t, store)
	m.awaitOrphans(t, 0)
	for _, ino := range all {
		if store.HasContents(ino) {
			t.Errorf("U9: inode %d still has contents", ino)
		}
	}
}

// slowWaiverStore blocks Waive operations until free is closed.
type slowWaiverStore struct {
	*vfstest.Store
	free chan struct{}
}

func (s *slowWaiverStore) Submit(
	ctx context.Context, sub ids.Subgroup, op []byte, opts state.SubmitOptions,
) (state.Call, error) {
	if o, err := namespace.Decode(op); sub == ids.Namespace && err == nil {
		switch o.(type) {
		case namespace.Waive:
			<-s.free
		}
	}
	return s.Store.Submit(ctx, sub, op, opts)
}

// U9: reaping the orphans of an earlier mount spares a file that is opened and unlinked meanwhile.
func TestReaperSparesNewOrphans(t *testing.T) {
	store := &slowWaiverStore{vfstest.NewStore(t), make(chan struct{})}
	store.Orphan(t, "old")
	m := remount(t, store.Store, func(cfg *Config) { cfg.Store = store })
	f := m.openFile(t, "f", os.O_RDWR)
	_, err := f.WriteString("new")
	must(t, err)
	must(t, os.Remove(f.Name()))
	close(store.free)
	m.awaitOrphans(t, 1)
	if got, err := io.ReadAll(io.NewSectionReader(f, 0, 100)); err != nil || string(got) != "new" {
		t.Errorf("U9: an open file holds %q, %v", got, err)
	}
}

// U9: a remotely unlinked file is not waived while it is open here, and can be reopened until
// then.
func TestReaperWaitsForHandles(t *testing.T) {
	m := mount(t)
	path := filepath.Join(m.dir, "f")
	write(t, path, "open")
	f, err := os.Open(path)
	must(t, err)
	ino := ids.Ino(cachedIno(t, f))
	m.store.MustFrom(vfstest.Other, ids.Namespace, namespace.Unlink{Parent: ids.RootIno, Name: "f"}.Encode())
	must(t, m.f.fs.Reaper.Reap(t.Context()))
	buf := make([]byte, 4)
	if _, err := f.ReadAt(buf, 0); err != nil || string(buf) != "open" {
		t.Errorf("U9: an open file holds %q, %v", buf, err)
	}
	again, err := os.Open(fmt.Sprintf("/proc/self/fd/%d", f.Fd()))
	must(t, err) // it is not waived yet
	must(t, again.Close())
	must(t, f.Close())
	m.awaitOrphans(t, 0)
	if m.store.HasContents(ino) {
		t.Error("U9: contents were not dropped")
	}
}

// U9: an orphan is not waived between its creation and its first open.
func TestReaperRacesWithCreate(t *testing.T) {
	m := mount(t)
	var stop atomic.Bool
	var all sync.WaitGroup
	all.Go(func() {
		for !stop.Load() {
			m.store.DoFrom(vfstest.Other, ids.Namespace, namespace.Unlink{Parent: ids.RootIno, Name: "f"}.Encode())
			if err := m.f.fs.Reaper.Reap(t.Context()); err != nil {
				t.Error(err)
			}
		}
	})
	defer all.Wait()
	defer stop.Store(true)
	for i := range 1000 {
		fd, err := unix.Open(m.dir, unix.O_TMPFILE|unix.O_RDWR, 0o600)
		must(t, err)
		if i%2 == 1 {
			unix.Close(fd)
			fd, err = unix.Open(filepath.Join(m.dir, "f"), unix.O_CREAT|unix.O_RDWR, 0o600)
			must(t, err)
		}
		if _, err := unix.Pwrite(fd, []byte("x"), 0); err != nil {
			t.Errorf("U9: file %d: %v", i, err)
		}
		var st unix.Stat_t
		if err := unix.Fstat(fd, &st); err != nil || st.Size != 1 {
			t.Errorf("U9: file %d: %d bytes, %v", i, st.Size, err)
		}
		unix.Close(fd)
	}
}
