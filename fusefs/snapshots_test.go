package fusefs

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// U3: a listing that outlasts the retention period still returns every name that existed
// throughout.
func TestListingOutlivesRetention(t *testing.T) {
	m := mount(t)
	const entries = 3 * largeDirectory
	name := func(i int) string { return fmt.Sprintf("%04d", i) }
	for i := range entries {
		m.store.Must(ids.Namespace, namespace.Create{
			Parent: ids.RootIno, Name: name(i), Mode: unix.S_IFREG | 0o644,
		}.Encode())
	}
	dir, err := os.Open(m.dir)
	must(t, err)
	defer dir.Close()
	first, err := dir.Readdirnames(1)
	must(t, err)
	for i := range entries { // replace each file by rename, like an editor
		m.store.Must(ids.Namespace, namespace.Create{
			Parent: ids.RootIno, Name: "new", Mode: unix.S_IFREG | 0o644,
		}.Encode())
		m.store.Must(ids.Namespace, namespace.Rename{
			OldParent: ids.RootIno, OldName: "new", NewParent: ids.RootIno, NewName: name(i),
		}.Encode())
	}
	m.store.ExpireHistory()
	m.store.GC()
	rest, err := dir.Readdirnames(-1)
	must(t, err)
	if got := len(first) + len(rest); got != entries {
		t.Errorf("U3: listed %d names, want %d", got, entries)
	}
}

func TestSnapshots(t *testing.T) {
	m := mount(t)
	p := func(name string) string { return filepath.Join(m.dir, name) }
	m.sh(t, "mkdir d; echo one >f; echo one >d/f; mkdir @snapshots/before-upgrade; echo two >f; echo two >d/f; "+
		"mkdir @snapshots/after")
	for range 2 { // the second round runs with only snapshots retained
		for name, want := range map[string]string{
			"@snapshots/before-upgrade/d/f": "one\n", "@snapshots/after/d/f": "two\n",
			"@t=before-upgrade/f": "one\n", "d/@t=before-upgrade/f": "one\n", "d/f@t=before-upgrade": "one\n",
		} {
			if got := read(t, p(name)); got != want {
				t.Errorf("%s: %q, want %q", name, got, want)
			}
		}
		m.store.ExpireHistory()
	}
	if got := m.sh(t, "ls @snapshots; ls -l @snapshots >/dev/null; ls"); got != "after\nbefore-upgrade\nd\nf" {
		t.Errorf("listings: %s", got)
	}
	wantErrno(t, "duplicate name", os.Mkdir(p("@snapshots/after"), 0o755), unix.EEXIST)
	wantErrno(t, "name that parses as a time", os.Mkdir(p("@snapshots/2026-11-22"), 0o755), unix.EINVAL)
	wantErrno(t, "a name with @t=", os.Mkdir(p("@snapshots/a@t=b"), 0o755), unix.EINVAL)
	wantErrno(t, "create a file", os.WriteFile(p("@snapshots/file"), nil, 0o644), unix.EROFS)
	wantErrno(t, "rename out", os.Rename(p("@snapshots/after"), p("later")), unix.EROFS)
	wantErrno(t, "remove @snapshots", unix.Rmdir(p("@snapshots")), unix.EROFS)
	wantErrno(t, "removal by @t=", unix.Rmdir(p("@t=after")), unix.EROFS)
	wantErrno(t, "change", os.Mkdir(p("@snapshots/after/x"), 0o755), unix.EROFS)
	wantErrno(t, "remove a missing snapshot", unix.Rmdir(p("@snapshots/never")), unix.ENOENT)
	must(t, unix.Rmdir(p("@snapshots/before-upgrade")))
	for _, name := range []string{"@snapshots/before-upgrade", "@t=before-upgrade", "f@t=before-upgrade"} {
		_, err := os.Stat(p(name))
		wantErrno(t, name, err, unix.ENOENT)
	}
	if got := m.sh(t, "ls @snapshots"); got != "after" {
		t.Errorf("remaining snapshots: %s", got)
	}
}

// Creating and removing snapshots requires write permission on the root.
func TestSnapshotPermissions(t *testing.T) {
	m := mount(t)
	const stranger = "setpriv --reuid 65534 --regid 65534 --clear-groups "
	got := m.sh(t, stranger+"mkdir @snapshots/mine 2>&1 || true")
	if !strings.Contains(got, "Permission denied") {
		t.Errorf("mkdir without write permission printed %q", got)
	}
	m.sh(t, "chmod 777 .; "+stranger+"mkdir @snapshots/mine; "+stranger+"rmdir @snapshots/mine")
}

