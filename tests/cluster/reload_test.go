package cluster

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"dfs/internal/api/health"
	"dfs/internal/leaf/ids"

	"golang.org/x/sys/unix"
)

const listed = 1000 // number of entries in the directory that hold lists

// hold is a writer process that holds open files, an unlinked file, locks, a mapping, a directory
// stream and a working directory. It keeps using and checking them until stdin is closed.
func hold(dir string) error {
	if err := os.Chdir(dir); err != nil {
		return err
	}
	var files [4]*os.File
	for i, name := range []string{"open", "gone", "unlocked", "turn"} {
		f, err := os.OpenFile(name, os.O_RDWR|os.O_CREATE, 0o644)
		if err != nil {
			return err
		}
		files[i] = f
	}
	// intrude must not find the file before it is locked.
	err := errors.Join(os.Remove("gone"), unix.Flock(int(files[2].Fd()), unix.LOCK_EX), os.Rename("unlocked", "mine"))
	if err != nil {
		return err
	}
	page, err := mapped("mapped")
	if err != nil {
		return err
	}
	failed := make(chan error, 2)
	go func() { // blocks while intrude holds the lock
		err := unix.FcntlFlock(files[3].Fd(), unix.F_SETLKW, &unix.Flock_t{Type: unix.F_WRLCK})
		failed <- err
		if err == nil {
			fmt.Println("synced", 1)
		}
	}()
	var ended atomic.Bool
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		ended.Store(true)
	}()
	names := &dirReader{}
	for k := int64(1); !ended.Load(); k++ {
		fmt.Println("wrote", k)
		if err := errors.Join(names.next(), appendLine(files[0], k), appendLine(files[1], k)); err != nil {
			return fmt.Errorf("round %d: %w", k, err)
		}
		if here, err := os.Getwd(); err != nil || here != dir {
			return fmt.Errorf("round %d: the working directory is %q: %w", k, here, err)
		}
		again, err := strconv.ParseInt(strings.TrimRight(string(page[:20]), "\x00"), 10, 64)
		if k > 1 && (err != nil || again != k-1) {
			return fmt.Errorf("round %d: mapping contains %q: %w", k, page[:20], err)
		}
		copy(page, fmt.Sprintf("%d\x00", k))
	}
	return <-failed
}

