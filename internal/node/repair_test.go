package node

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/api/control"
	"dfs/internal/host/config"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/node/datadir"
	"dfs/internal/node/replicas"
	"dfs/nvm"
	"dfs/shards/arbiter"
	"dfs/shards/compare"
	"dfs/tests/testenv"
	"dfs/versionlog"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// fill runs a node to write files that hold their own paths, and that take many blocks of the index.
func fill(t *testing.T, c Config) (names []string) {
	if os.Geteuid() != 0 {
		testenv.Unavailable(t, "aborting a busy mount requires root")
	}
	l := startNode(t, c)
	for i := range 1000 {
		names = append(names, filepath.Join(c.Mount, fmt.Sprintf("file%04d", i)))
		must(t, os.WriteFile(names[i], []byte(names[i]), 0o600))
	}
	l.release()
	return names
}

func checkFiles(t *testing.T, names []string) {
	t.Helper()
	if entries, err := os.ReadDir(filepath.Dir(names[0])); err != nil || len(entries) != len(names) {
		t.Errorf("listed %d files, %v", len(entries), err)
	}
	for _, name := range names {
		if text, err := os.ReadFile(name); err != nil || string(text) != name {
			t.Fatalf("read %q from %s, %v", text, name, err)
		}
	}
}

// flipTables flips a bit at every multiple of an offset in the tables of the index. A second call undoes
// that.
func flipTables(t *testing.T, tables []string, every int) {
	t.Helper()
	for _, table := range tables {
		f, err := os.OpenFile(table, os.O_RDWR, 0)
		if errors.Is(err, os.ErrNotExist) { // a compaction has replaced it
			continue
		}
		must(t, err)
		b, err := io.ReadAll(f)
		for at := every; at < len(b) && err == nil; at += every {
			_, err = f.WriteAt([]byte{b[at] ^ 1}, int64(at))
		}
		must(t, errors.Join(err, f.Close()))
	}
}

// filesOf returns the directory of the replica that holds the files.
func filesOf(c Config) string { return filepath.Join(c.Data, "groups", "1") }

func tablesOf(c Config) []string {
	tables, _ := filepath.Glob(filepath.Join(filesOf(c), "index", "*.sst"))
	return tables
}

