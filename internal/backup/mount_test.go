package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"dfs/fusefs"
	"dfs/internal/backup/archive"
	"dfs/internal/backup/backupfs"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/linux/mountpoint"
	"dfs/namespace/retain"
	"dfs/tests/testenv"
)

func openView(t *testing.T, a *archive.Archive, at hlc.Timestamp) *archive.View {
	t.Helper()
	im, err := a.Load(t.Context(), at)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { im.Close() })
	view, err := im.View(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(view.Close)
	return view
}

// mountBackup mounts a moment of a backup. It must run in real time.
func mountBackup(t *testing.T, s *memStore, at hlc.Timestamp) (dir string) {
	t.Helper()
	if err := mountpoint.CheckFUSE("/dev/fuse"); err != nil {
		testenv.Unavailable(t, "%v", err)
	}
	a := open(s)
	a.CacheBytes = 64 << 10 // so that the cache trims and drops packs
	store, err := backupfs.New(openView(t, a, at))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(store.Close)
	dir = t.TempDir()
	server, err := fusefs.Mount(fusefs.Config{
		MountPoint: dir, Store: store, ReadOnly: true, Standalone: true, Logger: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		server.Shutdown(false)
		server.Disconnect()
	})
	return dir
}

func listNames(dir string) (names []string, _ error) {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names, err
}

// checkTree compares a directory with the files of a moment. Unless the moment is whole, reads may fail.
func checkTree(t *testing.T, dir string, want map[string]file, whole bool) {
	t.Helper()
	names, err := listNames(dir)
	if err != nil && whole || err == nil && !slices.Equal(names, slices.Sorted(maps.Keys(want))) {
		t.Fatalf("%s has %q (%v), want %d files", dir, names, err, len(want))
	}
	for name, f := range want {
		data, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil && whole || err == nil && !bytes.Equal(data, f.data) {
			t.Fatalf("%s/%s has %d bytes (%v), want %d", dir, name, len(data), err, len(f.data))
		}
	}
}

// BA1: whatever the cluster has discarded before or after an upload, a mount has every cut and no wrong bytes.
func TestMountRandomHistories(t *testing.T) {
	for seed := range uint64(*seeds) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			var m *model
			var cuts []hlc.Timestamp
			synctest.Test(t, func(t *testing.T) {
				m = newModel(newCluster(t, 2), seed)
				m.startBackup(settings)
				for range 8 {
					for range 12 {
						m.change(1 + int(seed%3))
					}
					cuts = append(cuts, m.sync(false).Latest)
				}
			})
			dir := mountBackup(t, m.store, 0)
			checkTree(t, dir, m.files(), true)
			for _, cut := range cuts {
				checkTree(t, fmt.Sprint(dir, "/@t=", cut), m.filesAt(cut), true)
			}
			view := openView(t, open(m.store), 0)
			for _, want := range m.moments {
				if retain.RulesOf(view.RulesAt(want.at)).Preserves(want.at) { // otherwise the name means an earlier moment
					checkTree(t, fmt.Sprint(dir, "/@t=", want.at), want.files, false)
				}
			}
			for _, s := range view.Snapshots {
				checkTree(t, dir+"/@snapshots/"+s.Name, m.filesAt(s.At), false)
			}
			checkVersions(t, m, dir, cuts)
		})
	}
}

// checkVersions checks that @history has the files of all cuts, and only contents that they have had.
func checkVersions(t *testing.T, m *model, dir string, cuts []hlc.Timestamp) {
	names, _ := listNames(dir + "/@history")
	for _, cut := range cuts {
		for name := range m.filesAt(cut) {
			if !slices.Contains(names, name) {
				t.Errorf("@history lacks %s, which existed at %v", name, cut)
			}
		}
	}
	versions, _ := filepath.Glob(dir + "/@history/*/*")
	for _, version := range versions {
		data, err := os.ReadFile(version)
		hadThem := func(o moment) bool {
			f, exists := o.files[filepath.Base(filepath.Dir(version))]
			return exists && bytes.Equal(f.data, data)
		}
		if err == nil && !slices.ContainsFunc(m.moments, hadThem) {
			t.Errorf("%s has %d bytes that the file never had", version, len(data))
		}
	}
}

