package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/clock"
	"dfs/versionlog/record"
	"dfs/views"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// runningReplica opens the root group's replica, or that of another group, and gives it every kind of file.
func runningReplica(t *testing.T, root bool) (*Dir, *Storage) {
	t.Helper()
	d := mustOpen(t, testConfig(t))
	data := d
	t.Cleanup(func() { data.Close() })
	roster, err := d.LoadRoster()
	must(t, errors.Join(err, roster.SaveNodes(), d.SaveClock(clock.State{Last: 7})))
	if !root {
		g := d.groupDir(d.Path, 1)
		must(t, g.Adopt(3, func(s views.PersistentState) views.PersistentState { return s }))
		d, err = g.Start()
		must(t, err)
	}
	s := &Storage{}
	t.Cleanup(func() { s.Close() })
	must(t, s.Open(d, NewDisk(data.Path), StorageConfig{}))
	for v := range 2 {
		header := record.Header{Kind: record.Op, Version: 1, Timestamp: 1}
		if v > 0 {
			must(t, s.Log.Seal(0))
			header.Version, header.Timestamp = 2, 2
		}
		_, err = s.Log.Append([]record.Record{record.Build(make([]byte, record.Size(1, 0)), header, []byte{1})})
		must(t, errors.Join(err, s.KV.Apply([]index.Change{{Key: []byte{9}, Value: []byte{1}}}), s.Flush()))
	}
	must(t, errors.Join(s.View.Save(views.PersistentState{}), s.Floor.Save(7)))
	time.Sleep(20 * time.Millisecond) // a tick of the clock by which older kernels stamp directories
	for range 3 {                     // until the directories count as unchanged
		checkIntact(t, s, false)
	}
	return d, s
}

func checkIntact(t *testing.T, s *Storage, verify bool) {
	t.Helper()
	if f, err := s.CheckFiles(verify); f.Rewritten != nil || f.Log != nil || f.Index != nil || err != nil {
		t.Fatalf("an intact replica has %+v, %v", f, err)
	}
}

func flipFile(path string) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	b := make([]byte, 1)
	_, err = f.ReadAt(b, 0)
	_, failed := f.WriteAt([]byte{b[0] ^ 2}, 0)
	return errors.Join(err, failed, f.Close())
}

// replaceByCopy puts a copy in the place of a file, or an empty directory in that of a directory.
func replaceByCopy(path string) error {
	if err := os.Rename(path, path+".old"); err != nil {
		return err
	}
	if text, err := os.ReadFile(path + ".old"); err == nil {
		return os.WriteFile(path, text, 0o600)
	}
	return os.Mkdir(path, 0o700)
}

// Small files are rewritten from memory, and later writes reach the new ones.
func TestSmallFilesAreRewritten(t *testing.T) {
	for root, names := range map[bool][]string{
		true:  {"identity", "replica.state", "node.state", "node.state.spare", "view", "floor", "segments/mark"},
		false: {"replica.state", "replica.state.spare", "view", "floor", "segments/mark"},
	} {
		d, s := runningReplica(t, root)
		for _, name := range names {
			path := filepath.Join(d.Path, name)
			for verify, harm := range map[bool]func(string) error{true: flipFile, false: os.Remove} {
				must(t, harm(path))
				if f, err := s.CheckFiles(verify); !slices.Equal(f.Rewritten, []string{path}) || err != nil {
					t.Errorf("%s, verify %v: %+v, %v", name, verify, f, err)
				}
				checkIntact(t, s, true)
			}
		}
		state := views.PersistentState{View: views.View{
			ID: 4, Nodes: []views.Peer{{Node: 2}}, Members: []views.Member{{Node: 2, Incarnation: 2}},
		}}
		must(t, errors.Join(s.View.Save(state), s.Floor.Save(8)))
		floor, at, err := d.OpenFloor()
		stored, _, failed := d.loadView()
		if must(t, errors.Join(err, failed, floor.Close())); stored.View.ID != 4 || at != 8 {
			t.Errorf("the files have view %d and floor %d", stored.View.ID, at)
		}
	}
}

