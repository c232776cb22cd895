package datadir

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/host/config"
	"dfs/internal/host/smallfile"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/nvm"
	"dfs/shards/arbiter"
	"dfs/tests/testenv"
	"dfs/versionlog"
	"dfs/versionlog/record"
	"dfs/views"
)

// openShelf returns the disks of a node that has two besides its data directory, and a replica of group 1 on disk 1.
func openShelf(t *testing.T) *Disks {
	d, err := openOrCreate(config.Config{Cluster: "test", ID: 1, Data: t.TempDir(), Shards: 1})
	must(t, err)
	t.Cleanup(func() { _ = d.Close() }) // some tests have closed it
	s, err := d.OpenDisks(t.Context(), slog.New(slog.DiscardHandler))
	must(t, err)
	for range 2 {
		_, err := s.Add(t.Context(), NewDiskRequest{Path: t.TempDir(), Force: true})
		must(t, err)
	}
	must(t, s.Assign(1, 1))
	formGroup(t, s.GroupDir(1))
	return s
}

func formGroup(t *testing.T, g *GroupDir) {
	must(t, g.Adopt(1, func(views.PersistentState) views.PersistentState {
		return views.PersistentState{View: views.View{ID: 3, Members: []views.Member{{Node: 1}}, Nodes: []views.Peer{{Node: 1}}}}
	}))
	must(t, os.WriteFile(filepath.Join(g.Segments(), "segment"), []byte("records"), 0o600))
}

// awaitPlace waits until the place of group 1 is as wanted.
func awaitPlace(t *testing.T, s *Disks, want arbiter.Place) {
	t.Helper()
	for timeout := time.After(time.Minute); ; {
		changed := s.Changed()
		if s.Place(1) == want {
			return
		}
		for _, d := range s.List()[1:] {
			select {
			case s.disk(d.Number).suspect <- struct{}{}:
			default:
			}
		}
		select {
		case <-changed:
		case <-timeout:
			t.Fatalf("the place is %+v, want %+v", s.Place(1), want)
		}
	}
}

// unmount makes the directory of a disk empty until mount is called.
func unmount(t *testing.T, s *Disks, number ids.Disk) (mount func()) {
	root, away := s.disk(number).dir, filepath.Join(t.TempDir(), "away")
	must(t, os.Rename(root, away))
	return func() { must(t, os.Rename(away, root)) }
}

// ND11: nothing that a replica does creates a file in a mount point.
func TestUnmountedDiskStaysEmpty(t *testing.T) {
	s := openShelf(t)
	g := s.GroupDir(1)
	d, err := g.Start()
	must(t, err)
	var storage Storage
	must(t, storage.Open(d, g.Disk, StorageConfig{}))
	defer storage.Close()
	unmount(t, s, 1)

	_, _ = storage.CheckFiles(true)
	_, _ = WriteCheckpoint(g.Path, storage.KV)
	_, _, _ = d.Staging().Open(2)
	_, _, _ = d.DistrustLog(), SetAside(g.Path), RestoreIndex(g.Path)
	_, _ = g.Start()
	_ = g.Adopt(2, func(s views.PersistentState) views.PersistentState { return s })
	var again Storage
	_, _ = again.Open(d, g.Disk, StorageConfig{}), again.Close()
	if store, err := index.OpenPebble(g.Index(), index.PebbleConfig{}); err == nil {
		store.Close()
	}
	awaitPlace(t, s, arbiter.Place{Exists: true, Disk: 1})
	if entries, err := os.ReadDir(s.List()[1].Path); len(entries) > 0 || err != nil {
		t.Errorf("the mount point has %v (%v)", entries, err)
	}
}

// ND20: a replica that returns after it was replaced keeps its log, and has no view state.
func TestReturnedReplicaHasNoViewState(t *testing.T) {
	s := openShelf(t)
	first, err := s.GroupDir(1).Start()
	must(t, err)
	mount := unmount(t, s, 1)
	awaitPlace(t, s, arbiter.Place{Exists: true, Disk: 1})
	must(t, s.Assign(1, 2))
	formGroup(t, s.GroupDir(1))
	if second, err := s.GroupDir(1).Start(); err != nil || second.Incarnation <= first.Incarnation {
		t.Errorf("ND3: the incarnation after %d is %+v (%v)", first.Incarnation, second, err)
	}
	mount()
	awaitPlace(t, s, arbiter.Place{Exists: true, Disk: 2, Works: true, Replacing: true, Returned: true, Leftover: true})
	if s.OnlyReplicas() {
		t.Error("the leftover does not count as data")
	}
	must(t, s.Restore(1))
	if state, err := s.GroupDir(1).State(); err != nil || state != (GroupState{}) || !exists(first.Segments(), "segment") {
		t.Errorf("the restored replica has %+v (%v)", state, err)
	}
	must(t, s.DropLeftovers(1))
	awaitPlace(t, s, arbiter.Place{Exists: true, Disk: 1, Works: true})
}