// When a read finds the only index corrupt, no call fails, and open files and locks stay valid.
func TestIndexRebuildWhileServing(t *testing.T) {
	c := mountConfig(t)
	names := fill(t, c)
	l := startNode(t, c)
	f, err := os.OpenFile(names[0], os.O_RDWR, 0)
	must(t, err)
	defer f.Close()
	must(t, syscall.Flock(int(f.Fd()), syscall.LOCK_EX))
	before := incarnationOf(t, filesOf(c))
	flipTables(t, tablesOf(c), 1000)
	checkFiles(t, names)
	_, err = f.WriteString(names[0])
	if must(t, errors.Join(err, f.Sync())); incarnationOf(t, filesOf(c)) == before {
		t.Error("no read has met the damage")
	}
	other, err := os.Open(names[0])
	must(t, err)
	if err := syscall.Flock(int(other.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); !errors.Is(err, syscall.EWOULDBLOCK) {
		t.Errorf("taking the lock after the repair: %v", err)
	}
	must(t, errors.Join(other.Close(), f.Close()))
	l.release()
}

func incarnationOf(t *testing.T, replica string) string {
	text, err := os.ReadFile(filepath.Join(replica, "replica.state"))
	must(t, err)
	return string(text)
}

// dropOldRecords compacts a log of a stopped node as garbage collection does after a week, and
// writes the checkpoint that goes with that.
func dropOldRecords(t *testing.T, c Config, replica string) {
	withLog := func(fn func(*versionlog.Log) error) {
		dir, err := nvm.OpenOS(filepath.Join(replica, "segments"))
		must(t, err)
		log, err := versionlog.Open(versionlog.Config{Dir: dir})
		must(t, err)
		must(t, errors.Join(fn(log), log.Close()))
	}
	withLog(func(log *versionlog.Log) error {
		must(t, log.Seal(0))
		_, err := log.Sync()
		return err
	})
	c.Mount = ""
	startNode(t, c).shutdown()
	withLog(func(log *versionlog.Log) error {
		kv, err := index.OpenPebble(filepath.Join(replica, "index"), index.PebbleConfig{})
		must(t, err)
		must(t, kv.Compact(t.Context())) // the next starts will not replace the tables
		commit, err := datadir.WriteCheckpoint(replica, kv)
		must(t, err)
		last, _ := log.Last()
		_, _, err = log.Compact(0, versionlog.CompactOptions{
			Live: func(versionlog.LSN) bool { return true }, Throttle: func(int) error { return nil },
			Sparse: true, Force: true,
		})
		return errors.Join(err, kv.Close(), commit(last), datadir.CheckReplay(replica, log, datadir.AnyCheckpoint))
	})
}

// overwrite replaces a text in one of the files with another of the same length, in place.
func overwrite(t *testing.T, paths []string, old, new string) {
	t.Helper()
	for _, path := range paths {
		b, _ := os.ReadFile(path) // it may be obsolete, and deleted by now
		if at := bytes.Index(b, []byte(old)); at >= 0 {
			f, err := os.OpenFile(path, os.O_WRONLY, 0)
			must(t, err)
			_, err = f.WriteAt([]byte(new), int64(at))
			must(t, errors.Join(err, f.Close()))
			return
		}
	}
	t.Fatalf("none of %v has %q", paths, old)
}

// A node without peers keeps a damaged index that it cannot rebuild. It serves and reports the damage,
// unless it cannot even start with that index.
func TestOnlyIndexIsKept(t *testing.T) {
	// No background work reads the block with this text, which lies among large extended attributes.
	const intact, rotten = "QWZXJ", "QWZXK"
	c := mountConfig(t)
	names := fill(t, c)
	l := startNode(t, c)
	for i := range 21 {
		value := make([]byte, 2000)
		if i == 10 {
			copy(value, "<<<"+intact+">>>") // compression may take the ends for repetitions
		}
		must(t, unix.Setxattr(names[0], fmt.Sprintf("user.%02d", i), value, 0))
	}
	l.release()
	dropOldRecords(t, c, filesOf(c))
	tables := tablesOf(c)
	checkReport := func(finder string) {
		st, err := control.GetStatus(t.Context(), c.Data)
		if must(t, err); len(st.Damaged) != 1 {
			t.Errorf("found by %s: the status is %v, %s", finder, st.Phase, st.Reason)
		}
	}

	l = startNode(t, c)
	overwrite(t, tables, intact, rotten)
	_, scrubErr := control.ScrubReplica.Call(t.Context(), c.Data, control.ScrubRequest{Group: 1, Part: scrubIndex})
	must(t, scrubErr)
	checkReport("scrub")
	l.release()
	for range 5 { // each leaves a table, and four would start a compaction
		l = startNode(t, c)
		checkReport("start")
		must(t, os.WriteFile(names[1], []byte(names[1]), 0o600))
		l.release()
	}

	flipTables(t, tables, 1000)
	all := tablesOf(c)
	flipTables(t, all[len(all)-1:], 50) // a start needs the newest table
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	unmounted := c
	unmounted.Mount = ""
	err := Run(ctx, unmounted, Options{Ready: func(Config) { cancel() }})
	if !errors.Is(err, errs.Corrupt) || !strings.Contains(hint.Of(err), "has deleted nothing") ||
		strings.Contains(err.Error(), "stack trace") {
		t.Fatalf("with damage throughout: %v, hint %q", err, hint.Of(err))
	}
	flipTables(t, all[len(all)-1:], 50)
	flipTables(t, tables, 1000)
	overwrite(t, tables, rotten, intact)
	l = startNode(t, c)
	checkFiles(t, names)
	l.release()
}

// manifestDamages are the ways in which an index can lose the list of its tables. Pebble reports none of them.
var manifestDamages = []struct {
	name, pattern string
	keepsTables   bool // Open finds the damage before Pebble deletes tables
	do            func(path string) error
}{
	{"no marker", "marker.manifest.*", true, os.Remove},
	{"a flipped bit in the middle", "MANIFEST-*", true, func(path string) error {
		manifest, ends, err := readManifest(path)
		if err == nil {
			manifest[ends[len(ends)-2]-1] ^= 1
			err = os.WriteFile(path, manifest, 0o600)
		}
		return err
	}},
	{"no end", "MANIFEST-*", false, func(path string) error {
		_, ends, err := readManifest(path)
		return errors.Join(err, os.Truncate(path, int64(ends[len(ends)-2])))
	}},
	{"no files", "*", false, os.Remove},
}

// readManifest returns a manifest of less than one block, and the offsets at which its records end.
func readManifest(path string) (manifest []byte, ends []int, err error) {
	manifest, err = os.ReadFile(path)
	for at := 0; at < len(manifest); {
		at += 7 + int(binary.LittleEndian.Uint16(manifest[at+4:]))
		ends = append(ends, at)
	}
	return manifest, ends, err
}

// A node without peers rebuilds an index that has lost the list of its tables, also if its log no longer
// goes back to the start. If it cannot, it keeps the tables.
func TestLostManifest(t *testing.T) {
	c := mountConfig(t)
	names := fill(t, c)
	damage := func(pattern string, do func(string) error) {
		t.Helper()
		files, _ := filepath.Glob(filepath.Join(filesOf(c), "index", pattern))
		must(t, do(files[len(files)-1])) // the newest
		for _, file := range files[:len(files)-1] {
			must(t, os.Remove(file))
		}
	}
	addFile := func() {
		l := startNode(t, c)
		checkFiles(t, names)
		names = append(names, filepath.Join(c.Mount, fmt.Sprint("later", len(names))))
		must(t, os.WriteFile(names[len(names)-1], []byte(names[len(names)-1]), 0o600))
		l.release()
	}
	for _, compacted := range []bool{false, true} {
		if compacted {
			dropOldRecords(t, c, filesOf(c))
			addFile()
		}
		for _, d := range manifestDamages {
			t.Logf("%s; the log is compacted: %t", d.name, compacted)
			damage(d.pattern, d.do)
			addFile()
		}
	}

	must(t, os.RemoveAll(filepath.Join(filesOf(c), "checkpoints")))
	dir := filepath.Join(filesOf(c), "index")
	saved := t.TempDir()
	must(t, os.CopyFS(saved, os.DirFS(dir)))
	for _, d := range manifestDamages {
		if !d.keepsTables {
			continue
		}
		tables := tablesOf(c)
		damage(d.pattern, d.do)
		ctx, cancel := context.WithCancel(t.Context())
		unmounted := c
		unmounted.Mount = ""
		err := Run(ctx, unmounted, Options{Ready: func(Config) { cancel() }})
		cancel()
		if !errors.Is(err, errs.Corrupt) || !strings.Contains(hint.Of(err), "has deleted nothing") {
			t.Errorf("%s, and no checkpoint: %v, hint %q", d.name, err, hint.Of(err))
		}
		if left := tablesOf(c); !slices.Equal(left, tables) {
			t.Errorf("%s: %v are left of %v", d.name, left, tables)
		}
		must(t, errors.Join(os.RemoveAll(dir), os.CopyFS(dir, os.DirFS(saved))))
	}
}

// inodesIn returns the inode numbers of the files of a log, an index or a checkpoint that must last.
func inodesIn(t *testing.T, data string) map[uint64]bool {
	all := map[uint64]bool{}
	must(t, filepath.WalkDir(data, func(path string, _ fs.DirEntry, err error) error {
		var st unix.Stat_t
		if err == nil && (strings.HasSuffix(path, ".sst") || strings.Contains(path, "MANIFEST") ||
			strings.HasSuffix(path, "segment-0000000000")) {
			err = unix.Stat(path, &st)
			all[st.Ino] = true
		}
		return err
	}))
	return all
}

// A node that needs its peers for a repair deletes nothing, and refuses if it has no space for a second
// copy. If the peers do not come, it says how to go back.
func TestRepairDeletesNothing(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.Unavailable(t, "only root can mount a small disk")
	}
	c := mountConfig(t)
	disk := filepath.Dir(c.Data)
	must(t, unix.Mount("test", disk, "tmpfs", 0, "size=1g"))
	defer unix.Unmount(disk, unix.MNT_DETACH)
	must(t, os.Mkdir(c.Mount, 0o700))
	names := fill(t, c)
	dropOldRecords(t, c, c.Data)
	tablesOf := func(c Config) []string {
		tables, _ := filepath.Glob(filepath.Join(c.Data, "index", "*.sst"))
		return tables
	}
	tables := tablesOf(c)
	flipTables(t, tables, 100)
	want := inodesIn(t, c.Data)
	repair := func(f replicas.Failure) error {
		err := new(rootRepairs).repair(c.Data, &rootFailure{Failure: f}, slog.New(slog.DiscardHandler))
		if !maps.Equal(inodesIn(t, c.Data), want) {
			t.Fatalf("the repair of %q has deleted files", f.Cause)
		}
		return err
	}
	damage := replicas.Failure{Cause: errs.Corrupt, IndexDamaged: true}

	total, free, err := datadir.StatDisk(disk)
	tight := fmt.Sprint("size=", total-free+datadir.IndexReserve)
	must(t, errors.Join(err, unix.Mount("", disk, "", unix.MS_REMOUNT, tight)))
	if err := repair(damage); !strings.Contains(hint.Of(err), "free some space") || !slices.Equal(tablesOf(c), tables) {
		t.Fatalf("without space: %v, hint %q; the index has %v", err, hint.Of(err), tablesOf(c))
	}

	must(t, errors.Join(unix.Mount("", disk, "", unix.MS_REMOUNT, "size=1g"), repair(damage)))
	_, err = datadir.Recover(c.Data, nil, nil)
	_, command, _ := strings.Cut(hint.Of(err), "the damaged replica: ")
	if out, failed := exec.Command("sh", "-ec", command).CombinedOutput(); failed != nil || command == "" {
		t.Fatalf("%v, hint %q: %v, %s", err, hint.Of(err), failed, out)
	}
	flipTables(t, tables, 100)
	l := startNode(t, c)
	checkFiles(t, names)
	l.release()

	want = inodesIn(t, c.Data)
	if must(t, repair(replicas.Failure{Cause: &compare.StateError{}})); len(tablesOf(c)) > 0 {
		t.Error("an index that differs from those of the peers is still in use")
	}
}

