package datadir

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/host/config"
	"dfs/internal/host/smallfile"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/views"
)

func testConfig(t *testing.T) config.Config {
	return config.Config{Cluster: "test", ID: 2, Data: filepath.Join(t.TempDir(), "data")}.WithDefaults()
}

// openOrCreate opens a data directory as a standalone node does.
func openOrCreate(c config.Config) (*Dir, error) {
	if !IsDataDir(c.Data) {
		lock, err := LockEmpty(c.Data)
		if err != nil {
			return nil, err
		}
		if err := errors.Join(Commit(c.Data, NewIdentity(c)), lock.Release()); err != nil {
			return nil, err
		}
	}
	return Open(c)
}

func mustOpen(t *testing.T, c config.Config) *Dir {
	t.Helper()
	d, err := openOrCreate(c)
	if err != nil {
		t.Fatal(err)
	}
	return d
}

// ND3: the incarnation increases with every start, even after a crash, a backward clock step, or
// the loss of the data directory.
func TestIncarnationGrows(t *testing.T) {
	c := testConfig(t)
	last := uint32(0)
	for range 4 {
		d := mustOpen(t, c)
		if d.Incarnation <= last || d.Shards != config.DefaultShards {
			t.Errorf("ND3: incarnation %d after %d, %d shards", d.Incarnation, last, d.Shards)
		}
		last = d.Incarnation
		if err := os.WriteFile(filepath.Join(c.Data, replicaStateName+".tmp"), []byte("99"), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := d.Close(); err != nil {
			t.Fatal(err)
		}
	}
	if next, err := dirAt(c.Data).nextIncarnation(time.Unix(1000, 0)); err != nil || next != last+1 {
		t.Errorf("ND3: the clock went back: incarnation %d after %d, %v", next, last, err)
	}
	if next, err := dirAt(t.TempDir()).nextIncarnation(time.Now().Add(10 * time.Second)); err != nil || next <= last {
		t.Errorf("ND3: the directory was lost: incarnation %d after %d, %v", next, last, err)
	}
	for _, odd := range []time.Time{{}, time.Unix(1<<40, 0), time.Unix(-5, 0)} {
		if next, err := dirAt(t.TempDir()).nextIncarnation(odd); err != nil || next == 0 {
			t.Errorf("ND3: at %v: incarnation %d, %v", odd, next, err)
		}
	}
}

// ND2: a different node, cluster, address or shard count is rejected with a reason and a hint.
func TestDataDirIdentityMismatch(t *testing.T) {
	c := testConfig(t)
	mustOpen(t, c).Close()
	for name, change := range map[string]func(c *config.Config){
		`belongs to cluster "test"`: func(c *config.Config) { c.Cluster = "other" },
		`belongs to node 2`:         func(c *config.Config) { c.ID = 1 },
		`is standalone`:             func(c *config.Config) { c.Listen = "h:1" },
		`was made with 128 shards`:  func(c *config.Config) { c.Shards = 5 },
	} {
		other := c
		change(&other)
		d, err := Open(other)
		if err == nil {
			d.Close()
		}
		if errs.KindOf(err) != errs.Invalid || !strings.Contains(err.Error(), name) || hint.Of(err) == "" {
			t.Errorf("ND2: want %q, got %v, hint %q", name, err, hint.Of(err))
		}
	}
	mustOpen(t, c).Close()
}

// ND2: one process at a time.
func TestDataDirInUse(t *testing.T) {
	c := testConfig(t)
	d := mustOpen(t, c)
	defer d.Close()
	if _, err := Open(c); errs.KindOf(err) != errs.Busy || hint.Of(err) == "" {
		t.Errorf("ND2: got %v", err)
	}
}

func TestDamagedDataDir(t *testing.T) {
	for name, c := range map[string]struct {
		file, text string
		kind       errs.Kind
	}{
		"newer format":        {identityName, "format = 99\nnode = 2\nfuture = true\n", errs.NotSupported},
		"no identity":         {"photo.jpg", "x", errs.NotEmpty},
		"identity is garbage": {identityName, "\x00\xff", errs.Corrupt},
		"identity is empty":   {identityName, "", errs.Corrupt},
		"root of a new disk":  {lostFound, "", errs.OK},
		"crash in creation":   {identityName + ".tmp", "format = ", errs.OK},
	} {
		cfg := testConfig(t)
		if err := os.Mkdir(cfg.Data, 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(cfg.Data, c.file), []byte(c.text), 0o600); err != nil {
			t.Fatal(err)
		}
		d, err := openOrCreate(cfg)
		if errs.KindOf(err) != c.kind || (err != nil && hint.Of(err) == "") {
			t.Errorf("%s: got %v (%v), hint %q", name, err, errs.KindOf(err), hint.Of(err))
		}
		if err == nil {
			d.Close()
		}
	}
}

// ND3: without the state of the replica, the incarnation exceeds that in the last view.
func TestLostIncarnation(t *testing.T) {
	cfg := testConfig(t)
	d := mustOpen(t, cfg)
	ahead := d.Incarnation + 1000
	f, _, err := d.OpenView()
	if err == nil {
		member := views.Member{Node: cfg.ID, Incarnation: ahead}
		view := views.View{ID: 3, Members: []views.Member{member}, Nodes: []views.Peer{{Node: cfg.ID}}}
		err = errors.Join(f.Save(views.PersistentState{View: view}), f.Close(), d.Close())
	}
	if err != nil {
		t.Fatal(err)
	}
	removeBoth(t, d.replicaFile().path)
	d = mustOpen(t, cfg)
	defer d.Close()
	if d.Incarnation != ahead+1 {
		t.Errorf("the incarnation is %d, want %d", d.Incarnation, ahead+1)
	}
}

// If a disk that holds data turns read-only, the hint blames the disk instead of suggesting another
// directory.
func TestFailingDiskIsNamed(t *testing.T) {
	dir := t.TempDir()
	if hint := hint.Of(WithDiskHint(unix.EROFS, dir)); !strings.Contains(hint, "--data") {
		t.Errorf("hint %q for a new node", hint)
	}
	if err := os.Mkdir((&Dir{Path: dir}).Segments(), 0o700); err != nil {
		t.Fatal(err)
	}
	for _, err := range []error{unix.EROFS, unix.EIO} {
		if hint := hint.Of(WithDiskHint(err, dir)); !strings.Contains(hint, "dmesg") {
			t.Errorf("hint %q for a node with data, and %v", hint, err)
		}
	}
}

func TestFullDiskIsNamed(t *testing.T) {
	if err := checkDiskSpace(t.TempDir(), 1<<62); errs.KindOf(err) != errs.NoSpace || hint.Of(err) == "" {
		t.Errorf("a small disk: %v, hint %q", err, hint.Of(err))
	}
	if err := checkDiskSpace(t.TempDir(), 0); err != nil {
		t.Error(err)
	}
	err := WithDiskHint(errs.Wrap(errs.IO, errs.New(errs.NoSpace, "no space left on device"), "write"), "/data")
	if errs.KindOf(err) != errs.NoSpace || !strings.Contains(hint.Of(err), "df -h /data") {
		t.Errorf("got %v (%v), hint %q", err, errs.KindOf(err), hint.Of(err))
	}
}

// An unsupported format is reported as such, not as corruption.
func TestOtherFormat(t *testing.T) {
	c := testConfig(t)
	mustOpen(t, c).Close()
	path := filepath.Join(c.Data, identityName)
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for _, format := range []dataformat.Format{dataformat.Oldest - 1, dataformat.Current + 1} {
		other := strings.Replace(string(text), fmt.Sprint("format = ", dataformat.Current), fmt.Sprint("format = ", format), 1)
		unchecked, _ := smallfile.CheckedText([]byte(other))
		if err := os.WriteFile(path, smallfile.WithChecksum(unchecked), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := Open(c); errs.KindOf(err) != errs.NotSupported ||
			!strings.Contains(err.Error(), "does not support") ||
			!strings.Contains(hint.Of(err), "nothing has changed") {
			t.Errorf("format %d: %v, hint %q", format, err, hint.Of(err))
		}
	}
}

// The loss of the log is remembered until the node is in a view again. A new node has lost nothing.
func TestLogLost(t *testing.T) {
	d := mustOpen(t, testConfig(t))
	defer d.Close()
	expect := func(when string, want bool) {
		t.Helper()
		if lost, err := d.DetectLostLog(); err != nil || lost != want {
			t.Errorf("%s: lost = %v, %v", when, lost, err)
		}
	}
	expect("new node", false)
	f, _, err := d.OpenView()
	if err == nil {
		err = f.Save(views.PersistentState{View: views.View{ID: 3}})
	}
	if err != nil {
		t.Fatal(err)
	}
	f.Close()
	expect("without segments", true)
	if err := os.WriteFile(filepath.Join(d.Segments(), "segment"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	expect("at the next start", true)
	if err := d.ClearLostMarker(); err != nil {
		t.Fatal(err)
	}
	expect("in a view again", false)
}

func TestFloor(t *testing.T) {
	d := mustOpen(t, testConfig(t))
	defer d.Close()
	for want := range 3 {
		f, got, err := d.OpenFloor()
		if err != nil || int(got) != want {
			t.Fatalf("floor %d, %v; want %d", got, err, want)
		}
		if err := f.Save(got + 1); err != nil {
			t.Fatal(err)
		}
		f.Close()
	}
	if err := os.WriteFile(filepath.Join(d.Path, floorName), []byte("torn"), 0o600); err != nil {
		t.Fatal(err)
	}
	if f, got, err := d.OpenFloor(); err != nil || got != 0 {
		t.Errorf("a torn floor is %d, %v", got, err)
	} else {
		f.Close()
	}
}

// A promise survives a restart, keeps the rest of the identity, and is not undone by the check of the small files.
func TestPromise(t *testing.T) {
	c := config.Config{Data: t.TempDir()}.WithDefaults()
	path := filepath.Join(c.Data, identityName)
	if err := Commit(c.Data, NewIdentity(c)); err != nil {
		t.Fatal(err)
	}
	file, _ := os.ReadFile(path)
	text, _ := smallfile.CheckedText(file)
	if err := os.WriteFile(path, smallfile.WithChecksum(append(text, "later = true\n"...)), 0o600); err != nil {
		t.Fatal(err)
	}
	d, err := Open(c)
	if err != nil {
		t.Fatal(err)
	}
	err = errors.Join(d.Promise(dataformat.Current+1), d.Promise(dataformat.Current))
	d.kept.mend(true, func(path string, _ error) { t.Errorf("%s was rewritten", path) })
	if err := errors.Join(err, d.Close()); err != nil || d.Promised() != dataformat.Current+1 {
		t.Fatalf("the node has promised format %d: %v", d.Promised(), err)
	}
	if file, _ := os.ReadFile(path); !strings.Contains(string(file), "later = true") {
		t.Errorf("the identity has lost a setting:\n%s", file)
	}
	if _, err := Open(c); errs.KindOf(err) != errs.NotSupported || !strings.Contains(hint.Of(err), "no way back") {
		t.Errorf("a start without that format: %v", err)
	}
}
