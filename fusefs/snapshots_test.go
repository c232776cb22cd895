package fusefs

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/objects"
	"dfs/internal/retention"
	"dfs/namespace"
	"dfs/tests/testenv"
)

// letGo lets go of everything before now but for snapshots.
func (s *fake) letGo() {
	s.must(ids.Namespace, namespace.SetPolicy{Policy: retention.Policy{All: 1}}.Encode())
	s.must(ids.Namespace, namespace.Thin{Now: hlc.Latest}.Encode())
}

// sweep deletes what no kept moment sees, and none that is in use.
func (s *fake) sweep() {
	kept, pins := s.Kept(), s.inUse(false)
	s.mu.Lock()
	defer s.mu.Unlock()
	tx := s.index.Begin()
	for sub := range ids.Subgroup(1 + s.shards) {
		owner := objects.Owner
		if sub == ids.Namespace {
			owner = namespace.Owner
		}
		rows, _ := s.index.Sweep(sub, func(key []byte, since, until hlc.Timestamp) bool {
			return kept.Any(since, until) || pins.Any(owner(key), since, until)
		}).Next(1 << 20)
		tx.Forget(rows)
	}
	if err := tx.Commit(); err != nil {
		panic(err)
	}
}

// U3: a directory that is read for longer than the past is kept shows all that was there the whole time.
func TestListingOutlivesItsMoment(t *testing.T) {
	m := mount(t)
	const entries = 3 * batchSize
	name := func(i int) string { return fmt.Sprintf("%04d", i) }
	for i := range entries {
		m.store.must(ids.Namespace, namespace.Create{Parent: ids.RootIno, Name: name(i), Mode: unix.S_IFREG | 0o644}.Encode())
	}
	dir, err := os.Open(m.dir)
	must(t, err)
	defer dir.Close()
	first, err := dir.Readdirnames(1)
	must(t, err)
	for i := range entries { // as editors do when they save
		m.store.must(ids.Namespace, namespace.Create{Parent: ids.RootIno, Name: "new", Mode: unix.S_IFREG | 0o644}.Encode())
		m.store.must(ids.Namespace, namespace.Rename{OldParent: ids.RootIno, OldName: "new", NewParent: ids.RootIno, NewName: name(i)}.Encode())
	}
	m.store.letGo()
	m.store.sweep()
	rest, err := dir.Readdirnames(-1)
	must(t, err)
	if got := len(first) + len(rest); got != entries {
		t.Errorf("U3: %d names are listed, %d were there all the time", got, entries)
	}
}

func TestSnapshots(t *testing.T) {
	m := mount(t)
	p := func(name string) string { return filepath.Join(m.dir, name) }
	m.sh(t, "mkdir d; echo one >f; echo one >d/f; mkdir @snapshots/before-upgrade; echo two >f; echo two >d/f; mkdir @snapshots/after")
	for range 2 { // the second time nothing else is left
		for name, want := range map[string]string{
			"@snapshots/before-upgrade/d/f": "one\n", "@snapshots/after/d/f": "two\n",
			"@t=before-upgrade/f": "one\n", "d/@t=before-upgrade/f": "one\n", "d/f@t=before-upgrade": "one\n",
		} {
			if got := read(t, p(name)); got != want {
				t.Errorf("%s: %q, want %q", name, got, want)
			}
		}
		m.store.letGo()
	}
	if got := m.sh(t, "ls @snapshots; ls -l @snapshots >/dev/null; ls"); got != "after\nbefore-upgrade\nd\nf" {
		t.Errorf("listings: %s", got)
	}
	want(t, "a name twice", os.Mkdir(p("@snapshots/after"), 0o755), unix.EEXIST)
	want(t, "a time for a name", os.Mkdir(p("@snapshots/2026-11-22"), 0o755), unix.EINVAL)
	want(t, "a name with @t=", os.Mkdir(p("@snapshots/a@t=b"), 0o755), unix.EINVAL)
	want(t, "a file", os.WriteFile(p("@snapshots/file"), nil, 0o644), unix.EROFS)
	want(t, "rename out", os.Rename(p("@snapshots/after"), p("later")), unix.EROFS)
	want(t, "removal of all", unix.Rmdir(p("@snapshots")), unix.EROFS)
	want(t, "removal by @t=", unix.Rmdir(p("@t=after")), unix.EROFS)
	want(t, "change", os.Mkdir(p("@snapshots/after/x"), 0o755), unix.EROFS)
	want(t, "removal of what is not", unix.Rmdir(p("@snapshots/never")), unix.ENOENT)
	must(t, unix.Rmdir(p("@snapshots/before-upgrade")))
	for _, name := range []string{"@snapshots/before-upgrade", "@t=before-upgrade", "f@t=before-upgrade"} {
		_, err := os.Stat(p(name))
		want(t, name, err, unix.ENOENT)
	}
	if got := m.sh(t, "ls @snapshots"); got != "after" {
		t.Errorf("one is left: %s", got)
	}
}

