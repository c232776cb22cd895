package fusefs

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// A sharedDir is a directory in which two mounts without replicas create files. A gateway reports a
// change only with its next response.
type sharedDir struct {
	t           *testing.T
	here, there *testMount
	requests    func() uint64 // of both mounts
	name        string
	files       int
}

func newSharedDir(t *testing.T, store *vfstest.Store) *sharedDir {
	here := remount(t, store)
	peer := store.NewPeer()
	peer.UseFormat(store.Format())
	there := remount(t, store, func(cfg *Config) { cfg.Store = peer })
	requests := func() uint64 { return store.Requests() + peer.Requests() }
	return &sharedDir{t: t, here: here, there: there, requests: requests}
}

func (d *sharedDir) path(m *testMount, names ...string) string {
	return filepath.Join(m.dir, d.name, filepath.Join(names...))
}

// enter continues in a new directory, which has the subdirectory "sub". It returns once the mounts
// have stopped asking for the leases that they cannot share.
func (d *sharedDir) enter(t *testing.T, name string) {
	d.t = t
	d.name = name
	must(t, os.Mkdir(d.path(d.here), 0o755))
	must(t, os.Mkdir(d.path(d.here, "sub"), 0o755))
	dir := d.here.store.InoAt(t, name)
	has := func(m *testMount, part namespace.Parts) bool {
		return m.f.store.Leases().Remaining(namespace.Claim{Dir: dir, Parts: part}) > 0
	}
	eventually(t, "both mounts have the lease on the permissions", func() bool {
		d.takeTurns(4)
		return has(d.here, namespace.Permissions) && has(d.there, namespace.Permissions)
	})
	d.takeTurns(4)
	if has(d.here, namespace.Listing) {
		t.Fatal("the mount has a lease on the listing of a shared directory")
	}
}

// takeTurns lets each mount create, write, rename and examine some files.
func (d *sharedDir) takeTurns(turns int) {
	for range turns {
		for _, m := range []*testMount{d.here, d.there} {
			d.files++
			path := d.path(m, fmt.Sprint(d.files))
			must(d.t, os.WriteFile(path+".new", []byte("text"), 0o644))
			must(d.t, os.Rename(path+".new", path)) // examines the new name first
			if size := stat(d.t, path).Size; size != 4 {
				d.t.Fatalf("the file has %d bytes", size)
			}
		}
	}
}

// A cost is the requests of the mounts and the syncs of the logs, for each file.
type cost struct{ requests, syncs float64 }

// checkCosts runs a test on a cluster whose namespace's group takes no files, and on one where it
// does. prepare returns a function that makes some files and returns their number, and one that
// counts the requests.
func checkCosts(
	t *testing.T, apart, beside cost, prepare func(*testing.T, *vfstest.Store) (func() int, func() uint64),
) {
	for _, besideNames := range []bool{false, true} {
		t.Run(fmt.Sprint("beside the names=", besideNames), func(t *testing.T) {
			limit := apart
			if besideNames {
				limit = beside
			}
			store := vfstest.New(t, vfstest.Config{Remote: true, BesideNames: besideNames, SyncOnRequest: true})
			store.UseFormat(dataformat.Current)
			work, requests := prepare(t, store)
			work() // the mounts get their leases, and their first session with each group
			// Those steps wait for syncs, after which a replica syncs every operation for 20 ms.
			time.Sleep(100 * time.Millisecond)
			sent := requests()
			synced := store.LogSyncs()
			files := float64(work())
			got := cost{float64(requests()-sent) / files, float64(store.LogSyncs()-synced) / files}
			t.Logf("%+v", got)
			if got.requests > limit.requests || got.syncs > limit.syncs {
				t.Errorf("a file costs %+v, want at most %+v", got, limit)
			}
		})
	}
}

func TestCostInSharedDirectory(t *testing.T) {
	const turns = 25
	checkCosts(t, cost{15, 3.5}, cost{13, 0.5}, func(t *testing.T, store *vfstest.Store) (func() int, func() uint64) {
		d := newSharedDir(t, store)
		d.enter(t, "shared")
		return func() int {
			d.takeTurns(turns)
			return 2 * turns
		}, d.requests
	})
}

// A file that is created, written and closed outside of a burst takes two requests: the creation
// and the write. If they go to different groups, a sync precedes each. One more request is for the
// report of a close that has come too late for the write.
func TestCostOfIsolatedCreate(t *testing.T) {
	const files = 25
	checkCosts(t, cost{5, 2.5}, cost{3, 0.5}, func(t *testing.T, store *vfstest.Store) (func() int, func() uint64) {
		m := remount(t, store)
		made := 0
		return func() int {
			for range files {
				made++
				must(t, os.WriteFile(filepath.Join(m.dir, fmt.Sprint(made)), []byte("text"), 0o644))
			}
			return files
		}, store.Requests
	})
}