// An expired timestamp resolves to the latest retained one before it. Open files, and names that a
// process has already resolved, keep their timestamp (U3).
func TestExpiredTimestamp(t *testing.T) {
	m := mount(t)
	p := func(name string) string { return filepath.Join(m.dir, name) }
	write(t, p("f"), "one")
	first := m.timestamp()
	must(t, os.Mkdir(p("@snapshots/s"), 0o755))
	write(t, p("f"), "two, longer")
	write(t, p("g"), "new")
	then := m.timestamp()
	write(t, p("f"), "three")
	f, err := os.Open(p("f@t=" + then))
	must(t, err)
	d, err := os.Open(p("@t=" + then))
	must(t, err)
	path, err := unix.Open(p("@t="+then), unix.O_PATH, 0) // behaves like a working directory
	must(t, err)
	defer unix.Close(path)
	m.store.ExpireHistory()
	m.store.GC()
	if got := read(t, p("@t="+then+"/f")); got != "two, longer" {
		t.Errorf("U3: read through an already resolved name = %q", got)
	}
	if got := m.sh(t, "cat @t="+then+"/f; ls @t="+then); got != "onef" {
		t.Errorf("fallback to the previous retained timestamp read %q", got)
	}
	must(t, m.f.history.Pins.Update(t.Context(), hlc.Latest, false)) // expire cached resolutions
	m.store.GC()
	buf := make([]byte, 20)
	if n, _ := f.ReadAt(buf, 4); string(buf[:n]) != " longer" {
		t.Errorf("U3: an open file holds %q", buf[:n])
	}
	if names, err := d.Readdirnames(-1); err != nil || fmt.Sprint(slices.Sorted(slices.Values(names))) != "[f g]" {
		t.Errorf("U3: an open directory lists %v, %v", names, err)
	}
	g := fmt.Sprintf("/proc/self/fd/%d/g", d.Fd())
	if got := read(t, g); got != "new" {
		t.Errorf("U3: a file in an open directory holds %q", got)
	}
	must(t, f.Close())
	must(t, d.Close())
	eventually(t, "the timestamp is unpinned", func() bool {
		must(t, m.f.history.Pins.Update(t.Context(), hlc.Latest, false))
		return len(retain.ExpiredPins(m.store.Rows(ids.Namespace))) == 0
	})
	m.store.GC()
	if got := read(t, p("@t="+then+"/f")); got != "one" {
		t.Errorf("fallback to the previous retained timestamp read %q", got)
	}
	_, err = unix.Openat(path, "never", unix.O_RDONLY, 0)
	wantErrno(t, "lookup in an unpinned directory", err, unix.ESTALE)
	_, err = os.Stat(p("@t=" + first))
	wantErrno(t, "before the oldest retained timestamp", err, unix.ENOENT)
	if !strings.Contains(m.log.String(), "no history that old is retained") {
		t.Errorf("log lacks the reason:\n%s", m.log)
	}
}

// The name of an expired version returns ENOENT rather than resolving to another version.
func TestExpiredVersion(t *testing.T) {
	m := mount(t)
	p := func(name string) string { return filepath.Join(m.dir, name) }
	write(t, p("f"), "one")
	write(t, p("early"), "three")
	gone := []string{m.sh(t, "ls @history/f")}
	write(t, p("f"), "two")
	gone = append(gone, strings.Split(m.sh(t, "ls @history/f"), "\n")[1])
	must(t, os.Rename(p("early"), p("f")))
	m.store.ExpireHistory()
	for _, name := range gone {
		_, err := os.ReadFile(p("@history/f/" + name))
		wantErrno(t, "expired version", err, unix.ENOENT)
	}
	if got := fmt.Sprintf("%q", m.versions(t, "", "f")); got != `["three"]` {
		t.Errorf("remaining versions: %s", got)
	}
}

// An existing snapshot whose name parses as a time stays reachable, but new ones are rejected.
func TestSnapshotNamedLikeTime(t *testing.T) {
	m := mount(t)
	const name = "Sun Nov 22 10:42:07 UTC 2020"
	file := filepath.Join(m.dir, "file")
	must(t, os.WriteFile(file, []byte("old"), 0o600))
	m.store.Must(ids.Namespace, retain.Snapshot{Name: name}.Encode())
	must(t, os.WriteFile(file, []byte("new"), 0o600))
	for _, path := range []string{"file@t=" + name, "@t=" + name + "/file", "@snapshots/" + name + "/file"} {
		if got, err := os.ReadFile(filepath.Join(m.dir, path)); string(got) != "old" {
			t.Errorf("%s: got %q, %v", path, got, err)
		}
	}
	must(t, syscall.Rmdir(filepath.Join(m.dir, "@snapshots", name)))
	for _, name := range []string{name, "2026-11-22 10:42 CST"} {
		if err := os.Mkdir(filepath.Join(m.dir, "@snapshots", name), 0o755); !errors.Is(err, syscall.EINVAL) {
			t.Errorf("mkdir %q: got %v, want EINVAL", name, err)
		}
	}
}
