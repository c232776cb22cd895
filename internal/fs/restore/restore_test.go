package restore

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"path"
	"strings"
	"testing"
	"time"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/command"
	"dfs/internal/fs/command/commandtest"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/outbox"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

const ann = 1000

type request = mountcall.RestoreRequest

// world is a filesystem without a mount.
type world struct {
	*vfstest.Store
	t      *testing.T
	fs     *vfs.FS
	kernel kernel

	unreadable ids.Ino // restore cannot read the present contents of this file

	last mountcall.RestoreReply // of the latest call of restore
}

// kernel calls onApplied, unless that is nil, after each operation of a restore.
type kernel struct {
	vfstest.Kernel
	onApplied func()
}

func (k *kernel) Bypassed(sub ids.Subgroup, at hlc.Timestamp, op []byte) {
	k.Kernel.Bypassed(sub, at, op)
	if k.onApplied != nil {
		k.onApplied()
	}
}

// ReadFile implements state.Source.
func (w *world) ReadFile(ctx context.Context, r index.Reader, ino ids.Ino, off int64, p []byte) (int, error) {
	if ino == w.unreadable {
		then, _ := contents.Stat(r, ino)
		now, _ := contents.Stat(w.Rows(w.DataShard(ino)), ino)
		if then.Ctime == now.Ctime {
			return 0, vfstest.ErrInjected
		}
	}
	return w.Store.ReadFile(ctx, r, ino, off, p)
}

func newWorld(t *testing.T) *world { return newWorldOn(t, vfstest.NewStore(t)) }

func newWorldOn(t *testing.T, store *vfstest.Store) *world {
	w := &world{Store: store, t: t}
	w.fs = vfstest.NewFS(t, vfs.Config{Store: w.Store, Kernel: &w.kernel})
	w.fs.Start(t.Context())
	return w
}

func (w *world) run(script string) hlc.Timestamp { return w.Run(w.t, script) }

// restore makes a call as a user. It passes each reply but the last to progress, unless that is nil.
func (w *world) restore(uid uint32, req request, progress func(mountcall.RestoreReply) error) error {
	c := commandtest.Call(w.t, w.Store, uid)
	c.Reads = state.NewReader(w, w.Leases(), ids.RootIno, time.Minute)
	if progress != nil {
		c.Send = func(reply any) error { return progress(reply.(mountcall.RestoreReply)) }
	}
	rs := New(w.t.Context(), Config{
		Store: w.Store, FS: w.fs, History: c.History, FlushNames: func() {}, Paused: func() bool { return false },
	})
	last, err := rs.Restore(c, req)
	w.last = last
	return index.Outcome(c.Ctx, err)
}

// tree describes all that is below a directory: the path, mode, owner and link count of each file, and
// its contents.
func (w *world) tree(top string) string {
	var lines []string
	var walk func(dir ids.Ino, prefix string)
	names := w.Rows(ids.Namespace)
	walk = func(dir ids.Ino, prefix string) {
		for _, e := range command.ListEntries(names, dir) {
			inode, _ := namespace.Stat(names, e.Ino)
			lines = append(lines, strings.TrimSpace(fmt.Sprintf("%s %o %d %d %s%s",
				path.Join(prefix, e.Name), inode.Mode&namespace.ModePerm, inode.UID, inode.Nlink,
				inode.Target, w.Text(e.Ino))))
			walk(e.Ino, path.Join(prefix, e.Name))
		}
	}
	walk(w.InoAt(w.t, top), "")
	return strings.Join(lines, "; ")
}

const sample = "mkdir d; mkdir d/sub; write d/f one; ln d/f d/sub/link; write d/g two; chown d/g 1000; symlink d/l f"

func TestRestoreInPlace(t *testing.T) {
	for _, damage := range []string{
		"write d/f changed",
		"rm d/sub/link; write d/sub/link one",
		"chmod d/g 600; chown d/g 0; chmod d/sub 700",
		"rm d/l; mkdir d/l; write d/l/new x",
		"mv d/sub d/moved; mv d/g d/f",
		"rm d/sub/link; rm d/sub; rm d/f; rm d/g; rm d/l; rm d",
	} {
		w := newWorld(t)
		at := w.run(sample)
		want := w.tree("d")
		w.run(damage)
		if err := w.restore(0, request{Path: "d", At: at}, nil); err != nil || w.tree("d") != want {
			t.Fatalf("after %s: %v\n got %s\nwant %s", damage, err, w.tree("d"), want)
		}
		reported := w.kernel.Bypasses.Load()
		if err := w.restore(0, request{Path: "d", At: at}, nil); err != nil || reported == 0 ||
			w.kernel.Bypasses.Load() != reported {
			t.Errorf("after %s: %d operations, and %d after a repetition: %v",
				damage, reported, w.kernel.Bypasses.Load(), err)
		}
	}
}