// A replacement no longer waits for its original once the operator has given up the disk of that.
func TestAbandonedOriginalIsForgotten(t *testing.T) {
	s := openShelf(t)
	unmount(t, s, 1)
	awaitPlace(t, s, arbiter.Place{Exists: true, Disk: 1})
	must(t, s.Assign(1, 2))
	for _, abandon := range []bool{false, true} {
		must(t, s.Remove(1, abandon))
		if s.FinishRemovals(); s.Place(1).Replacing == abandon {
			t.Errorf("abandoned: %v; the place is %+v", abandon, s.Place(1))
		}
	}
}

// A disk stays out of use while somebody may still be blocked on it.
func TestHeldDiskDoesNotReturn(t *testing.T) {
	s := openShelf(t)
	d := s.disk(1)
	usable, release := d.Hold()
	mount := unmount(t, s, 1)
	if !d.Blame(nil) || usable.Err() == nil {
		t.Fatal("the unmounted disk works")
	}
	if mount(); d.mayReturn(time.Hour) {
		t.Error("the disk may return while it is held")
	}
	release()
	awaitPlace(t, s, arbiter.Place{Exists: true, Disk: 1, Works: true})
}

// All replicas fail when another program fills their disk for a moment. That is no reason to give it up.
func TestBrieflyFullDiskStays(t *testing.T) {
	d := openShelf(t).disk(1)
	for range maxErrors {
		if d.Blame(unix.ENOSPC) {
			t.Fatal("one incident has condemned the disk")
		}
	}
	if d.fullAt.Store(new(time.Now())); d.refuses(unix.ENOSPC) {
		t.Error("a disk that has just been full counts as refusing")
	}
}

// A disk that passes its probes is given up if its replicas keep failing, until it is added again.
func TestRepeatedErrorsCondemnADisk(t *testing.T) {
	s := openShelf(t)
	for i, err := range [maxErrors]error{unix.EIO, unix.EUCLEAN, unix.EDQUOT} {
		if s.disk(1).Blame(errs.Corrupt) || s.disk(1).Blame(errs.NoSpace) || s.disk(1).Blame(err) != (i+1 == maxErrors) {
			t.Fatalf("after %v: %+v", err, s.List()[1])
		}
	}
	if s.disk(1).mayReturn(time.Hour) {
		t.Error("the disk may return by itself")
	}
	_, err := s.Add(t.Context(), NewDiskRequest{Path: s.List()[1].Path})
	must(t, err)
	awaitPlace(t, s, arbiter.Place{Exists: true, Disk: 1, Works: true})
}

// tree returns the contents of the files below a directory.
func tree(t *testing.T, dir string) map[string]string {
	files := map[string]string{}
	must(t, fs.WalkDir(os.DirFS(dir), ".", func(name string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		text, err := os.ReadFile(filepath.Join(dir, name))
		files[name] = string(text)
		return err
	}))
	return files
}