// The backup outlasts the cluster's retention, and so does the history in its mount.
func TestMountHasWhatClusterDiscarded(t *testing.T) {
	var m *model
	var first, second hlc.Timestamp
	simulate(t, func(t *testing.T, simulated *model) {
		m = simulated
		name := m.fill(2, 100)[0]
		m.startBackup(settings)
		first = m.do(retain.Snapshot{Name: "daily"}).Timestamp
		m.write(name, 0, m.random(100))
		m.sync(false)
		m.do(retain.RemoveSnapshot{Name: "daily"})
		second = m.do(retain.Snapshot{Name: "daily"}).Timestamp
		ino := m.files()[name].ino
		m.remove(name)
		m.sync(false)
		m.do(retain.RemoveSnapshot{Name: "daily"})
		m.expireNames(ino)
		m.thin()
		m.collect()
		m.sync(false)
	})
	dir := mountBackup(t, m.store, 0)
	for _, want := range m.moments {
		checkTree(t, fmt.Sprint(dir, "/@t=", want.at), want.files, true)
	}
	checkTree(t, dir+"/@snapshots/daily", m.filesAt(second), true)
	checkTree(t, fmt.Sprint(dir, "/@snapshots/daily~", first), m.filesAt(first), true)
	if versions, err := listNames(dir + "/@history/file1"); len(versions) != 2 {
		t.Errorf("the deleted file has the versions %q: %v", versions, err)
	}

	earlier := mountBackup(t, m.store, first)
	checkTree(t, earlier, m.filesAt(first), true)
	if _, err := os.Stat(fmt.Sprint(earlier, "/@t=", first+1)); !errors.Is(err, unix.ENOENT) {
		t.Errorf("a moment after that of the mount: %v", err)
	}
}

func TestSnapshotsOfAllChains(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		dir := m.makeInode(1, "dir", unix.S_IFDIR|0o755)
		take := func(name string) hlc.Timestamp { return m.do(retain.Snapshot{Dir: dir, Name: name}).Timestamp }
		want := map[string]hlc.Timestamp{"deleted": take("deleted"), "renamed": take("renamed")}
		take("replaced")
		take("twice")
		m.startBackup(settings)
		m.sync(false)
		for _, name := range []string{"deleted", "replaced", "twice"} {
			m.do(retain.RemoveSnapshot{Dir: dir, Name: name})
		}
		m.do(retain.RenameSnapshot{Dir: dir, OldName: "renamed", NewName: "new"})
		want["replaced"] = take("replaced")
		take("twice")
		m.thin()
		m.collect()
		m.sync(true)
		m.do(retain.RemoveSnapshot{Dir: dir, Name: "twice"})
		m.sync(false)

		a := open(m.store)
		all, err := a.Snapshots(t.Context())
		var listed []string
		for _, s := range all {
			listed = append(listed, fmt.Sprint(s.Path, " ", s.Name, s.Former, s.Deleted != 0))
		}
		const wantListed = "/dir deleted[] true, /dir new[renamed] false, /dir replaced[] true, /dir twice[] true, " +
			"/dir replaced[] false, /dir twice[] true"
		if got := strings.Join(listed, ", "); got != wantListed || err != nil {
			t.Errorf("the snapshots are %s: %v", got, err)
		}
		want[all[3].UniqueName()] = all[3].At
		for name, at := range want {
			if got, err := a.FindSnapshot(t.Context(), name); got != at {
				t.Errorf("%s is at %v (%v), want %v", name, got, err, at)
			}
		}
		for name, kind := range map[string]errs.Kind{"twice": errs.Invalid, "unknown": errs.NotFound} {
			if _, err := a.FindSnapshot(t.Context(), name); errs.KindOf(err) != kind {
				t.Errorf("%s: %v, want %v", name, err, kind)
			}
		}
		if err := openView(t, a, 0).CheckChain(want["deleted"]); err == nil {
			t.Error("a mount would substitute another moment for one that the first chain has")
		}

		intact := m.store.names("/rows/")
		take("lost")
		m.sync(false)
		for _, name := range m.store.names("/rows/") {
			if !slices.Contains(intact, name) {
				m.must(m.store.Delete(t.Context(), name))
			}
		}
		if rest, err := a.Snapshots(t.Context()); len(rest) != len(all) || errs.KindOf(err) != errs.Corrupt {
			t.Errorf("with a damaged round, there are %d snapshots: %v", len(rest), err)
		}
	})
}