// The mount also survives if only a state transfer can replace the index.
func TestMountSurvivesStateTransfer(t *testing.T) {
	mount := mountConfig(t).Mount
	cluster := newMovingCluster(t, 3)
	cluster.stop(1)
	c := *cluster.config[1]
	c.Mount = mount
	names := fill(t, c)
	cluster.start(1)
	for id, config := range cluster.config {
		cluster.awaitSettled()
		cluster.stop(id)
		dropOldRecords(t, *config, filesOf(*config))
		cluster.start(id)
	}
	cluster.awaitSettled()
	cluster.stop(1)
	l := startNode(t, c)
	f, err := os.OpenFile(names[0], os.O_RDWR, 0)
	must(t, err)
	defer f.Close()
	before := incarnationOf(t, filesOf(c))
	flipTables(t, tablesOf(c), 1000)
	checkFiles(t, names)
	_, err = f.WriteString(names[0])
	if must(t, errors.Join(err, f.Sync(), f.Close())); incarnationOf(t, filesOf(c)) == before {
		t.Error("no read has met the damage")
	}
	l.release()
}

// A node rebuilds an index of the root group that is removed while it runs. Calls wait for that, unless their process is
// killed or interrupted, or the mount is soft.
func TestCallsDuringIndexRebuild(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.Unavailable(t, "aborting a busy mount requires root")
	}
	for _, soft := range []time.Duration{0, 3 * time.Second} {
		c := mountConfig(t)
		c.Soft = config.Duration(soft)
		held, starts := make(chan struct{}), 0
		rebuilding, finish := context.WithCancel(t.Context())
		defer finish()
		l := startNodeWith(t, c, Options{Opened: func() {
			if starts++; starts == 2 {
				close(held)
				<-rebuilding.Done()
			}
		}})
		name := filepath.Join(c.Mount, "file")
		must(t, os.WriteFile(name, []byte(name), 0o600))
		must(t, os.Rename(filepath.Join(c.Data, "index"), filepath.Join(t.TempDir(), "index")))
		await(t, "the rebuild", held)
		start := func(script string) (*exec.Cmd, *bytes.Buffer, chan error) {
			cmd, out, ended := exec.Command("sh", "-c", script, name), new(bytes.Buffer), make(chan error, 1)
			cmd.Stdout, cmd.Stderr, cmd.Env = out, out, append(os.Environ(), "LC_ALL=C")
			must(t, cmd.Start())
			go func() { ended <- cmd.Wait() }()
			return cmd, out, ended
		}
		_, out, ended := start(`exec cat $0`)
		want := "Input/output error"
		if soft == 0 {
			for _, signal := range []os.Signal{os.Kill, syscall.SIGTERM} {
				victim, _, gone := start(`trap exit TERM; test -e $0.absent`)
				awaitCall(t, victim.Process.Pid)
				time.Sleep(300 * time.Millisecond) // until the node has read the request, the kernel ends it by itself
				must(t, victim.Process.Signal(signal))
				await(t, fmt.Sprint("a process that was ", signal), gone)
			}
			want = name
			finish()
		}
		if err := await(t, "the call", ended); !strings.HasSuffix(strings.TrimSpace(out.String()), want) {
			t.Errorf("soft %v: %v, %s", soft, err, out)
		}
		finish()
		await(t, "the first incarnation", l.serves)
		await(t, "the second incarnation", l.serves)
		checkFiles(t, []string{name})
		l.release()
	}
}