// Nothing recreates a data directory that has been moved away.
func TestDataDirectoryStaysAway(t *testing.T) {
	for _, root := range []bool{true, false} {
		d, s := runningReplica(t, root)
		data := s.Space.disk.dir
		must(t, os.Rename(data, filepath.Join(t.TempDir(), "away")))
		_, checkErr := s.CheckFiles(false)
		g := (&Dir{Path: data}).groupDir(data, 1)
		adoptErr := g.Adopt(1, func(s views.PersistentState) views.PersistentState { return s })
		_, startErr := g.Start()
		if checkErr == nil || adoptErr == nil || startErr == nil || exists(data) {
			t.Errorf("group %d: %v; %v; %v; the directory exists: %v", d.Group, checkErr, adoptErr, startErr, exists(data))
		}
	}
}

func TestCheckFilesFindsDamage(t *testing.T) {
	for _, c := range []struct {
		pattern                      string
		harm                         func(string) error
		verify, log, detached, index bool
	}{
		{pattern: ".", harm: os.RemoveAll, log: true, detached: true, index: true},
		{pattern: ".", harm: replaceByCopy, log: true, detached: true, index: true},
		{pattern: "segments", harm: os.RemoveAll, log: true, detached: true},
		{pattern: "segments/segment-0000000000", harm: os.Remove, log: true},
		{pattern: "segments/segment-0000000001", harm: replaceByCopy, log: true, detached: true},
		{pattern: "index", harm: replaceByCopy, index: true},
		{pattern: "index/*.sst", harm: os.Remove, index: true},
		{pattern: "index/MANIFEST-*", harm: os.Remove, index: true},
		{pattern: "index/marker.format*", harm: os.Remove, index: true},
		{pattern: "index/MANIFEST-*", harm: flipFile, verify: true, index: true},
		{pattern: "index/OPTIONS-*", harm: flipFile, verify: true, index: true},
	} {
		d, s := runningReplica(t, false)
		paths, err := filepath.Glob(filepath.Join(d.Path, c.pattern))
		for _, path := range paths {
			err = errors.Join(err, c.harm(path))
		}
		must(t, err)
		f, err := s.CheckFiles(c.verify)
		if (f.Log != nil) != c.log || f.Detached != c.detached || (f.Index != nil) != c.index || err != nil {
			t.Errorf("%s: %+v, %v", c.pattern, f, err)
		}
		// The damage does not keep another replica on the disk from opening.
		other := &Storage{}
		g := (&Dir{Path: s.Space.disk.dir}).groupDir(s.Space.disk.dir, 2)
		must(t, g.Adopt(1, func(s views.PersistentState) views.PersistentState { return s }))
		dir, err := g.Start()
		must(t, err)
		must(t, errors.Join(other.Open(dir, s.Space.disk, StorageConfig{}), other.Close()))
	}
}

// A preallocated segment holds nothing, so its removal is no damage. The log allocates it again.
func TestSpareSegmentIsRemoved(t *testing.T) {
	for _, harm := range []func(string) error{os.Remove, replaceByCopy} {
		d, s := mustOpen(t, testConfig(t)), &Storage{}
		must(t, s.Open(d, NewDisk(d.Path), StorageConfig{}))
		write := func(v ids.Version) {
			header := record.Header{Kind: record.Op, Version: v, Timestamp: hlc.Timestamp(v)}
			_, err := s.Log.Append([]record.Record{record.Build(make([]byte, record.Size(1, 0)), header, []byte{1})})
			must(t, errors.Join(err, s.Flush(), s.Log.VerifyFiles()))
			checkIntact(t, s, true)
		}
		write(1)
		must(t, s.Log.Reserve())
		must(t, harm(filepath.Join(d.Segments(), "segment-0000000001")))
		checkIntact(t, s, true)
		must(t, s.Log.Seal(0))
		write(2)
		must(t, errors.Join(s.Close(), d.Close()))
	}
}

// ND2: without its lock file a node must stop, even if it has rewritten the other files meanwhile.
func TestCheckInPlace(t *testing.T) {
	for _, name := range []string{".", "lock"} {
		for _, harm := range []func(string) error{os.RemoveAll, replaceByCopy} {
			d, _ := runningReplica(t, true)
			must(t, d.CheckInPlace())
			if must(t, harm(filepath.Join(d.Path, name))); d.CheckInPlace() == nil {
				t.Errorf("the node does not notice that %q is gone", name)
			}
		}
	}
}
