package vfs_test

import (
	"context"
	"errors"
	"sync"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// Whichever read fails, a call returns the right answer or that failure: not a missing name, an empty file, a
// hole or an unlimited quota. The next call is not misled either.
func TestEveryReadMayFail(t *testing.T) {
	for name, c := range map[string]struct {
		call func(*vfstest.Mount, *state.Caller, *vfs.Handle) (any, error)
		want any
	}{
		"lookup": {func(fs *vfstest.Mount, ctx *state.Caller, _ *vfs.Handle) (any, error) {
			_, inode, err := fs.Reads.ResolveName(ctx, ids.RootIno, "f")
			return inode.Nlink, err
		}, uint32(1)},
		"size": {func(fs *vfstest.Mount, ctx *state.Caller, h *vfs.Handle) (any, error) {
			a, err := fs.Reads.FileAttr(ctx, h.File)
			return a.Size, err
		}, int64(4)},
		"read": {func(fs *vfstest.Mount, ctx *state.Caller, h *vfs.Handle) (any, error) {
			buf := make([]byte, 10)
			n, err := fs.Read(ctx, h, 1, buf, nil)
			return string(buf[:n]), err
		}, "ext"},
		"seek": {func(fs *vfstest.Mount, ctx *state.Caller, h *vfs.Handle) (any, error) {
			return fs.Reads.Seek(ctx, h.File, 1, false)
		}, int64(1)},
		"write beyond the quota": {func(fs *vfstest.Mount, ctx *state.Caller, h *vfs.Handle) (any, error) {
			_, err := fs.Open(ctx, h, false)
			if err == nil {
				err = fs.Write(ctx, vfs.Write{Handle: h, Data: make([]byte, 9000)}, nil)
			}
			return errs.KindOf(err), index.Outcome(ctx, nil)
		}, errs.OverQuota},
	} {
		for n, trial := range vfstest.EachRead(t) {
			fs := vfstest.NewMount(t)
			quota := namespace.SetQuota{Dir: ids.RootIno, Limits: namespace.Limits{Bytes: 8000}}
			fs.Cluster.Must(ids.Namespace, quota.Encode())
			fs.Cluster.Run(t, "write f text")
			f := &vfs.File{Ino: fs.Cluster.InoAt(t, "f")}
			var got any
			var err error
			call := func() { got, err = c.call(fs, fs.Caller(), fs.NewHandle(f, syscall.O_RDWR)) }
			if trial(&fs.Cluster.Faults, call); !errors.Is(err, vfstest.ErrInjected) && (err != nil || got != c.want) {
				t.Errorf("%s, read %d: %v, %v", name, n, got, err)
			}
			if call(); err != nil || got != c.want {
				t.Errorf("%s after a failure of read %d: %v, %v", name, n, got, err)
			}
		}
	}
}

// A request whose read has failed changes nothing, even if nobody has looked at the error.
func TestFailedReadStopsSubmissions(t *testing.T) {
	fs := vfstest.NewMount(t)
	h, ctx := fs.CreateFile("f", syscall.O_RDWR), fs.Caller()
	ctx.Fail(vfstest.ErrInjected)
	_, unlink := fs.Do(ctx, ids.Namespace, namespace.Unlink{Parent: ids.RootIno, Name: "f"}.Encode())
	write := fs.Write(ctx, vfs.Write{Handle: h, Data: []byte("x")}, nil)
	if unlink != vfstest.ErrInjected || write != vfstest.ErrInjected || fs.Text(h) != "" {
		t.Errorf("unlink: %v; write: %v; the file has %q", unlink, write, fs.Text(h))
	}
}

// The kernel drops no pages for an open that fails, so the next one must still report the change.
func TestFailedOpenKeepsChange(t *testing.T) {
	for n, trial := range vfstest.EachRead(t) {
		fs := vfstest.NewMountOn(t, vfstest.New(t, vfstest.Config{Remote: true}))
		fs.Cluster.Run(t, "write f old")
		f := &vfs.File{Ino: fs.Cluster.InoAt(t, "f")}
		unchanged, err := fs.Open(fs.Caller(), fs.NewHandle(f, syscall.O_RDONLY), false)
		must(t, err)
		fs.Cluster.Run(t, "write f new")
		open := func() { unchanged, err = fs.Open(fs.Caller(), fs.NewHandle(f, syscall.O_RDWR), false) }
		if trial(&fs.Cluster.Faults, open); err != nil {
			open()
		}
		if unchanged || err != nil {
			t.Errorf("read %d: unchanged %v, %v", n, unchanged, err)
		}
	}
}

// slowStore calls meanwhile after a read has chosen its state, and before it looks up the extents.
type slowStore struct {
	*vfstest.Store
	meanwhile func()
}

func (s slowStore) ReadFile(ctx context.Context, r index.Reader, ino ids.Ino, off int64, p []byte) (int, error) {
	s.meanwhile()
	return s.Store.ReadFile(ctx, r, ino, off, p)
}

// A live read starts again if its state has been replaced, has expired and has been collected.
func TestCollectionOvertakesLiveRead(t *testing.T) {
	store := vfstest.NewStore(t)
	store.Run(t, "write f old")
	overtake := sync.OnceFunc(func() {
		store.Run(t, "write f new")
		store.ExpireHistory()
		store.GC()
	})
	fs := vfstest.NewMountOn(t, store, func(c *vfs.Config) { c.Store = slowStore{store, overtake} })
	h := fs.NewHandle(&vfs.File{Ino: store.InoAt(t, "f")}, syscall.O_RDONLY)
	buf := make([]byte, 10)
	n, err := fs.Read(fs.Caller(), h, 0, buf, nil)
	if err != nil || string(buf[:n]) != "new" {
		t.Errorf("read %q, %v", buf[:n], err)
	}
}

// laggingShard answers the first read of a data shard with a state from before the latest change and the latest
// expiry. To a reader, that is how a group looks whose clock is behind, and which applies the change during the read.
type laggingShard struct {
	*vfstest.Store
	first *index.Reader
}

func (s laggingShard) ReadLatest(ctx index.Scope, sub ids.Subgroup) (index.Reader, error) {
	if r := *s.first; r != nil && sub != ids.Namespace {
		*s.first = nil
		s.GC()
		return r, nil
	}
	return s.Store.ReadLatest(ctx, sub)
}

// A live read also starts again if its state is replaced at a timestamp that had expired before the read.
func TestCollectionOvertakesReadInLaggingGroup(t *testing.T) {
	store := vfstest.NewStore(t)
	store.Run(t, "write f old")
	ino := store.InoAt(t, "f")
	var first index.Reader
	fs := vfstest.NewMountOn(t, store, func(c *vfs.Config) { c.Store = laggingShard{store, &first} })
	h := fs.NewHandle(&vfs.File{Ino: ino}, syscall.O_RDONLY)
	buf := make([]byte, 10)
	_, err := fs.Read(fs.Caller(), h, 0, buf, nil) // the first read also reads the shard for the access time
	must(t, err)
	old, err := store.ReadLatest(fs.Caller(), store.DataShard(ino))
	must(t, err)
	store.Run(t, "write f new")
	store.ExpireHistory()
	first = old
	n, err := fs.Read(fs.Caller(), h, 0, buf, nil)
	if err != nil || string(buf[:n]) != "new" || first != nil {
		t.Errorf("read %q, %v", buf[:n], err)
	}
}

// slowShards calls meanwhile after a reader has got the state of a data shard.
type slowShards struct {
	*vfstest.Store
	meanwhile func()
}

func (s slowShards) ReadLatest(ctx index.Scope, sub ids.Subgroup) (index.Reader, error) {
	r, err := s.Store.ReadLatest(ctx, sub)
	if sub != ids.Namespace {
		s.meanwhile()
	}
	return r, err
}

// Extents that are collected during a seek do not pass for a hole.
func TestCollectionOvertakesLiveSeek(t *testing.T) {
	store := vfstest.NewStore(t)
	store.Run(t, "write f old")
	overtake := sync.OnceFunc(func() {
		store.Run(t, "write f new")
		store.ExpireHistory()
		store.GC()
	})
	fs := vfstest.NewMountOn(t, store, func(c *vfs.Config) { c.Store = slowShards{store, overtake} })
	at, err := fs.Reads.Seek(fs.Caller(), &vfs.File{Ino: store.InoAt(t, "f")}, 0, false)
	if at != 0 || err != nil {
		t.Errorf("the data begins at %d, %v", at, err)
	}
}

// SEEK_HOLE never skips a byte of data, which cp --sparse would turn into a zero. A block with any data is no hole.
func TestSeekHole(t *testing.T) {
	const block, size = 4096, 5*4096 + 1
	fs := vfstest.NewMount(t)
	h := fs.CreateFile("f", unix.O_RDWR)
	for _, off := range []int64{0, block - 1, block + 100, 3*block + 100, size - 1} {
		must(t, fs.WriteText(h, off, "x"))
	}
	for from, want := range map[int64]int64{
		0: 2 * block, 1: 2 * block, 2*block + 7: 2*block + 7, 3 * block: 4 * block, 3*block + 200: 4 * block,
		5 * block: size, size: -1,
	} {
		got, err := fs.Reads.Seek(fs.Caller(), h.File, from, true)
		if got != want || err != nil {
			t.Errorf("the first hole from %d is at %d, want %d; error %v", from, got, want, err)
		}
	}
}