// A striped file is restored without a copy of its data, both in place and after its removal.
func TestRestoreOfStripedFile(t *testing.T) {
	const block, blocks = 8 << 10, 20
	for _, damage := range []string{"write f changed", "rm f"} {
		w := newWorldOn(t, vfstest.New(t, vfstest.Config{Striped: true}))
		w.run("write f x")
		ino := w.InoAt(t, "f")
		want := make([]byte, block*blocks)
		rand.Read(want)
		for off := int64(0); off < block*blocks; off += block {
			_, err := w.Outbox().Write(t.Context(), outbox.Write{File: new(outbox.File), Ino: ino, Off: off, Data: want[off:][:block]})
			if err != nil {
				t.Fatal(err)
			}
		}
		if err := w.Sync(t.Context()); err != nil {
			t.Fatal(err)
		}
		at := w.Mark()
		w.run(damage)
		stored := w.StoredBytes.Load()
		if err := w.restore(0, request{Path: "f", At: at}, nil); err != nil {
			t.Fatalf("after %s: %v", damage, err)
		}
		ino = w.InoAt(t, "f")
		state, err := w.ReadLatest(index.NewScope(t.Context()), w.DataShard(ino))
		if err != nil {
			t.Fatal(err)
		}
		got := make([]byte, 2*len(want))
		if n, err := w.Store.ReadFile(t.Context(), state, ino, 0, got); err != nil || !bytes.Equal(got[:n], want) {
			t.Errorf("after %s: the file has %d bytes, which differ: %v", damage, n, err)
		}
		if more := w.StoredBytes.Load() - stored; more != 0 || !w.IsStriped(ino) {
			t.Errorf("after %s: the restore has stored %d bytes", damage, more)
		}
	}
}

// appendLostRange extends a file by a range that its chunk does not have.
func (w *world) appendLostRange(name string) {
	w.appendUnwrittenRange(name, w.DataShard(w.InoAt(w.t, name)))
}

// appendUnwrittenRange is appendLostRange with a chunk in the given shard.
func (w *world) appendUnwrittenRange(name string, shard ids.Subgroup) {
	ino := w.InoAt(w.t, name)
	home := w.DataShard(ino)
	opened := w.MustFrom(vfstest.Other, home, contents.OpenChunk{Ino: ino, Shard: shard, Size: 9}.Encode())
	chunk := contents.Chunk{Shard: shard, Opened: opened.Timestamp}
	unwritten := contents.Attachment{ChunkRange: contents.ChunkRange{Chunk: chunk, Len: 9}, Expires: chunk.Expires()}
	w.MustFrom(vfstest.Other, home, contents.Append{Ino: ino, Attached: unwritten}.Encode())
}

// A version that has lost a range is refused before anything changes, and Partial restores the other files.
func TestRestoreOfLostRange(t *testing.T) {
	w := newWorldOn(t, vfstest.New(t, vfstest.Config{Striped: true}))
	w.run("mkdir d; write d/f x; write d/g old")
	w.appendLostRange("d/f")
	at := w.Mark()
	if err := w.restore(0, request{Path: "d", At: at}, nil); err != nil {
		t.Errorf("the file has not changed, but the restore fails: %v", err)
	}
	w.run("write d/f repaired")
	want := w.tree("d")
	w.run("write d/g new")
	before := w.tree("d")
	for _, dryRun := range []bool{true, false} {
		err := w.restore(0, request{Path: "d", At: at, DryRun: dryRun}, nil)
		if !errors.Is(err, contents.ErrLost) || w.tree("d") != before {
			t.Fatalf("got %v, and the tree is %s", err, w.tree("d"))
		}
	}
	if err := w.restore(0, request{Path: "d", At: at, Partial: true}, nil); err != nil || w.last.Lost != 1 {
		t.Fatalf("a partial restore leaves out %d lost files: %v", w.last.Lost, err)
	}
	if got := w.tree("d"); got != want {
		t.Errorf("\n got %s\nwant %s", got, want)
	}
}

// A trim of any file lets garbage collection discard the old counters of all shards.
func TestRestoreOfLostRangeAfterTrim(t *testing.T) {
	w := newWorldOn(t, vfstest.New(t, vfstest.Config{Striped: true}))
	w.run("mkdir d; write d/f x; write other x")
	w.appendLostRange("d/f")
	at := w.Mark()
	w.run("write d/f repaired")
	w.Trim("other", w.Mark())
	w.GC()
	err := w.restore(0, request{Path: "d", At: at}, nil)
	if !errors.Is(err, contents.ErrLost) || w.kernel.Bypasses.Load() > 0 {
		t.Errorf("got %v after %d operations", err, w.kernel.Bypasses.Load())
	}
}

