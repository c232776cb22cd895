package fusefs

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// atimes returns the atime of name as this mount reports it, and as the replicated state has it.
func (m *testMount) atimes(t *testing.T, name string) (local, replicated int64) {
	t.Helper()
	st := stat(t, filepath.Join(m.dir, name))
	ino := ids.Ino(st.Ino)
	names, err := m.store.ReadLatest(index.NewScope(context.Background()), ids.Namespace)
	must(t, err)
	files, err := m.store.ReadLatest(index.NewScope(context.Background()), m.store.DataShard(ino))
	must(t, err)
	inode, err := namespace.Stat(names, ino)
	must(t, err)
	a, _ := contents.Stat(files, ino)
	replicated, _, _ = a.Times(inode.Atime, 0, 0)
	return st.Atim.Nano(), replicated
}

// Under relatime, the first read after each change updates the atime and no other timestamp. The
// update is visible locally at once and is replicated later.
func TestRelatime(t *testing.T) {
	testRelatime(t, mount(t))
	m := mount(t, cached)
	m.store.TakeLease(namespace.Claim{Dir: ids.RootIno, Parts: namespace.Listing})
	testRelatime(t, m)
	testRelatime(t, mount(t, standalone))
}

func testRelatime(t *testing.T, m *testMount) {
	m.stopWorkers() // so that only the test flushes atimes
	m.workers.Wait()
	p := func(name string) string { return filepath.Join(m.dir, name) }
	write(t, p("f"), "text")
	write(t, p("m"), strings.Repeat("x", 10_000))
	write(t, p("empty"), "")
	must(t, os.Mkdir(p("d"), 0o755))
	must(t, os.Symlink("target", p("s")))
	write(t, p("set"), "text")
	must(t, os.Chtimes(p("set"), time.Unix(5, 0), time.Unix(6, 0)))
	direct := func() { // like a page fault, O_DIRECT sends no GETATTR before the READ
		f, err := os.OpenFile(p("m"), os.O_RDONLY|unix.O_DIRECT, 0)
		must(t, err)
		defer f.Close()
		_, err = f.Read(make([]byte, 4096))
		must(t, err)
	}
	for _, c := range []struct {
		name string
		read func()
	}{
		{"f", func() { read(t, p("f")) }}, {"set", func() { read(t, p("set")) }}, {"empty", func() {
			read(t, p("empty"))
		}},
		{"d", func() { _, err := os.ReadDir(p("d")); must(t, err) }}, {"s", func() {
			_, err := os.Readlink(p("s"))
			must(t, err)
		}}, {"m", direct},
	} {
		must(t, unix.Lsetxattr(p(c.name), "trusted.x", nil, 0)) // updates ctime
		before := stat(t, p(c.name))
		was, _ := m.atimes(t, c.name)
		c.read()
		local, replicated := m.atimes(t, c.name)
		if after := stat(t, p(c.name)); local <= before.Ctim.Nano() || after.Ctim != before.Ctim ||
			after.Mtim != before.Mtim {
			t.Errorf("%s: reading moved the times from %+v to %+v", c.name, before, after)
		}
		if replicated != was {
			t.Errorf("%s: the atime was replicated synchronously", c.name)
		}
		c.read()
		must(t, m.f.fs.Quiesce(t.Context()))
		if again, replicated := m.atimes(t, c.name); again != local || replicated != local {
			t.Errorf("%s: local atime %d, replicated %d, want %d from the first read", c.name, again, replicated, local)
		}
		c.read()
		if again, _ := m.atimes(t, c.name); again != local {
			t.Errorf("%s: rereading an unchanged inode queued an atime update", c.name)
		}
	}
	if versions := m.sh(t, "ls @history/f | wc -l"); versions != "1" {
		t.Errorf("HI1: %s versions of a file that was written once", versions)
	}
}

// U14: an explicitly set atime, from any node, overrides the pending update of an earlier read.
func TestExplicitAtimeWins(t *testing.T) {
	m := mount(t)
	path := filepath.Join(m.dir, "f")
	write(t, path, "text")
	ino := ids.Ino(stat(t, path).Ino)
	for _, at := range []int64{77, 77, 5} { // the second 77 restores the previous atime, as tar does
		must(t, unix.Lsetxattr(path, "trusted.x", nil, 0))
		read(t, path)
		must(t, os.Chtimes(path, time.Unix(0, at), time.Unix(0, 1)))
		must(t, m.f.fs.Quiesce(t.Context()))
		if local, replicated := m.atimes(t, "f"); local != at || replicated != at {
			t.Fatalf("U14: local atime %d, replicated %d, want %d", local, replicated, at)
		}
	}
	read(t, path)
	m.store.MustFrom(vfstest.Other, m.store.DataShard(ino), contents.SetTimes{
		Ino: ino, Atime: contents.Time{Kind: contents.TimeAt, At: 99},
	}.Encode())
	if local, _ := m.atimes(t, "f"); local != 99 {
		t.Errorf("U14: atime = %d, want 99 as set by another node", local)
	}
	must(t, m.f.fs.Quiesce(t.Context()))
	if _, replicated := m.atimes(t, "f"); replicated != 99 {
		t.Errorf("U14: atime = %d, want 99 as set by another node", replicated)
	}
}

// Historical reads, O_NOATIME and noatime leave the atime unchanged. Unmounting flushes pending
// atime updates.
func TestNoAtime(t *testing.T) {
	m := mount(t)
	write(t, filepath.Join(m.dir, "f"), "text")
	then := m.timestamp()
	read(t, filepath.Join(m.dir, "f@t="+then))
	f, err := os.OpenFile(filepath.Join(m.dir, "f"), os.O_RDONLY|unix.O_NOATIME, 0)
	must(t, err)
	_, err = f.Read(make([]byte, 10))
	must(t, err)
	must(t, f.Close())
	if local, replicated := m.atimes(t, "f"); local != replicated {
		t.Error("a historical or O_NOATIME read queued an atime update")
	}
	read(t, filepath.Join(m.dir, "f"))
	local, _ := m.atimes(t, "f")
	m.unmount(t)
	m = remount(t, m.store, func(c *Config) { c.NoAtime = true })
	must(t, unix.Lsetxattr(filepath.Join(m.dir, "f"), "trusted.x", nil, 0))
	read(t, filepath.Join(m.dir, "f"))
	if after, replicated := m.atimes(t, "f"); after != local || replicated != local {
		t.Errorf("with noatime: local atime %d, replicated %d, want %d", after, replicated, local)
	}
	if flags := m.sh(t, "findmnt -no OPTIONS ."); !strings.Contains(flags, "noatime") {
		t.Errorf("mount options = %s, want noatime", flags)
	}
}