func mapped(name string) ([]byte, error) {
	f, err := os.OpenFile(name, os.O_RDWR|os.O_CREATE, 0o644)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if err := f.Truncate(4096); err != nil {
		return nil, err
	}
	return unix.Mmap(int(f.Fd()), 0, 4096, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
}

// appendLine writes line k to a file that has k-1 lines, checks the offset and reads the line back.
func appendLine(f *os.File, k int64) error {
	line := fmt.Sprintf("%09d\n", k)
	if _, err := f.WriteString(line); err != nil {
		return err
	}
	at, err := f.Seek(0, io.SeekCurrent)
	if err != nil || at != k*int64(len(line)) {
		return fmt.Errorf("%s: unexpected offset %d: %w", f.Name(), at, err)
	}
	got := make([]byte, len(line))
	if _, err := f.ReadAt(got, at-int64(len(line))); err != nil || string(got) != line {
		return fmt.Errorf("%s: read %q, want %q: %w", f.Name(), got, line, err)
	}
	return nil
}

// dirReader lists the directory "many" in small batches, and checks that each entry appears exactly
// once.
type dirReader struct {
	dir  *os.File
	seen map[string]bool
}

func (r *dirReader) next() (err error) {
	if r.dir == nil {
		r.seen = map[string]bool{}
		if r.dir, err = os.Open("many"); err != nil {
			return err
		}
	}
	names, err := r.dir.Readdirnames(10)
	for _, name := range names {
		if r.seen[name] {
			return fmt.Errorf("%q is listed twice", name)
		}
		r.seen[name] = true
	}
	if !errors.Is(err, io.EOF) {
		return err
	}
	for i := range listed {
		if !r.seen[strconv.Itoa(i)] {
			return fmt.Errorf("%d is not listed", i)
		}
	}
	err = r.dir.Close()
	r.dir = nil
	return err
}

// intrude is a writer process that competes with hold from another node until stdin is closed. It
// owns the lock that hold waits for, tries to take the lock that hold owns, and creates files in
// the directory that hold lists.
func intrude(dir string) error {
	turn, err := os.OpenFile(filepath.Join(dir, "turn"), os.O_RDWR|os.O_CREATE, 0o644)
	if err == nil {
		err = unix.FcntlFlock(turn.Fd(), unix.F_SETLKW, &unix.Flock_t{Type: unix.F_WRLCK})
	}
	if err != nil {
		return err
	}
	fmt.Println("synced", 1)
	var ended atomic.Bool
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		ended.Store(true)
	}()
	var theirs *os.File
	for k := 1; !ended.Load(); k++ {
		fmt.Println("wrote", k)
		if err := os.WriteFile(filepath.Join(dir, "many", fmt.Sprint("new", k)), nil, 0o644); err != nil {
			return err
		}
		if theirs == nil {
			theirs, _ = os.OpenFile(filepath.Join(dir, "mine"), os.O_RDWR, 0) // may not exist yet
			continue
		}
		if err := unix.Flock(int(theirs.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != unix.EWOULDBLOCK {
			return fmt.Errorf("round %d: flock of a file locked on another node: %v, want EWOULDBLOCK", k, err)
		}
	}
	return nil
}

func (c *cluster) data(n int) string { return filepath.Join(c.dir, fmt.Sprint("node", n), "data") }

// replica returns the directory of a node's replica of a group. Group 1 has all files on up to three nodes.
func (c *cluster) replica(n int, g ids.Group) string {
	return filepath.Join(c.data(n), "groups", fmt.Sprint(g))
}

// Repeated reloads preserve applications' open files (linked or not), working directories, held and
// pending locks, mappings and directory streams. No write is lost or duplicated.
func TestReload(t *testing.T) {
	c := start(t)
	if err := os.MkdirAll(c.path(3, "shared", "many"), 0o755); err != nil {
		t.Fatal(err)
	}
	for i := range listed {
		c.write(3, filepath.Join("shared", "many", strconv.Itoa(i)), "")
	}
	other := startIn(c, "intrude", 1, "shared")
	waitFor(t, "the lock of the other node", func() bool { return other.synced.Load() > 0 })
	held := startIn(c, "hold", 2, "shared")
	var writers []*ledger
	for node := 1; node <= 3; node++ {
		writers = append(writers, startWriter(c, "pair", node, fmt.Sprint("writer", node)))
	}
	all := append([]*ledger{held, other}, writers...)
	times := 4
	if testing.Short() {
		times = 2
	}
	for range times {
		for _, l := range all {
			target := l.wrote.Load() + 25
			waitFor(t, "the writers to make progress", func() bool { return l.wrote.Load() > target || l.exited() })
		}
		c.dfs("node", "reload", "--data", c.data(2))
	}
	if held.synced.Load() > 0 {
		t.Error("lock granted while another node holds it")
	}
	if err := other.finish(); err != nil {
		t.Errorf("on another node: %v", err)
	}
	waitFor(t, "the pending lock", func() bool { return held.synced.Load() > 0 || held.exited() })
	if err := held.finish(); err != nil {
		t.Errorf("on the node that was reloaded: %v", err)
	}
	for _, l := range writers {
		if l.exited() {
			l.kill()
			t.Errorf("the writer on node %d has failed: %s", l.node, &l.stderr)
		}
		l.kill()
		for node := 1; node <= 3; node++ {
			l.check(c, node)
		}
	}
}

// installed copies the dfs binary to a temporary path. It returns the path, the binary's contents
// and a function that atomically replaces the copy.
func installed(t *testing.T) (path string, good []byte, install func(text []byte)) {
	t.Helper()
	path = filepath.Join(t.TempDir(), "dfs")
	install = func(text []byte) {
		t.Helper()
		if err := errors.Join(os.WriteFile(path+".new", text, 0o755), os.Rename(path+".new", path)); err != nil {
			t.Fatal(err)
		}
	}
	good, err := os.ReadFile(binary)
	if err != nil {
		t.Fatal(err)
	}
	install(good)
	return path, good, install
}

// A reload into a binary that exits is equivalent to a crash: the node's locks are released, and it
// can be restarted.
func TestReloadIntoCrashingBinary(t *testing.T) {
	own, good, install := installed(t)
	c := startProgram(t, own)
	if err := os.MkdirAll(c.path(3, "shared", "many"), 0o755); err != nil {
		t.Fatal(err)
	}
	for i := range listed {
		c.write(3, filepath.Join("shared", "many", strconv.Itoa(i)), "")
	}
	dies := startIn(c, "intrude", 1, "shared")
	waitFor(t, "the lock", func() bool { return dies.synced.Load() > 0 })
	waits := startIn(c, "hold", 2, "shared")
	waitFor(t, "the lock waiter to start", func() bool { return waits.wrote.Load() > 0 })
	install([]byte("#!/bin/sh\ncase \"$*\" in *--succession) exec '" + binary + "' \"$@\";; esac\nexit 1\n"))
	if out, err := runDFS("node", "reload", "--data", c.data(1)); err == nil ||
		!strings.Contains(out, "the new binary exited") {
		t.Errorf("%v\n%s", err, out)
	}
	install(good)
	waitFor(t, "the dead node's lock to be released", func() bool { return waits.synced.Load() > 0 || waits.exited() })
	if err := waits.finish(); err != nil {
		t.Error(err)
	}
	c.dfs("dev", "restart", c.dir, "1")
	c.write(1, "again", "there")
}

// Remote changes made during a reload are visible afterwards, regardless of what the kernel had
// cached.
func TestReloadSeesChanges(t *testing.T) {
	for _, cache := range []string{"0s", "10m"} {
		t.Run("cache "+cache, func(t *testing.T) {
			own, good, install := installed(t)
			c := startProgram(t, own, "--cache", cache)
			c.write(1, "file", "old")
			c.write(1, "was", "")
			known := []string{c.read(2, "file"), c.read(2, "was")}
			page, err := mapped(c.path(2, "page"))
			if err != nil || page[0] != 0 {
				t.Fatal(err, known)
			}
			defer unix.Munmap(page)

			// A wrapper script delays the new binary until the file begin exists.
			begin, waits := filepath.Join(t.TempDir(), "begin"), filepath.Join(t.TempDir(), "waits")
			install(fmt.Appendf(nil, "#!/bin/sh\ncase \"$*\" in *--succession) exec '%s' \"$@\";; esac\n"+
				": >'%s'\nuntil [ -e '%s' ]; do sleep 0.01; done\nexec '%s' \"$@\"\n",
				binary, waits, begin, binary))
			done := make(chan error)
			go func() {
				out, err := runDFS("node", "reload", "--data", c.data(2))
				if err != nil {
					err = fmt.Errorf("%w: %s", err, out)
				}
				done <- err
			}()
			waitFor(t, "the new binary", func() bool { _, err := os.Stat(waits); return err == nil })
			c.write(1, "file", "new and longer")
			c.write(3, "page", "x")
			if err := os.Rename(c.path(1, "was"), c.path(1, "is")); err != nil {
				t.Fatal(err)
			}
			if err := errors.Join(os.WriteFile(begin, nil, 0o600), <-done); err != nil {
				t.Fatal(err)
			}
			install(good)
			if got := c.read(2, "file"); got != "new and longer" {
				t.Errorf("stale read after the reload: %q", got)
			}
			waitFor(t, "the mapping to be updated", func() bool { return page[0] == 'x' })
			waitFor(t, "the rename to be visible", func() bool {
				_, was := os.Stat(c.path(2, "was"))
				_, is := os.Stat(c.path(2, "is"))
				return errors.Is(was, os.ErrNotExist) && is == nil
			})
		})
	}
}

// Reload works if the node's working directory is its own mount point.
func TestReloadFromMountPoint(t *testing.T) {
	c := start(t)
	c.dfs("dev", "kill", c.dir, "3")
	if err := unix.Unmount(c.path(3), unix.MNT_DETACH); err != nil {
		t.Fatal(err)
	}
	node := exec.Command(binary, "node", "--config", "../node3/node.toml", "--mount", ".")
	node.Dir = c.path(3) // also sets $PWD
	if err := node.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = node.Process.Kill(), node.Wait() })
	c.write(1, "file", "there")
	waitFor(t, "the mount", func() bool {
		b, err := os.ReadFile(c.path(3, "file"))
		return err == nil && string(b) == "there"
	})
	c.dfs("node", "reload", "--data", c.data(3))
	if got := c.read(3, "file"); got != "there" {
		t.Errorf("the file has %q", got)
	}
}