// The soft timeout limits repairs in the groups that hold files, not only in the root group.
func TestSoftLimitsRepairs(t *testing.T) {
	var n instance
	n.cfg.Soft = config.Duration(time.Minute)
	if c := n.engineConfig(); c.RepairTimeout != time.Minute || c.QuorumTimeout != 0 {
		t.Errorf("repairs wait for %v, and calls for %v", c.RepairTimeout, c.QuorumTimeout)
	}
}

// awaitCall waits until a process is in a call to a mount. The name of the wait varies with the kernel.
func awaitCall(t *testing.T, pid int) {
	t.Helper()
	eventually(t, "the process is in a call to the mount", func() bool {
		wchan, _ := os.ReadFile(fmt.Sprintf("/proc/%d/wchan", pid))
		return bytes.Contains(wchan, []byte("request_wait")) || bytes.Contains(wchan, []byte("fuse"))
	})
}

func eventually(t *testing.T, what string, ok func() bool) {
	t.Helper()
	for deadline := time.Now().Add(nodeTimeout); !ok(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}

func await[T any](t *testing.T, what string, c <-chan T) (v T) {
	t.Helper()
	select {
	case v = <-c:
	case <-time.After(nodeTimeout):
		t.Fatalf("timed out waiting for %s", what)
	}
	return v
}

// The very next fsync fails if the only replica has lost its log.
func TestSyncWithoutLog(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.Unavailable(t, "aborting a busy mount requires root")
	}
	c := mountConfig(t)
	l := startNode(t, c)
	f, err := os.Create(filepath.Join(c.Mount, "file"))
	must(t, err)
	defer f.Close()
	must(t, errors.Join(f.Sync(), os.Rename(filepath.Join(filesOf(c), "segments"), filepath.Join(c.Data, "away"))))
	if _, err := f.WriteString("lost"); err == nil && f.Sync() == nil {
		t.Error("fsync has succeeded")
	}
	if err := await(t, "the node to stop", l.ended); !errors.Is(err, errs.Corrupt) {
		t.Errorf("the node has stopped with %v", err)
	}
}

