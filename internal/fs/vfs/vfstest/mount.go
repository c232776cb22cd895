package vfstest

import (
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/losses"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// Eventually polls ok for up to a minute. It is for background work that signals no completion.
func Eventually(t testing.TB, what string, ok func() bool) {
	t.Helper()
	deadline := time.After(time.Minute)
	tick := time.NewTicker(2 * time.Millisecond)
	defer tick.Stop()
	for !ok() {
		select {
		case <-deadline:
			t.Fatalf("timed out waiting until %s", what)
		case <-tick.C:
		}
	}
}

// A Mount is a filesystem above a Store. Its background work does not run.
type Mount struct {
	*vfs.FS
	T       *testing.T
	Cluster *Store
	Proxy   *struct{ vfs.Store } // lets a test replace the Store
	Kernel  *Kernel
	Waits   atomic.Int32 // requests that have announced a wait
}

// The threads of these users are being killed, or have been asked to stop.
const KilledUser, StoppedUser = 666, 667

// Threads is the state.Threads of a Mount. No thread belongs to a job.
type Threads struct{ Users }

// Killed implements state.Threads.
func (Threads) Killed(thread uint32) bool { return thread == KilledUser }

// Session implements state.Threads.
func (Threads) Session(uint32) (uint32, bool) { return 0, false }

// Lineage implements state.Threads.
func (Threads) Lineage(uint32) []losses.Process { return nil }

// Children implements state.Threads.
func (Threads) Children(uint32) uint64 { return 0 }

// AskedToStop implements state.Threads.
func (Threads) AskedToStop(thread uint32) bool { return thread == StoppedUser }

// NewMount returns a started Mount above a new Store. Each function of change may alter its configuration.
func NewMount(t *testing.T, change ...func(*vfs.Config)) *Mount {
	return NewMountOn(t, NewStore(t), change...)
}

// NewMountOn is NewMount for a given Store.
func NewMountOn(t *testing.T, store *Store, change ...func(*vfs.Config)) *Mount {
	fs := &Mount{T: t, Cluster: store, Kernel: new(Kernel)}
	fs.Proxy = &struct{ vfs.Store }{fs.Cluster}
	cfg := vfs.Config{
		Store: fs.Proxy, Kernel: fs.Kernel, Threads: Threads{}, WillWait: func(uint64) { fs.Waits.Add(1) },
	}
	for _, fn := range change {
		fn(&cfg)
	}
	fs.FS = NewFS(t, cfg)
	fs.Start(t.Context())
	fs.Cluster.Drain()
	return fs
}

// Caller returns the context of a request by root.
func (fs *Mount) Caller() *state.Caller { return fs.CallerAs(0, nil) }

// CallerAs returns the context of a request by a user, whose thread gets a signal when signal is closed.
func (fs *Mount) CallerAs(uid uint32, signal <-chan struct{}) *state.Caller {
	c := fs.Callers.New(fs.T.Context(), signal, state.Origin{Thread: uid, UID: uid, GID: uid})
	fs.T.Cleanup(c.End)
	return c
}

// Signaled returns the context of a request whose thread has got a signal.
func (fs *Mount) Signaled(uid uint32) *state.Caller {
	signal := make(chan struct{})
	close(signal)
	return fs.CallerAs(uid, signal)
}

// CreateFile creates a file in the root, and returns the handle that has created it.
func (fs *Mount) CreateFile(name string, flags uint32) *vfs.Handle {
	fs.T.Helper()
	defer fs.Reaper.Mount.TrackCreate()()
	ctx := fs.Caller()
	made := Wait(fs, fs.Create(ctx, namespace.Create{Parent: ids.RootIno, Name: name, Mode: unix.S_IFREG | 0o644}))
	h := fs.NewHandle(&vfs.File{Ino: made.Ino}, flags)
	fs.OpenCreated(ctx, h, ctx.Author(), &made.Inode)
	if !fs.FillsQueuedFile(h) {
		fs.CacheCreated(ctx, h)
	}
	return h
}

// OpenFile opens a live regular file.
func (fs *Mount) OpenFile(f *vfs.File, flags uint32) *vfs.Handle {
	fs.T.Helper()
	h := fs.NewHandle(f, flags)
	_, err := fs.Open(fs.Caller(), h, false)
	must(fs.T, err)
	return h
}

// CloseFile releases a handle.
func (fs *Mount) CloseFile(h *vfs.Handle) { fs.Release(h, func() {}) }

// WriteText writes text at an offset, or appends it if the handle has O_APPEND.
func (fs *Mount) WriteText(h *vfs.Handle, off int64, text string) error {
	w := vfs.Write{Handle: h, Off: off, Data: []byte(text), Append: h.Flags&unix.O_APPEND != 0}
	return fs.Write(fs.Caller(), w, nil)
}

// Text returns what a file holds, which must be less than 1 MiB.
func (fs *Mount) Text(h *vfs.Handle) string {
	fs.T.Helper()
	buf := make([]byte, 1<<20)
	n, err := fs.Read(fs.Caller(), h, 0, buf, nil)
	must(fs.T, err)
	return string(buf[:n])
}

// Wait returns the outcome of a change that must succeed.
func Wait[T any](fs *Mount, p vfs.Pending[T]) T {
	fs.T.Helper()
	outcome, err := p.Wait(fs.Caller())
	must(fs.T, err)
	return outcome
}

// Then returns a channel that gets the error of a change. reported is what the callback returns.
func Then[T any](p vfs.Pending[T], reported bool) <-chan error {
	result := make(chan error, 1)
	p.Then(func(_ T, err error) bool {
		result <- err
		return reported
	})
	return result
}