// A move ends with the files as they were when the replica stopped, whatever changed after the first pass.
func TestMoveCopiesLaterChanges(t *testing.T) {
	s := openShelf(t)
	from, old := s.GroupDir(1).Path, time.Now().Add(-time.Hour)
	write := func(name, text string) {
		path := filepath.Join(from, name)
		must(t, errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600)))
		must(t, os.Chtimes(path, old, old))
	}
	for _, name := range []string{"index/grows", "index/goes", "index/shared", "index/replaced", "gone/file", "floor"} {
		write(name, "old")
	}
	must(t, os.Link(filepath.Join(from, "index/shared"), filepath.Join(from, "index/twin")))
	dir, err := nvm.OpenOS(filepath.Join(from, segmentsName))
	must(t, err)
	active, err := dir.Create("active", 3)
	must(t, errors.Join(err, os.Chtimes(active.String(), old, old)))

	finish, err := s.Copy(t.Context(), 1, 2)
	must(t, err)
	must(t, active.WriteAt(0, []byte("new")))
	must(t, os.Chtimes(active.String(), old, old)) // as if the write had begun long before
	must(t, active.Close())
	write("index/grows", "longer")
	write("index/new", "new")
	write("floor", "new")
	must(t, errors.Join(os.Rename(filepath.Join(from, "index/new"), filepath.Join(from, "index/replaced")),
		os.Remove(filepath.Join(from, "index/goes")), os.RemoveAll(filepath.Join(from, "gone"))))
	want := tree(t, from)
	must(t, finish(true))

	to := s.GroupDir(1).Path
	if got := tree(t, to); to == from || !maps.Equal(got, want) {
		for name := range want {
			t.Errorf("%s is the same in %s: %v", name, to, got[name] == want[name])
		}
	}
	var st unix.Stat_t
	if must(t, unix.Stat(filepath.Join(to, "index/twin"), &st)); st.Nlink != 2 {
		t.Error("a shared table was copied twice")
	}
	if exists(from, viewName) || !s.Place(1).Leftover {
		t.Errorf("ND20: the old directory is not a leftover: %+v", s.Place(1))
	}
}

// A replica moves off a disk that is too full for it to start, and so to send a state transfer.
func TestMoveOfReplicaThatCannotStart(t *testing.T) {
	s := openShelf(t)
	from := s.GroupDir(1)
	if err := unix.Mount("test", from.Path, "tmpfs", 0, "size=8m"); err != nil {
		testenv.Unavailable(t, "cannot mount a small disk: %v", err)
	}
	defer unix.Unmount(from.Path, unix.MNT_DETACH)
	formGroup(t, from)
	want := tree(t, from.Segments())
	if err := os.WriteFile(filepath.Join(from.Path, "filler"), make([]byte, 8<<20), 0o600); !IsNoSpace(err) {
		t.Fatalf("filling the disk: %v", err)
	}
	if _, err := from.Start(); !IsNoSpace(err) {
		t.Fatalf("a start on the full disk: %v", err)
	}

	finish, err := s.Copy(t.Context(), 1, 2)
	must(t, err)
	must(t, finish(true))
	moved, err := s.GroupDir(1).Start()
	must(t, err)
	if got := tree(t, moved.Segments()); len(got) == 0 || !maps.Equal(got, want) {
		t.Errorf("the moved log is %q, want %q", got, want)
	}
	if state, err := from.State(); state.Epoch != 0 || err != nil {
		t.Errorf("ND20: the old directory has the state %+v, %v", state, err)
	}
}

// A node that has lost its list of disks refuses to start, and gets its replicas back with the disks.
func TestDisksAreAdopted(t *testing.T) {
	s := openShelf(t)
	data, disk, want := s.dir.Path, s.List()[1].Path, s.GroupDir(1).Path
	must(t, errors.Join(s.dir.Close(), os.WriteFile(filepath.Join(data, disksName), []byte("{}"), 0o600)))
	if _, err := Groups(data); !errors.Is(err, errs.Invalid) {
		t.Errorf("with a damaged list: %v", err)
	}
	must(t, os.Remove(filepath.Join(data, disksName)))
	must(t, AddDisks(data, []NewDiskRequest{{Path: disk, Force: true}}, false))
	table, err := readDiskTable(data)
	if must(t, err); table.path(1) != want || exists(want, viewName) {
		t.Errorf("the table is %+v", table)
	}
}

// A disk that runs out of inodes is overfull, although it has free blocks, and is not taken for one that has failed.
func TestDiskWithoutInodes(t *testing.T) {
	path := t.TempDir()
	if err := unix.Mount("test", path, "tmpfs", 0, "size=1g,nr_inodes=200"); err != nil {
		testenv.Unavailable(t, "cannot mount a tmpfs: %v", err)
	}
	t.Cleanup(func() { must(t, unix.Unmount(path, unix.MNT_DETACH)) })
	s := openShelf(t)
	e, err := s.Add(t.Context(), NewDiskRequest{Path: path, Force: true})
	if must(t, err); s.List()[e.Number].Overfull {
		t.Fatal("the empty disk is overfull")
	}
	for i := 0; err == nil; i++ {
		err = os.WriteFile(filepath.Join(path, fmt.Sprint(i)), nil, 0o600)
	}
	for range maxErrors {
		s.disk(e.Number).Blame(err)
	}
	must(t, s.disk(e.Number).Measure())
	if d := s.List()[e.Number]; d.State != DiskWorks || !d.Space.Full() || !d.Overfull {
		t.Errorf("after %v, the disk is %+v", err, d)
	}
}