// Like write(2), a restore needs room in the file's home group, or in a group that takes chunks.
func TestRestoreWithFullHomeGroup(t *testing.T) {
	w := newWorldOn(t, vfstest.New(t, vfstest.Config{Remote: true, Striped: true}))
	first := w.run("write f first")
	second := w.run("write f second")
	ino := w.InoAt(t, "f")
	w.FillDiskOf(w.DataShard(ino))
	if err := w.restore(0, request{Path: "f", At: first}, nil); err != nil || w.Text(ino) != "first" {
		t.Fatalf("got %v, and the file has %q", err, w.Text(ino))
	}
	for _, sub := range state.DataShards(w) {
		w.FillDiskOf(sub)
	}
	if err := w.restore(0, request{Path: "f", At: second}, nil); state.KindOf(err) != errs.NoSpace {
		t.Errorf("all data groups are full, but got %v", err)
	}
}

// The undo of a restore must be Partial if the restore has overwritten or removed a file with a lost range.
func TestRestoreOverLostRange(t *testing.T) {
	for _, c := range []struct{ path, damaged string }{{"d", "d/old"}, {"d", "d/new"}, {"d/new", "d/new"}, {"d", ""}} {
		w := newWorldOn(t, vfstest.New(t, vfstest.Config{Striped: true}))
		at := w.run("mkdir d; write d/old x; write d/other x")
		w.run("write d/new x; write d/other y")
		if c.damaged != "" {
			w.appendLostRange(c.damaged)
		}
		err := w.restore(0, request{Path: c.path, At: at, Remove: true}, nil)
		if err != nil || w.last.LostNow != (c.damaged != "") {
			t.Errorf("%+v: LostNow is %t, %v", c, w.last.LostNow, err)
			continue
		}
		undo := request{Path: c.path, At: w.last.Before, UnchangedSince: w.last.After, Partial: w.last.LostNow}
		if err := w.restore(0, undo, nil); err != nil {
			t.Errorf("%+v: the undo fails: %v", c, err)
		}
	}
}

// A restore does not need the group of a chunk that it discards.
func TestRestoreOverChunkInDownGroup(t *testing.T) {
	w := newWorldOn(t, vfstest.New(t, vfstest.Config{Remote: true, Striped: true}))
	at := w.run("mkdir d")
	w.run("write d/f x")
	ino := w.InoAt(t, "d/f")
	w.TruncateRemotely(ino, 1<<20) // the planner reads the head of a file, which is in the home shard
	other := w.DataShard(ino)%ids.Subgroup(len(state.DataShards(w))) + 1
	w.appendUnwrittenRange("d/f", other)
	w.Cut(other)
	defer w.Heal()
	err := w.restore(0, request{Path: "d", At: at, Remove: true}, nil)
	if err != nil || w.tree("d") != "" || !w.last.LostNow {
		t.Errorf("got %v, the directory has %q, and LostNow is %t", err, w.tree("d"), w.last.LostNow)
	}
}

// Without a time, a restore finds the moment before rm -r began.
func TestRestoreOfRemovedTree(t *testing.T) {
	w := newWorld(t)
	w.run(sample)
	want := w.tree("d")
	w.run("rm d/sub/link; rm d/sub; rm d/f; rm d/g; rm d/l; rm d")
	if err := w.restore(0, request{Path: "d"}, nil); err != nil || w.tree("d") != want {
		t.Errorf("%v\n got %s\nwant %s", err, w.tree("d"), want)
	}
}

// One refusal keeps the whole restore from starting.
func TestRefusalChangesNothing(t *testing.T) {
	w := newWorld(t)
	at := w.run("mkdir d; chown d 1000; write d/a old; chown d/a 1000; mkdir d/z; write d/z/f old")
	w.run("write d/a new; rm d/z/f")
	before := w.tree(".")
	if err := w.restore(ann, request{Path: "d", At: at}, nil); errs.KindOf(err) != errs.AccessDenied {
		t.Errorf("restore into a directory of root: %v", err)
	}
	if err := w.restore(0, request{Path: "d", At: at, DryRun: true}, nil); err != nil || w.tree(".") != before {
		t.Errorf("%v; the tree became %s", err, w.tree("."))
	}
}