// U2: the calls in a shared directory that take no round trip still see each change of another mount.
func TestSharedDirectoryIsCurrent(t *testing.T) {
	d := newSharedDir(t, vfstest.New(t, vfstest.Config{Remote: true}))
	// refusesUser checks a change that closes the directory to a user.
	refusesUser := func(t *testing.T, change func(dir string) error) {
		dir, err := os.Open(d.path(d.here))
		must(t, err)
		defer dir.Close()
		walk := func() (err error) {
			onThreadOf(t, 1000, func() { err = unix.Faccessat2(int(dir.Fd()), ".", 0, unix.AT_EACCESS) })
			return err
		}
		must(t, walk())
		before := d.requests()
		must(t, walk())
		if sent := d.requests() - before; sent != 0 {
			t.Errorf("a walk has taken %d requests", sent)
		}
		must(t, change(d.path(d.there)))
		if err := walk(); err != unix.EACCES {
			t.Errorf("after the change: %v", err)
		}
	}
	// create returns a new file that this mount has not written yet.
	create := func(t *testing.T) *os.File {
		f, err := os.OpenFile(d.path(d.here, "new"), os.O_CREATE|os.O_RDWR, 0o777)
		must(t, err)
		t.Cleanup(func() { f.Close() })
		return f
	}
	for name, test := range map[string]func(t *testing.T){
		"chmod": func(t *testing.T) { refusesUser(t, func(dir string) error { return os.Chmod(dir, 0o700) }) },
		"ACL": func(t *testing.T) {
			const owner, user, group, mask, others = 1, 2, 4, 16, 32
			denied := acl([][3]uint32{{owner, 7}, {user, 0, 1000}, {group, 5}, {mask, 5}, {others, 5}}...)
			refusesUser(t, func(dir string) error { return unix.Setxattr(dir, namespace.ACLAccess, denied, 0) })
		},
		"times and links": func(t *testing.T) {
			must(t, os.Mkdir(d.path(d.there, "second"), 0o755))
			if got, want := stat(t, d.path(d.here)), stat(t, d.path(d.there)); got.Nlink != 4 || got.Mtim != want.Mtim {
				t.Errorf("got %+v, want %+v", got, want)
			}
		},
		"renamed subdirectory": func(t *testing.T) {
			must(t, unix.Access(d.path(d.here, "sub"), unix.F_OK))
			must(t, os.Rename(d.path(d.there, "sub"), d.path(d.there, "moved")))
			if err := unix.Access(d.path(d.here, "sub"), unix.F_OK); err != unix.ENOENT {
				t.Errorf("the old name gives %v", err)
			}
		},
		"removed file": func(t *testing.T) {
			must(t, create(t).Close())
			must(t, os.Remove(d.path(d.there, "new")))
			if fd, err := unix.Open(d.path(d.here, "new"), unix.O_PATH, 0); err != unix.ENOENT {
				t.Errorf("the old name gives %v, %v", err, unix.Close(fd))
			}
		},
		"size": func(t *testing.T) {
			f := create(t)
			must(t, os.WriteFile(d.path(d.there, "new"), []byte("theirs"), 0))
			var st unix.Stat_t
			must(t, unix.Fstat(int(f.Fd()), &st))
			if st.Size != 6 {
				t.Errorf("the creator sees %d bytes", st.Size)
			}
		},
		"buffered write": func(t *testing.T) {
			_, err := create(t).WriteString("ours")
			must(t, err)
			if got, err := os.ReadFile(d.path(d.there, "new")); string(got) != "ours" {
				t.Errorf("the other mount reads %q, %v", got, err)
			}
		},
		"capabilities": func(t *testing.T) {
			f := create(t)
			netRaw := []byte{0: 1, 3: 2, 5: 0x20, 19: 0} // a struct vfs_cap_data
			must(t, unix.Setxattr(d.path(d.there, "new"), namespace.CapabilityXattr, netRaw, 0))
			_, err := f.WriteString("other code")
			must(t, err)
			if _, err := unix.Getxattr(d.path(d.there, "new"), namespace.CapabilityXattr, nil); err != unix.ENODATA {
				t.Errorf("after a write, the capabilities give %v", err)
			}
		},
		"set-user-ID": func(t *testing.T) {
			f := create(t)
			must(t, unix.Chmod(d.path(d.there, "new"), 0o4777))
			onThreadOf(t, 1000, func() {
				if _, err := f.WriteString("other code"); err != nil {
					t.Error(err)
				}
			})
			if mode := stat(t, d.path(d.there, "new")).Mode; mode&unix.S_ISUID != 0 {
				t.Errorf("after a write, the mode is %o", mode)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			d.enter(t, name)
			test(t)
		})
	}
}

// The only write to a small new file in a remote shard also reports the close.
func TestWriteReportsClose(t *testing.T) {
	m, store := mountRemote(t)
	var first contents.Write
	eventually(t, "a close has followed a write before the write was sent", func() bool {
		f, err := os.CreateTemp(m.dir, "")
		must(t, err)
		sub := store.DataShard(ids.Ino(cachedIno(t, f)))
		m.f.fs.FlushCloses(t.Context()) // of the previous attempt
		store.Drain()
		store.Hold(true)
		_, err = f.WriteString("text")
		must(t, err)
		closed := inBackground(func() { err = f.Close() })
		eventually(t, "the write is sent", func() bool { return store.Undelivered(sub) > 0 })
		sent := store.Queued(sub)[0].Op
		store.Hold(false)
		<-closed
		must(t, err)
		op, _ := contents.Decode(sent)
		first, _ = op.(contents.Write)
		if !contents.Begins(sent) || store.Text(first.Ino) != "text" {
			t.Fatalf("the mount has sent %x", sent)
		}
		return first.Closes
	})
}