// A node with peers keeps its mount when the log of any group is gone.
func TestMountSurvivesRemovedLog(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.Unavailable(t, "aborting a busy mount requires root")
	}
	mount := mountConfig(t).Mount
	cluster := newMovingCluster(t, 3)
	cluster.stop(1)
	c := *cluster.config[1]
	c.Mount = mount
	l := startNode(t, c)
	name := filepath.Join(mount, "file")
	must(t, os.WriteFile(name, []byte(name), 0o600))
	f, err := os.OpenFile(name, os.O_WRONLY, 0)
	must(t, err)
	defer f.Close()
	for _, replica := range []string{c.Data, filesOf(c)} {
		cluster.await(2, func(st *control.Status) bool {
			return len(st.Groups) == 2 && len(st.Members) == 3 && len(st.Groups[1].Members) == 3
		})
		before := incarnationOf(t, replica)
		must(t, errors.Join(f.Sync(), os.Rename(filepath.Join(replica, "segments"), filepath.Join(t.TempDir(), "away"))))
		eventually(t, "the replica has restarted", func() bool {
			_, err := f.WriteAt([]byte(name), 0)
			must(t, errors.Join(err, f.Sync()))
			return incarnationOf(t, replica) != before
		})
		checkFiles(t, []string{name})
	}
	must(t, f.Close())
	l.release()
}

