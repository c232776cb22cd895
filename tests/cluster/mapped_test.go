package cluster

import (
	"os"
	"path"
	"testing"

	"golang.org/x/sys/unix"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// mapOn maps the first page of a file on node n until the test ends.
func (c *cluster) mapOn(t *testing.T, n int, name string) []byte {
	t.Helper()
	page, err := mapped(c.path(n, name))
	check(t, err)
	t.Cleanup(func() { check(t, unix.Munmap(page)) })
	return page
}

// openOn opens or creates a file on node n until the test ends.
func (c *cluster) openOn(t *testing.T, n int, name string) *os.File {
	t.Helper()
	f, err := os.OpenFile(c.path(n, name), os.O_RDWR|os.O_CREATE, 0o644)
	check(t, err)
	t.Cleanup(func() { f.Close() })
	return f
}

// lockFunc waits for a lock of type F_RDLCK or F_WRLCK, or unlocks with F_UNLCK.
type lockFunc func(f *os.File, typ int16) error

func byteLock(cmd int, at int64) lockFunc {
	return func(f *os.File, typ int16) error {
		return unix.FcntlFlock(f.Fd(), cmd, &unix.Flock_t{Type: typ, Start: at, Len: 1})
	}
}

func wholeLock(f *os.File, typ int16) error {
	how := map[int16]int{unix.F_RDLCK: unix.LOCK_SH, unix.F_WRLCK: unix.LOCK_EX, unix.F_UNLCK: unix.LOCK_UN}
	return unix.Flock(int(f.Fd()), how[typ])
}

// U24: the next holder of a lock sees in its mapping what was stored under the lock elsewhere.
func TestMappedWritesPassWithLock(t *testing.T) {
	c := start(t)
	locks := map[string]lockFunc{
		"fcntl": byteLock(unix.F_SETLKW, 0), "ofd": byteLock(unix.F_OFD_SETLKW, 0), "flock": wholeLock,
	}
	releases := map[string]func(*os.File, lockFunc) error{
		"unlock":    func(f *os.File, lock lockFunc) error { return lock(f, unix.F_UNLCK) },
		"downgrade": func(f *os.File, lock lockFunc) error { return lock(f, unix.F_RDLCK) },
		"close":     func(f *os.File, _ lockFunc) error { return f.Close() },
	}
	for kind, lock := range locks {
		for how, release := range releases {
			for _, suffix := range []string{"", ".lock"} {
				t.Run(kind+"-"+how+suffix, func(t *testing.T) {
					name := path.Base(t.Name()) + ".db"
					here, there := c.mapOn(t, 1, name), c.mapOn(t, 2, name)
					reader := c.openOn(t, 2, name+suffix)
					for want := byte(1); want <= 3; want++ {
						writer := c.openOn(t, 1, name+suffix)
						check(t, lock(writer, unix.F_WRLCK))
						here[0] = want
						check(t, release(writer, lock))
						check(t, lock(reader, unix.F_RDLCK))
						if got := there[0]; got != want {
							t.Fatalf("the next holder sees %d, want %d", got, want)
						}
						check(t, lock(reader, unix.F_UNLCK))
						writer.Close()
					}
				})
			}
		}
	}
}

// U25: nodes that change one page at the same time, under different locks, keep all changes.
func TestMappedRecordsInOnePage(t *testing.T) {
	c := start(t)
	var pages [3][]byte
	var files [3]*os.File
	for i := range pages {
		pages[i], files[i] = c.mapOn(t, i+1, "db"), c.openOn(t, i+1, "db")
	}
	for round := range 10 {
		for i, f := range files {
			record := (i + round) % 3
			check(t, byteLock(unix.F_SETLKW, int64(record))(f, unix.F_WRLCK))
			pages[i][record]++
		}
		for i, f := range files {
			check(t, byteLock(unix.F_SETLKW, int64((i+round)%3))(f, unix.F_UNLCK))
		}
	}
	if got := c.read(1, "db")[:3]; got != "\x0a\x0a\x0a" {
		t.Errorf("the counters are %v, want 10 each", []byte(got))
	}
}

// U24: a snapshot, an unlock after a reload and a shutdown all write back dirty mapped pages.
func TestMappedWritesArePublished(t *testing.T) {
	c := start(t)
	page, lock := c.mapOn(t, 1, "f"), c.openOn(t, 1, "lock")
	expect := func(name string, want byte) {
		t.Helper()
		if got := c.read(2, name)[0]; got != want {
			t.Errorf("%s starts with %q, want %q", name, got, want)
		}
	}
	page[0] = 's'
	check(t, os.Mkdir(c.path(1, "@snapshots", "s"), 0o755))
	expect("@t=s/f", 's')

	check(t, wholeLock(lock, unix.F_WRLCK))
	c.dfs("node", "reload", "--data", c.data(1))
	page[0] = 'r'
	check(t, wholeLock(lock, unix.F_UNLCK))
	expect("f", 'r')

	page[0] = 't'
	check(t, unix.Kill(c.pid(1), unix.SIGTERM))
	waitFor(t, "the node to stop", func() bool { return c.pid(1) == 0 })
	expect("f", 't')
}