// A view downloads each pack once, when it is needed. A fault costs the affected files and one warning, until it is over.
func TestViewWithFaults(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.fill(9, 100)
		m.startBackup(settings)
		m.sync(false)
		packs := m.store.names("/data/")
		for fault, inject := range map[string]func(s *memStore){
			"altered": func(s *memStore) { s.objects[packs[0]] = s.objects[packs[1]] },
			"missing": func(s *memStore) { delete(s.objects, packs[0]) },
			"gone":    func(s *memStore) { clear(s.objects) },
		} {
			s := m.store.clone()
			a := open(s)
			var warnings []error
			a.Warn = func(err error) { warnings = append(warnings, err) }
			view := openView(t, a, 0)
			readAll := func() (failed int) {
				time.Sleep(time.Minute)
				for name, f := range m.files() {
					data := make([]byte, 200)
					n, err := view.ReadFile(t.Context(), f.ino, view.At, 7, data)
					if errs.KindOf(err) == errs.Lost {
						failed++
					} else if !bytes.Equal(data[:n], f.data[7:]) {
						t.Errorf("%s: %s has %d bytes: %v", fault, name, n, err)
					}
				}
				return failed
			}
			inject(s)
			readAll()
			if failed := readAll(); failed == 0 || (failed == len(m.files())) != (fault == "gone") || len(warnings) != 1 {
				t.Errorf("%s: %d reads have failed, with the warnings %v", fault, failed, warnings)
			}
			s.objects = m.store.clone().objects
			failed := readAll()
			clear(s.objects)
			if failed += readAll(); failed > 0 {
				t.Errorf("%s: %d reads have failed after the fault", fault, failed)
			}
		}
	})
}

func TestViewOfTargetThatHangs(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		name := m.fill(1, 100)[0]
		m.startBackup(settings)
		m.sync(false)
		s := m.store.clone()
		view := openView(t, open(s), 0)
		answer := make(chan error)
		defer close(answer)
		s.beforeRead = func(string) error { return <-answer }
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := view.ReadFile(ctx, m.files()[name].ino, view.At, 0, make([]byte, 1)); errs.KindOf(err) != errs.Interrupted {
			t.Errorf("a reader that gives up: %v", err)
		}
	})
}

// BA1: the present of a mount has a version that was purged later in its round. cp must not take that for a hole.
func TestMountBeforePurge(t *testing.T) {
	var m *model
	var name string
	var at hlc.Timestamp
	simulate(t, func(t *testing.T, simulated *model) {
		m = simulated
		name = m.create()
		m.write(name, 1<<20, m.random(100))
		at = m.moments[len(m.moments)-1].at
		m.write(name, 1<<20, m.random(100))
		m.purge(name)
		m.collect()
		m.startBackup(settings)
		m.sync(false)
	})
	fd, err := unix.Open(filepath.Join(mountBackup(t, m.store, at), name), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err == nil {
		defer unix.Close(fd)
		_, err = unix.Seek(fd, 0, unix.SEEK_DATA)
	}
	if err != unix.ESTALE {
		t.Errorf("looking for the data of the purged version: %v", err)
	}
}