// A move that cannot fit fails before it has taken any space.
func TestMoveNeedsSpace(t *testing.T) {
	s := openShelf(t)
	_, free, err := StatDisk(s.disk(2).dir)
	must(t, err)
	for _, name := range []string{"a", "b", "c"} { // each would fit
		path := filepath.Join(s.GroupDir(1).Segments(), name)
		must(t, errors.Join(os.WriteFile(path, nil, 0o600), os.Truncate(path, free/2)))
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel() // a copy would fail otherwise, after its first portion
	if _, err := s.Copy(ctx, 1, 2); !errors.Is(err, errs.NoSpace) {
		t.Errorf("got %v", err)
	}
}

// The empty replica that a node has begun without a disk does not displace the one on that disk, whichever
// of them is found first.
func TestEmptyReplicaIsDisplaced(t *testing.T) {
	for _, on := range []ids.Disk{0, 2} {
		s := openShelf(t)
		data, disks, want := s.dir.Path, s.List(), s.GroupDir(1).Path
		empty := s.dir.groupDir(disks[on].root(), 1)
		header := record.Header{Kind: record.Op, Version: 1, Timestamp: 1}
		writeLog(t, &s.GroupDir(1).Dir, record.Build(make([]byte, record.Size(1, 0)), header, []byte{1}))
		writeLog(t, &empty.Dir)
		must(t, empty.replicaFile().update(func(s *replicaState) { s.Incarnation = 1 << 31 }))
		must(t, errors.Join(s.dir.Close(), os.Remove(filepath.Join(data, disksName))))
		both := []NewDiskRequest{{Path: disks[1].Path, Force: true}, {Path: disks[2].Path, Force: true}}
		must(t, AddDisks(data, both, false))
		table, err := readDiskTable(data)
		if must(t, err); table.path(1) != want {
			t.Errorf("with the empty replica on disk %d, the table is %+v", on, table)
		}
	}
}

// writeLog replaces the log of a replica.
func writeLog(t *testing.T, d *Dir, records ...record.Record) {
	must(t, errors.Join(os.RemoveAll(d.Segments()), os.MkdirAll(d.Segments(), 0o700)))
	dir, err := nvm.OpenOS(d.Segments())
	must(t, err)
	log, err := versionlog.Open(versionlog.Config{Dir: dir})
	must(t, err)
	for _, r := range records {
		_, err := log.Append([]record.Record{r})
		must(t, err)
	}
	_, err = log.Sync()
	must(t, errors.Join(err, log.Close()))
}

// A supervisor that has been blocked on a hung disk does not overwrite the table of a later incarnation.
func TestClosedDisksKeepTheirTable(t *testing.T) {
	s := openShelf(t)
	ctx, cancel := context.WithCancel(t.Context())
	old, err := s.dir.OpenDisks(ctx, s.log)
	must(t, err)
	cancel()
	must(t, s.Assign(1, 2))
	if err := old.NoteDurable(old.GroupDir(1), 7); err == nil {
		t.Error("the old incarnation has noted a version")
	}
	table, err := readDiskTable(s.dir.Path)
	if must(t, err); table.Replicas[1] != 2 {
		t.Errorf("the table is %+v", table)
	}
}

func FuzzDiskTable(f *testing.F) {
	f.Add([]byte(`{"disks":[{"number":0},{"number":2,"path":"/a","root":"dfs-b"}],"last":2,"replicas":{"1":2}}`))
	f.Fuzz(func(t *testing.T, text []byte) {
		table := decodeDiskTable(smallfile.WithChecksum(text))
		if table == nil {
			return
		}
		for _, g := range table.groups() {
			table.path(g)
		}
		file := encodeTable(t, table)
		if again := decodeDiskTable(file); again == nil || !bytes.Equal(encodeTable(t, again), file) {
			t.Errorf("%s does not survive encoding", file)
		}
	})
}

// ND20: a copy of a disk never takes its place with its view state.
func TestCopyOfADiskIsNotTrusted(t *testing.T) {
	s := openShelf(t)
	request := NewDiskRequest{Path: t.TempDir(), Force: true}
	must(t, os.CopyFS(request.Path, os.DirFS(s.List()[1].Path)))
	if _, err := s.Add(t.Context(), request); !errors.Is(err, errs.Exists) {
		t.Errorf("beside the original: %v", err)
	}
	_, release := s.disk(1).Hold()
	unmount(t, s, 1)
	awaitPlace(t, s, arbiter.Place{Exists: true, Disk: 1})
	if _, err := s.Add(t.Context(), request); !errors.Is(err, errs.Unavailable) {
		t.Errorf("while the original is held: %v", err)
	}
	release()
	awaitPlace(t, s, arbiter.Place{Exists: true, Disk: 1, Works: true})
	if state, err := s.GroupDir(1).State(); err != nil || state.Formed || !exists(s.GroupDir(1).Segments(), "segment") {
		t.Errorf("the copy has %+v (%v)", state, err)
	}
}

// ND11: the bare mount point of a missing disk does not become a new one, wherever the data directory is.
func TestMountPointIsNoDisk(t *testing.T) {
	path := t.TempDir()
	table := &diskTable{Disks: []DiskEntry{{Path: "/proc"}, {Number: 1, Path: path, Root: "dfs-away"}}}
	for _, path := range []string{path, "/etc"} {
		if _, err := table.examine(Identity{}, NewDiskRequest{Path: path}); !errors.Is(err, errs.Invalid) {
			t.Errorf("%s: %v", path, err)
		}
	}
}

// badDisk is a file of ones, whose blocks from first to last are unreadable.
type badDisk struct{ first, last int64 }

func (d badDisk) ReadAt(p []byte, off int64) (int, error) {
	for i := range p {
		if block := (off + int64(i)) / blockSize; d.first <= block && block <= d.last {
			return i, unix.EIO
		}
		p[i] = 1
	}
	return len(p), nil
}

// A move gets past a few bad blocks, where checksums will find them.
func TestMoveSkipsBadBlocks(t *testing.T) {
	buf := bytes.Repeat([]byte{2}, 2*maxBadBlocks*blockSize)
	got, err := new(mirror).read(badDisk{1, 2}, "segments/segment-1", buf, 0)
	if err != nil || len(got) != len(buf) || bytes.Count(got, []byte{0}) != 2*blockSize || bytes.Count(got, []byte{2}) > 0 {
		t.Errorf("read %d bytes, of which %d are zero: %v", len(got), bytes.Count(got, []byte{0}), err)
	}
	for name, disk := range map[string]badDisk{"index/MANIFEST-1": {1, 1}, "index/1.sst": {1, maxBadBlocks + 1}} {
		if _, err := new(mirror).read(disk, name, buf, 0); !errors.Is(err, errUnreadable) {
			t.Errorf("%s with the bad blocks %v: %v", name, disk, err)
		}
	}
}

// The removal of a disk changes the manifest, and each new manifest starts a probe. No probe may get in the way of the
// removal, or leave a file behind.
func TestRemovalDuringProbes(t *testing.T) {
	s := openShelf(t)
	var changes sync.WaitGroup
	ctx, stop := context.WithCancel(t.Context())
	defer changes.Wait()
	defer stop()
	changes.Go(func() {
		for at := hlc.Timestamp(1); tasks.Sleep(ctx, 100*time.Microsecond); at++ {
			s.SetManifest(Manifest{Time: at})
		}
	})
	for range 30 {
		disk, err := s.Add(ctx, NewDiskRequest{Path: t.TempDir(), Force: true})
		must(t, err)
		must(t, s.Remove(disk.Number, false))
		s.FinishRemovals()
		left, err := os.ReadDir(disk.Path)
		must(t, err)
		if !s.Wiped(disk.Number) || len(left) > 0 {
			t.Fatalf("wiped: %v; left on the disk: %v", s.Wiped(disk.Number), left)
		}
	}
}

func encodeTable(t *testing.T, table *diskTable) []byte {
	text, err := smallfile.CheckedJSON("", table.stored())
	if err != nil {
		t.Fatal(err)
	}
	return text
}