// Who may write to the root may make and remove snapshots, and nobody else.
func TestSnapshotPermissions(t *testing.T) {
	m := mount(t)
	const stranger = "setpriv --reuid 65534 --regid 65534 --clear-groups "
	got := m.sh(t, stranger+"mkdir @snapshots/mine 2>&1 || true")
	if !strings.Contains(got, "Permission denied") {
		t.Errorf("a stranger makes a snapshot: %q", got)
	}
	m.sh(t, "chmod 777 .; "+stranger+"mkdir @snapshots/mine; "+stranger+"rmdir @snapshots/mine")
}

// What is not kept any more is answered by the last moment before it that is. But what is open stays, and so does what a name has
// led a process to (U3).
func TestLetGo(t *testing.T) {
	m := mount(t)
	p := func(name string) string { return filepath.Join(m.dir, name) }
	write(t, p("f"), "one")
	first := m.moment()
	must(t, os.Mkdir(p("@snapshots/s"), 0o755))
	write(t, p("f"), "two, longer")
	write(t, p("g"), "new")
	then := m.moment()
	write(t, p("f"), "three")
	f, err := os.Open(p("f@t=" + then))
	must(t, err)
	d, err := os.Open(p("@t=" + then))
	must(t, err)
	path, err := unix.Open(p("@t="+then), unix.O_PATH, 0) // as a working directory is
	must(t, err)
	defer unix.Close(path)
	m.store.letGo()
	m.store.sweep()
	if got := read(t, p("@t="+then+"/f")); got != "two, longer" {
		t.Errorf("U3: who began to walk a tree goes on with %q", got)
	}
	if got := m.sh(t, "cat @t="+then+"/f; ls @t="+then); got != "onef" {
		t.Errorf("the moment before is %q", got)
	}
	m.f.history.pins.collect(hlc.Latest, false) // long after
	m.store.sweep()
	buf := make([]byte, 20)
	if n, _ := f.ReadAt(buf, 4); string(buf[:n]) != " longer" {
		t.Errorf("U3: an open file holds %q", buf[:n])
	}
	if names, err := d.Readdirnames(-1); err != nil || fmt.Sprint(names) != "[f g]" {
		t.Errorf("U3: an open directory lists %v, %v", names, err)
	}
	g := fmt.Sprintf("/proc/self/fd/%d/g", d.Fd())
	if got := read(t, g); got != "new" {
		t.Errorf("U3: a file in an open directory holds %q", got)
	}
	must(t, f.Close())
	must(t, d.Close())
	eventually(t, "the moment is not used any more", func() bool { return len(m.f.history.pins.collect(hlc.Latest, false)) == 0 })
	m.store.sweep()
	if got := read(t, p("@t="+then+"/f")); got != "one" {
		t.Errorf("the moment before is %q", got)
	}
	_, err = unix.Openat(path, "never", unix.O_RDONLY, 0)
	want(t, "what is not open", err, unix.ESTALE)
	_, err = os.Stat(p("@t=" + first))
	want(t, "before everything that is kept", err, unix.ENOENT)
	if !strings.Contains(m.log.String(), "no history that old is retained") {
		t.Errorf("the log does not say why:\n%s", m.log)
	}
}