// All nodes can be reloaded at once without disturbing their writers.
func TestReloadAll(t *testing.T) {
	c := start(t)
	var writers []*ledger
	for node := 1; node <= 3; node++ {
		writers = append(writers, startWriter(c, "pair", node, fmt.Sprint("writer", node)))
	}
	for range 3 {
		for _, l := range writers {
			target := l.wrote.Load() + 25
			waitFor(t, "the writers to make progress", func() bool { return l.wrote.Load() > target || l.exited() })
		}
		var done sync.WaitGroup
		for node := 1; node <= 3; node++ {
			done.Go(func() {
				// The reload may be refused while the peers are down.
				if out, err := runDFS("node", "reload", "--data", c.data(node)); err != nil {
					t.Logf("node %d: %s", node, out)
				}
			})
		}
		done.Wait()
	}
	for _, l := range writers {
		target := l.wrote.Load() + 25
		waitFor(t, "the writers to resume", func() bool { return l.wrote.Load() > target || l.exited() })
		if l.exited() {
			l.kill()
			t.Errorf("the writer on node %d has failed: %s", l.node, &l.stderr)
		}
		l.kill()
		for node := 1; node <= 3; node++ {
			l.check(c, node)
		}
	}
}

// If the new binary or configuration is incompatible, the node explains why and keeps running.
func TestReloadRefused(t *testing.T) {
	own, good, install := installed(t)
	c := startProgram(t, own)
	held := startWriter(c, "pair", 1, "writer")
	running := func() string {
		t.Helper()
		pid, err := os.ReadFile(filepath.Join(c.data(1), "lock"))
		if err != nil {
			t.Fatal(err)
		}
		path, err := os.Readlink(filepath.Join("/proc", strings.TrimSpace(string(pid)), "exe"))
		if err != nil {
			t.Fatal(err)
		}
		return path
	}
	refused := func(why string) {
		t.Helper()
		out, err := runDFS("node", "reload", "--data", c.data(1))
		if err == nil || !strings.Contains(out, why) || !strings.Contains(out, "dfs: hint:") {
			t.Errorf("want a refusal containing %q: %v\n%s", why, err, out)
		}
		target := held.wrote.Load() + 100
		waitFor(t, "the writer", func() bool { return held.wrote.Load() > target || held.exited() })
	}
	install([]byte("#!/bin/sh\necho too old >&2; exit 2\n"))
	refused("too old")
	install(good)
	config := filepath.Join(c.dir, "node1", "node.toml")
	text, err := os.ReadFile(config)
	if err != nil {
		t.Fatal(err)
	}
	for _, more := range []struct{ setting, why string }{{"cache = 'long'\n", "is not a duration"},
		{"suid = true\n", "differs in suid"}, {"shards = 7\n", "shards"}} {
		if err := os.WriteFile(config, append([]byte(more.setting), text...), 0o600); err != nil {
			t.Fatal(err)
		}
		refused(more.why)
	}
	if err := os.WriteFile(config, text, 0o600); err != nil {
		t.Fatal(err)
	}
	if path := running(); path != own+" (deleted)" {
		t.Errorf("%s runs after refusals", path)
	}
	c.dfs("node", "reload", "--data", c.data(1))
	if path := running(); path != own {
		t.Errorf("%s runs after a reload", path)
	}

	// The verdict warns of whatever would keep the node from starting again.
	await := func(unusable bool) {
		t.Helper()
		waitFor(t, fmt.Sprint("the verdict to say unusable: ", unusable), func() bool {
			outline, _ := c.verdict(binary, 0, c.path(1))
			return strings.Contains(outline, string(health.BinaryUnusable)) == unusable
		})
	}
	await(false)
	if err := os.WriteFile(config, append([]byte("unknown = 1\n"), text...), 0o600); err != nil {
		t.Fatal(err)
	}
	refused("no setting")
	await(true)
	if err := errors.Join(os.WriteFile(config, text, 0o600), os.Rename(own, own+".old")); err != nil {
		t.Fatal(err)
	}
	install([]byte("#!/bin/sh\nexit 2\n"))
	refused("exit status 2")
	await(true)
	install(good)
	await(false)
	c.dfs("node", "reload", "--data", c.data(1))
	if path := running(); path != own {
		t.Errorf("%s runs after a reload", path)
	}
	if held.exited() {
		t.Error("a writer has failed")
	}
	held.kill()
	held.check(c, 3)
}