// Damage that returns after a rebuild means a bad disk, but a log that is removed again does not.
func TestRepeatedDamage(t *testing.T) {
	for _, detached := range []bool{false, true} {
		repairs, damage := rootRepairs{setAside: true}, &rootFailure{Failure: replicas.Failure{Cause: errs.Corrupt}, detached: detached}
		if err := repairs.repair(t.TempDir(), damage, slog.New(slog.DiscardHandler)); (err == nil) != detached {
			t.Errorf("detached %v: %v", detached, err)
		}
	}
}

// A node without peers stops if its log or its data directory is removed, even if it has nothing to sync.
func TestFilesRemovedUnderOnlyNode(t *testing.T) {
	c := Config{Data: filepath.Join(t.TempDir(), "data")}
	for _, path := range []string{c.Data, filepath.Join(c.Data, "segments"), filepath.Join(filesOf(c), "segments")} {
		l := startNode(t, c)
		must(t, os.Rename(path, path+".away"))
		if err := await(t, "the node to stop", l.ended); err == nil || !strings.Contains(err.Error(), path) {
			t.Errorf("without %s: %v", path, err)
		}
		must(t, os.Rename(path+".away", path))
	}
}

// A node that has lost its replica of the root group has no registry, and fetches the replica all the same.
// By the rules for other replicas, it would wait for the registry.
func TestRootStartsWithoutRegistry(t *testing.T) {
	ordinary := arbiter.Core{Self: 3}
	if action := ordinary.Step(arbiter.Input{Known: false, Formed: false}); action.Kind != arbiter.Wait {
		t.Errorf("without a registry and a view, an ordinary replica takes the action %+v", action)
	}
	c := newMovingCluster(t, 3)
	c.stop(3)
	for _, name := range []string{"segments", "index", "checkpoints", "view"} {
		must(t, os.RemoveAll(filepath.Join(c.config[3].Data, name)))
	}
	c.start(3)
	c.awaitSettled()
}
