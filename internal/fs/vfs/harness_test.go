package vfs_test

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/losses"
	"dfs/internal/fs/outbox"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// eventually polls ok for up to a minute. It is for background work that signals no completion.
func eventually(t testing.TB, what string, ok func() bool) {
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

// testFS is a filesystem above a vfstest.Store. Its background work does not run.
type testFS struct {
	*vfs.FS
	t      *testing.T
	store  *vfstest.Store
	proxy  *struct{ vfs.Store } // lets a test replace the Store
	kernel *vfstest.Kernel
	waits  atomic.Int32 // requests that have announced a wait
}

// The threads of these users are being killed, or have been asked to stop.
const killedUser, stoppedUser = 666, 667

type testThreads struct{ vfstest.Users }

func (testThreads) Killed(thread uint32) bool       { return thread == killedUser }
func (testThreads) Session(uint32) (uint32, bool)   { return 0, false }
func (testThreads) Lineage(uint32) []losses.Process { return nil }
func (testThreads) Children(uint32) uint64          { return 0 }
func (testThreads) AskedToStop(thread uint32) bool  { return thread == stoppedUser }

func newFS(t *testing.T, change ...func(*vfs.Config)) *testFS {
	return newFSOn(t, vfstest.NewStore(t), change...)
}

func newFSOn(t *testing.T, store *vfstest.Store, change ...func(*vfs.Config)) *testFS {
	fs := &testFS{t: t, store: store, kernel: new(vfstest.Kernel)}
	fs.proxy = &struct{ vfs.Store }{fs.store}
	cfg := vfs.Config{
		Store: fs.proxy, Kernel: fs.kernel, Threads: testThreads{}, WillWait: func(uint64) { fs.waits.Add(1) },
	}
	for _, fn := range change {
		fn(&cfg)
	}
	fs.FS = vfstest.NewFS(t, cfg)
	fs.Start(t.Context())
	fs.store.Drain()
	return fs
}

// caller returns the context of a request by root.
func (fs *testFS) caller() *state.Caller { return fs.callerAs(0, nil) }

func (fs *testFS) callerAs(uid uint32, signal <-chan struct{}) *state.Caller {
	c := fs.Callers.New(fs.t.Context(), signal, state.Origin{Thread: uid, UID: uid, GID: uid})
	fs.t.Cleanup(c.End)
	return c
}

// signaled returns the context of a request whose thread has got a signal.
func (fs *testFS) signaled(uid uint32) *state.Caller {
	signal := make(chan struct{})
	close(signal)
	return fs.callerAs(uid, signal)
}

// create creates a file in the root, and returns the handle that has created it.
func (fs *testFS) create(name string, flags uint32) *vfs.Handle {
	fs.t.Helper()
	defer fs.Reaper.Mount.TrackCreate()()
	ctx := fs.caller()
	made := wait(fs, fs.Create(ctx, namespace.Create{Parent: ids.RootIno, Name: name, Mode: unix.S_IFREG | 0o644}))
	h := fs.NewHandle(&vfs.File{Ino: made.Ino}, flags)
	fs.OpenCreated(ctx, h, ctx.Author(), &made.Inode)
	if !fs.FillsQueuedFile(h) {
		fs.CacheCreated(ctx, h)
	}
	return h
}

func (fs *testFS) open(f *vfs.File, flags uint32) *vfs.Handle {
	fs.t.Helper()
	h := fs.NewHandle(f, flags)
	_, err := fs.Open(fs.caller(), h, false)
	must(fs.t, err)
	return h
}

func (fs *testFS) release(h *vfs.Handle) { fs.Release(h, func() {}) }

// write writes text at an offset, or appends it if the handle has O_APPEND.
func (fs *testFS) write(h *vfs.Handle, off int64, text string) error {
	w := vfs.Write{Handle: h, Off: off, Data: []byte(text), Append: h.Flags&unix.O_APPEND != 0}
	return fs.Write(fs.caller(), w, nil)
}

// contents returns what a file holds, which must be less than 1 MiB.
func (fs *testFS) contents(h *vfs.Handle) string {
	fs.t.Helper()
	buf := make([]byte, 1<<20)
	n, err := fs.Read(fs.caller(), h, 0, buf, nil)
	must(fs.t, err)
	return string(buf[:n])
}

// wait returns the outcome of a change that must succeed.
func wait[T any](fs *testFS, p vfs.Pending[T]) T {
	fs.t.Helper()
	outcome, err := p.Wait(fs.caller())
	must(fs.t, err)
	return outcome
}

// then returns a channel that gets the error of a change. reported is what the callback returns.
func then[T any](p vfs.Pending[T], reported bool) <-chan error {
	result := make(chan error, 1)
	p.Then(func(_ T, err error) bool {
		result <- err
		return reported
	})
	return result
}

// large is too large to be coalesced.
var large = strings.Repeat("x", 2*outbox.MaxMergedWrite)