// A version that no kept moment sees is not there, and nothing else goes by its name.
func TestVersionLetGo(t *testing.T) {
	m := mount(t)
	p := func(name string) string { return filepath.Join(m.dir, name) }
	write(t, p("f"), "one")
	write(t, p("early"), "three")
	gone := []string{m.sh(t, "ls @history/f")}
	write(t, p("f"), "two")
	gone = append(gone, strings.Split(m.sh(t, "ls @history/f"), "\n")[1])
	must(t, os.Rename(p("early"), p("f")))
	m.store.letGo()
	for _, name := range gone {
		_, err := os.ReadFile(p("@history/f/" + name))
		want(t, "a version that was let go", err, unix.ENOENT)
	}
	if got := fmt.Sprintf("%q", m.versions(t, "", "f")); got != `["three"]` {
		t.Errorf("what is left: %s", got)
	}
}

// swept is a store that has deleted what no kept moment sees.
type swept struct{ *fake }

func (s swept) History(sub ids.Subgroup, key []byte, fn func(since hlc.Timestamp, value []byte, deleted bool) bool) {
	kept, until := s.Kept(), hlc.Latest
	s.fake.History(sub, key, func(since hlc.Timestamp, value []byte, deleted bool) bool {
		seen := kept.Any(since, until)
		until = since
		return !seen || fn(since, value, deleted)
	})
}

// U8: which versions there are does not depend on what a node has deleted, and each shows what it is called after.
func TestVersionsAfterSweep(t *testing.T) {
	for seed := range testenv.Seeds(t, 0, 40) {
		rng := rand.New(rand.NewPCG(seed, 3))
		s := newFake()
		t.Cleanup(s.close)
		names := []string{"a", "b"}
		for range 60 {
			name, other := names[rng.IntN(2)], names[rng.IntN(2)]
			r := s.index.At(ids.Namespace, hlc.Latest)
			ino, _, err := namespace.Lookup(r, ids.RootIno, name)
			var op namespace.Op
			switch n := rng.IntN(12); {
			case err != nil:
				op = namespace.Create{Parent: ids.RootIno, Name: name, Mode: unix.S_IFREG | 0o644}
			case n == 0:
				op = namespace.Unlink{Parent: ids.RootIno, Name: name}
			case n == 1 && name != other:
				op = namespace.Rename{OldParent: ids.RootIno, OldName: name, NewParent: ids.RootIno, NewName: other}
			case n == 2:
				op = namespace.Snapshot{Name: fmt.Sprint(s.Physical())}
			case n == 3:
				op = namespace.SetPolicy{Policy: retention.Policy{All: time.Duration(1 + rng.IntN(1e6))}}
			case n == 4:
				op = namespace.Thin{Now: hlc.Latest}
			case n == 5:
				s.must(s.DataShard(ino), objects.Begin(objects.SetTimes{Ino: ino, Mtime: objects.Time{Kind: objects.TimeNow}}.Encode()))
				continue
			case n < 8:
				s.must(s.DataShard(ino), objects.SetTimes{Ino: ino, KeepCtime: true}.Encode())
				continue
			default:
				write := objects.Write{Ino: ino}.Encode()
				if rng.IntN(2) == 0 {
					write = objects.Begin(write)
				}
				s.must(s.DataShard(ino), write, fmt.Append(nil, rng.Uint32()))
				continue
			}
			s.must(ids.Namespace, op.Encode())
		}
		all := newFilesystem(t.Context(), Config{Store: s}.withDefaults())
		less := newFilesystem(t.Context(), Config{Store: swept{s}}.withDefaults())
		kept := s.Kept()
		for _, name := range names {
			a, b := versionsInRoot(t, all, name), versionsInRoot(t, less, name)
			if !slices.Equal(a, b) {
				t.Fatalf("U8: seed %d: versions of %s are %v, after a sweep %v; kept %v", seed, name, a, b, kept)
			}
			for _, v := range a {
				ino, _, err := namespace.Lookup(s.index.At(ids.Namespace, kept.First(v.at)), ids.RootIno, name)
				if err != nil || ino != v.ino {
					t.Errorf("U8: seed %d: version %v of %s is inode %d, %v; want %d; kept %v", seed, v.at, name, ino, err, v.ino, kept)
				}
			}
		}
	}
}