func TestUserOwnsTheCopy(t *testing.T) {
	w := newWorld(t)
	at := w.run("mkdir home; chown home 1000; write program x; chmod program 4755; write secret y; chmod secret 600")
	intoHome := request{Path: "secret", At: at, To: "home/s"}
	if err := w.restore(ann, intoHome, nil); errs.KindOf(err) != errs.AccessDenied {
		t.Errorf("copy a private file: %v", err)
	}
	if err := w.restore(ann, request{Path: "program", At: at, To: "home/p"}, nil); err != nil ||
		w.tree("home") != "p 755 1000 1 x" {
		t.Errorf("copy a program: %s, %v", w.tree("home"), err)
	}
}

// A user gains nothing by delaying a restore until the permissions have changed.
func TestRestoreRechecksPermissions(t *testing.T) {
	for path, meanwhile := range map[string]string{
		"tmp/f":     "rm tmp/f; write tmp/f theirs",
		"program":   "chown program 0",
		"open/gone": "chmod open 755",
	} {
		w := newWorld(t)
		at := w.run("mkdir tmp; chmod tmp 1777; mkdir open; chmod open 777; write open/gone old;" +
			"write program old; chown program 1000; chmod program 4755")
		w.run("write program new; chmod program 755; rm open/gone; write tmp/f mine; chown tmp/f 1000")
		var want string
		err := w.restore(ann, request{Path: path, At: at, Remove: true}, func(mountcall.RestoreReply) error {
			if want == "" { // the first reply has the plan
				w.run(meanwhile)
				want = w.tree(".")
			}
			return nil
		})
		if errs.KindOf(err) != errs.AccessDenied || w.tree(".") != want {
			t.Errorf("restore of %s after %q: %v\n got %s\nwant %s", path, meanwhile, err, w.tree("."), want)
		}
	}
}

// Whichever reply is the last that the caller reads, no part of a new path is left.
func TestInterruptedRestore(t *testing.T) {
	w := newWorld(t)
	at, gone := w.run(sample), errors.New("the caller is gone")
	before := w.tree(".")
	for replies := 0; ; replies++ {
		left := replies
		err := w.restore(0, request{Path: "d", At: at, To: "copy"}, func(mountcall.RestoreReply) error {
			if left--; left < 0 {
				return gone
			}
			return nil
		})
		if err == nil && replies > 2 && w.tree("copy") == w.tree("d") {
			return
		}
		if err != gone || w.tree(".") != before {
			t.Fatalf("after %d replies: %v; the tree is %s", replies, err, w.tree("."))
		}
	}
}

// Whichever read fails, a restore reports that, and harms no file that it had no reason to change.
func TestEveryReadMayFail(t *testing.T) {
	for n, trial := range vfstest.EachRead(t) {
		w := newWorld(t)
		req := request{Path: "d", At: w.run("mkdir d; mkdir d/same; write d/same/f kept; write d/f one; write d/g two")}
		want, same := w.tree("d"), w.tree("d/same")
		w.run("write d/f changed; rm d/g")
		var err error
		failed := trial(&w.Faults, func() { err = w.restore(0, req, func(mountcall.RestoreReply) error { return nil }) })
		uncertain := err == nil && w.last.Overlap != "" && w.tree("d") == want // the read came after the last change
		if failed != (errors.Is(err, vfstest.ErrInjected) || uncertain) || w.tree("d/same") != same {
			t.Fatalf("read %d (failed: %v): %v, and the tree is %s", n, failed, err, w.tree("d"))
		}
		if err := w.restore(0, req, nil); err != nil || w.tree("d") != want {
			t.Fatalf("after a failure of read %d: %v\n got %s\nwant %s", n, err, w.tree("d"), want)
		}
	}
}

// elsewhere is a Store whose data is in another group than its namespace.
type elsewhere struct{ *vfstest.Store }

func (elsewhere) Colocated(ids.Subgroup) bool { return false }

// A file of which only the times have changed is not written again, wherever its data is.
func TestTouchedFileIsNotRewritten(t *testing.T) {
	w := newWorld(t)
	w.fs = vfstest.NewFS(t, vfs.Config{Store: elsewhere{w.Store}, Kernel: &w.kernel})
	at := w.run("write f text")
	ino := w.InoAt(t, "f")
	w.Must(w.DataShard(ino), contents.SetTimes{Ino: ino, Mtime: contents.Time{Kind: contents.TimeNow}}.Encode())
	err := w.restore(0, request{Path: "f", At: at}, nil)
	ino = w.InoAt(t, "f")
	if a, _ := contents.Stat(w.Rows(w.DataShard(ino)), ino); err != nil || a.Written > int64(at) {
		t.Errorf("%v; the file was written at %d, after %d", err, a.Written, at)
	}
}
