package fusefs

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/ids"
	"dfs/internal/objects"
	"dfs/namespace"
)

// atimes returns the access time of a path as it shows here, and as the others have it.
func (m *mounted) atimes(t *testing.T, name string) (here, there int64) {
	t.Helper()
	st := stat(t, filepath.Join(m.dir, name))
	ino := ids.Ino(st.Ino)
	names, err := m.store.Now(context.Background(), ids.Namespace)
	must(t, err)
	files, err := m.store.Now(context.Background(), m.store.DataShard(ino))
	must(t, err)
	inode, err := namespace.Stat(names, ino)
	must(t, err)
	a, _ := objects.Stat(files, ino)
	there, _, _ = a.Times(inode.Atime, 0, 0)
	return st.Atim.Nano(), there
}

// What is read has a new atime at once, by the rule of relatime: once after each change. The others are told later, and
// nothing else changes.
func TestRelatime(t *testing.T) {
	testRelatime(t, mount(t))
	testRelatime(t, mount(t, cached))
}

func testRelatime(t *testing.T, m *mounted) {
	p := func(name string) string { return filepath.Join(m.dir, name) }
	write(t, p("f"), "text")
	write(t, p("m"), strings.Repeat("x", 10_000))
	write(t, p("empty"), "")
	must(t, os.Mkdir(p("d"), 0o755))
	must(t, os.Symlink("target", p("s")))
	write(t, p("set"), "text")
	must(t, os.Chtimes(p("set"), time.Unix(5, 0), time.Unix(6, 0)))
	direct := func() { // the kernel does not ask for the attributes before, as for a mapping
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
		{"f", func() { read(t, p("f")) }}, {"set", func() { read(t, p("set")) }}, {"empty", func() { read(t, p("empty")) }},
		{"d", func() { _, err := os.ReadDir(p("d")); must(t, err) }}, {"s", func() { _, err := os.Readlink(p("s")); must(t, err) }}, {"m", direct},
	} {
		must(t, unix.Lsetxattr(p(c.name), "trusted.x", nil, 0)) // changes it
		before := stat(t, p(c.name))
		was, _ := m.atimes(t, c.name)
		c.read()
		here, there := m.atimes(t, c.name)
		if after := stat(t, p(c.name)); here <= before.Ctim.Nano() || after.Ctim != before.Ctim || after.Mtim != before.Mtim {
			t.Errorf("%s: reading moved the times from %+v to %+v", c.name, before, after)
		}
		if there != was {
			t.Errorf("%s: somebody waited until the others knew that it was read", c.name)
		}
		c.read()
		m.f.atimes.flush(context.Background())
		if again, there := m.atimes(t, c.name); again != here || there != here {
			t.Errorf("%s: atime %d, %d at the others, was %d after the first read", c.name, again, there, here)
		}
		c.read()
		if m.f.atimes.count.Load() != 0 {
			t.Errorf("%s: reading what did not change was noted", c.name)
		}
	}
	if versions := m.sh(t, "ls @history/f | wc -l"); versions != "1" {
		t.Errorf("U8: %s versions of a file that was written once", versions)
	}
}

// U14: who sets an atime after something was read is not overruled by that, wherever he is.
func TestSetAtimeStays(t *testing.T) {
	m := mount(t)
	path := filepath.Join(m.dir, "f")
	write(t, path, "text")
	ino := ids.Ino(stat(t, path).Ino)
	for _, at := range []int64{77, 77, 5} { // to what it was before it was read, as tar does, and to another
		must(t, unix.Lsetxattr(path, "trusted.x", nil, 0))
		read(t, path)
		must(t, os.Chtimes(path, time.Unix(0, at), time.Unix(0, 1)))
		m.f.atimes.flush(context.Background())
		if here, there := m.atimes(t, "f"); here != at || there != at {
			t.Fatalf("U14: atime %d, %d at the others, was set to %d", here, there, at)
		}
	}
	read(t, path)
	m.store.as(fakeOther, m.store.DataShard(ino), objects.SetTimes{Ino: ino, Atime: objects.Time{Kind: objects.TimeAt, At: 99}}.Encode())
	if here, _ := m.atimes(t, "f"); here != 99 {
		t.Errorf("U14: atime %d, another node has set it to 99", here)
	}
	m.f.atimes.flush(context.Background())
	if _, there := m.atimes(t, "f"); there != 99 {
		t.Errorf("U14: atime %d, another node has set it to 99", there)
	}
}

// Reading leaves the atime alone with noatime, with O_NOATIME, and in the past; and what was read last before the
// filesystem was unmounted is told.
func TestNoAtime(t *testing.T) {
	m := mount(t)
	write(t, filepath.Join(m.dir, "f"), "text")
	then := m.moment()
	read(t, filepath.Join(m.dir, "f@t="+then))
	f, err := os.OpenFile(filepath.Join(m.dir, "f"), os.O_RDONLY|unix.O_NOATIME, 0)
	must(t, err)
	_, err = f.Read(make([]byte, 10))
	must(t, err)
	must(t, f.Close())
	if m.f.atimes.count.Load() != 0 {
		t.Error("reading the past, or with O_NOATIME, was noted")
	}
	read(t, filepath.Join(m.dir, "f"))
	here, _ := m.atimes(t, "f")
	m.unmount(t)
	m = remount(t, m.store, func(c *Config) { c.NoAtime = true })
	must(t, unix.Lsetxattr(filepath.Join(m.dir, "f"), "trusted.x", nil, 0))
	read(t, filepath.Join(m.dir, "f"))
	if after, there := m.atimes(t, "f"); after != here || there != here {
		t.Errorf("atime %d, %d at the others, was %d before the filesystem was mounted with noatime", after, there, here)
	}
	if flags := m.sh(t, "findmnt -no OPTIONS ."); !strings.Contains(flags, "noatime") {
		t.Errorf("the mount is shown with %s", flags)
	}
}
