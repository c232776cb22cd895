package node

import (
	"bytes"
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"dfs/internal/host/config"
	"dfs/internal/host/smallfile"
	"dfs/internal/identity"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/datadir"
	"dfs/internal/node/membership"
	"dfs/tests/testenv"
)

// eachTruncation calls check with the file cut at every length before the end of the last
// occurrence of upTo, and with the file removed. Then it restores the file.
func eachTruncation(t *testing.T, path, upTo string, check func(content []byte)) {
	t.Helper()
	text, err := os.ReadFile(path)
	must(t, err)
	for n := bytes.LastIndex(text, []byte(upTo)) + len(upTo) - 1; n >= 0; n-- {
		must(t, os.Truncate(path, int64(n)))
		check(text[:n])
	}
	must(t, os.Remove(path))
	check(nil)
	must(t, os.WriteFile(path, text, 0o600))
}

// The error names the damaged file, and suggests replacing the node only if there are others.
func TestDamagedIdentityAndKeys(t *testing.T) {
	c := newMovingCluster(t, 1)
	check := func(suggestion string) {
		for name, upTo := range map[string]string{"identity": "'", filepath.Join("keys", "node.crt"): "-----BEGIN"} {
			eachTruncation(t, filepath.Join(c.config[1].Data, name), upTo, func(content []byte) {
				err := Run(t.Context(), *c.config[1], Options{Ready: func(Config) {
					t.Fatalf("serves with %q", content)
				}})
				if errs.KindOf(err) != errs.Corrupt || !strings.Contains(err.Error(), filepath.Base(name)) ||
					!strings.Contains(hint.Of(err), suggestion) {
					t.Fatalf("%s is %q: got %v, suggestion %q", name, content, err, hint.Of(err))
				}
			})
		}
	}
	c.stop(1)
	check("the only copy")
	c.start(1)
	c.awaitSettled()
	c.start(c.join())
	c.awaitSettled()
	c.stop(1, 2)
	check("dfs node replace 1")
}

// The suggestion for a damaged configuration contains one that works.
func TestDamagedConfig(t *testing.T) {
	cluster := newMovingCluster(t, 1)
	joined := *cluster.config[cluster.join()]
	want := Config{Cluster: joined.Cluster, ID: joined.ID, Listen: joined.Listen, Data: joined.Data}
	data := joined.Data
	eachTruncation(t, filepath.Join(data, datadir.ConfigName), joined.Listen+"'", func(content []byte) {
		_, err := datadir.LoadConfig("", data, func(c *Config) { c.Data = data })
		_, settings, _ := strings.Cut(hint.Of(err), "\n")
		suggested, _ := config.Parse([]byte(settings))
		if err == nil || !strings.Contains(err.Error(), datadir.ConfigName) || !reflect.DeepEqual(suggested, want) {
			t.Fatalf("%q: got %v, suggestion %q", content, err, hint.Of(err))
		}
	})
}

// The error for a damaged or missing key names the file and has a hint.
func TestDamagedKeys(t *testing.T) {
	c := Config{Data: filepath.Join(t.TempDir(), "data"), Listen: testenv.FreeAddress(t)}
	made, err := membership.Init(c)
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"authority.crt", "authority.key", "node.crt", "node.key"} {
		path := filepath.Join(c.Data, "keys", name)
		whole, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, broken := range []string{"", "x", string(whole[:len(whole)/2]), string(whole) + string(whole)} {
			if err := os.WriteFile(path, []byte(broken), 0o600); err != nil {
				t.Fatal(err)
			}
			if _, err := datadir.LoadCredentials(c.Data, time.Now); errs.KindOf(err) != errs.Corrupt ||
				!strings.Contains(err.Error(), name) || hint.Of(err) == "" {
				t.Errorf("%s with %.10q: %v, hint %q", name, broken, err, hint.Of(err))
			}
		}
		if name != "authority.key" {
			ctx, cancel := context.WithCancel(t.Context())
			err := errors.Join(os.Remove(path), Run(ctx, made.Config, Options{Ready: func(Config) { cancel() }}))
			if errs.KindOf(err) != errs.Corrupt || !strings.Contains(err.Error(), name+" is missing") ||
				hint.Of(err) == "" {
				t.Errorf("ND5: without %s: %v, hint %q", name, err, hint.Of(err))
			}
			cancel()
		}
		if err := os.WriteFile(path, whole, 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// A node that has lost its list of members fails instead of forming a new cluster.
func TestLostViewState(t *testing.T) {
	made, err := membership.Init(Config{
		Cluster: "photos", Data: filepath.Join(t.TempDir(), "data"), Listen: testenv.FreeAddress(t),
	})
	if err != nil {
		t.Fatal(err)
	}
	r, err := datadir.LoadRoster(made.Config.Data, 1, made.Nodes)
	if err == nil {
		err = r.Accept(identity.Name{Cluster: "photos", Node: 2, AdmittedAt: 5})
	}
	if err := errors.Join(err, os.Truncate(filepath.Join(made.Config.Data, "view"), 256<<10)); err != nil {
		t.Fatal(err)
	}
	err = Run(t.Context(), made.Config, Options{Ready: func(Config) { t.Error("the node started serving") }})
	if errs.KindOf(err) != errs.Corrupt || !strings.Contains(hint.Of(err), "dfs node replace 1") {
		t.Errorf("%v, hint %q", err, hint.Of(err))
	}
}

// A standalone node recovers from any damage to its index or view state.
func TestDamagedFiles(t *testing.T) {
	flip := func(path string) error {
		text, err := os.ReadFile(path)
		for i := range min(64, len(text)) {
			text[i] ^= 0x55
		}
		return errors.Join(err, os.WriteFile(path, text, 0o600))
	}
	cut := func(path string) error { return os.Truncate(path, 512) }
	empty := func(path string) error { return os.Truncate(path, 0) }
	c := mountConfig(t)
	file := filepath.Join(c.Mount, "file")
	l := startNode(t, c)
	if err := os.WriteFile(file, []byte("precious"), 0o600); err != nil {
		t.Fatal(err)
	}
	l.release()
	kv, err := index.OpenPebble(filepath.Join(c.Data, "index"), index.PebbleConfig{})
	if err != nil {
		t.Fatal(err)
	}
	commit, err := datadir.WriteCheckpoint(c.Data, kv)
	if err == nil {
		err = errors.Join(kv.Close(), commit(7))
	}
	if err != nil {
		t.Fatal(err)
	}
	for i, damage := range []struct {
		pattern string
		do      func(path string) error
	}{
		{"index/MANIFEST-*", flip}, {"index/MANIFEST-*", os.Remove}, {"index/*.sst", os.Remove},
		{"index/*.sst", flip}, {"index/*.sst", cut}, {"view", empty}, {"view", os.Remove},
	} {
		files, err := filepath.Glob(filepath.Join(c.Data, damage.pattern))
		if err != nil || len(files) == 0 {
			t.Fatalf("no %s, %v", damage.pattern, err)
		}
		for _, f := range files {
			if err := damage.do(f); err != nil {
				t.Fatal(err)
			}
		}
		l = startNode(t, c)
		if text, err := os.ReadFile(file); string(text) != "precious" {
			t.Errorf("with a damaged %s: read %q, %v", damage.pattern, text, err)
		}
		if all, err := filepath.Glob(filepath.Join(c.Data, "checkpoints", "[0-9]*")); i < 3 && len(all) != 1 {
			t.Errorf("the checkpoint was dropped unnecessarily: %v", err)
		}
		l.release()
	}
}

// A standalone node that has lost its log fails instead of waiting for peers.
func TestLostLogAlone(t *testing.T) {
	c := Config{Data: filepath.Join(t.TempDir(), "data")}.WithDefaults()
	ctx, cancel := context.WithCancel(t.Context())
	if err := Run(ctx, c, Options{Ready: func(Config) { cancel() }}); err != nil {
		t.Fatal(err)
	}
	for _, lost := range []string{"segments", "index"} {
		if err := os.RemoveAll(filepath.Join(c.Data, lost)); err != nil {
			t.Fatal(err)
		}
		err := Run(t.Context(), c, Options{Ready: func(Config) { t.Error("the node started serving") }})
		if errs.KindOf(err) != errs.Corrupt || !strings.Contains(err.Error(), "has lost its log") ||
			hint.Of(err) == "" {
			t.Errorf("%v, hint %q", err, hint.Of(err))
		}
	}
}

// checkState returns what dfs check finds in the root group.
func checkState(t *testing.T, data string) error {
	i, err := datadir.Inspect(data, true)
	must(t, err)
	defer i.Close()
	return i.CheckState(func(problem string) { t.Error(problem) })
}

// refusal returns the error of a node that must not start.
func refusal(t *testing.T, c Config) error {
	ctx, cancel := context.WithTimeout(t.Context(), nodeTimeout)
	defer cancel()
	return Run(ctx, c, Options{Ready: func(Config) { cancel() }})
}

// A standalone node names a replica that is missing or an old copy, and changes nothing, so that the right
// one can be put back.
func TestWrongReplicaAlone(t *testing.T) {
	t.Parallel()
	c := Config{Data: filepath.Join(t.TempDir(), "data")}
	files, old, away := filesOf(c), filepath.Join(t.TempDir(), "old"), filepath.Join(t.TempDir(), "away")
	startNode(t, c).shutdown()
	must(t, os.CopyFS(old, os.DirFS(files)))
	startNode(t, c).shutdown()
	expect := func(text string) {
		t.Helper()
		for _, err := range []error{refusal(t, c), refusal(t, c), checkState(t, c.Data)} {
			if !errors.Is(err, errs.Corrupt) || !strings.Contains(err.Error(), text) {
				t.Fatalf("got %v, want %q", err, text)
			}
		}
	}
	for _, path := range []string{files, filepath.Join(files, "segments")} {
		must(t, os.Rename(path, away))
		expect("has lost its log in " + files)
		must(t, os.Rename(away, path))
	}
	startNode(t, c).shutdown()
	must(t, errors.Join(checkState(t, c.Data), os.Rename(files, away), os.Rename(old, files)))
	expect(files + " is an old copy")
	_, command, _ := strings.Cut(hint.Of(refusal(t, c)), "later changes: ")
	must(t, exec.Command("sh", "-c", command).Run())
	startNode(t, c).shutdown()
}

// A node that has lost all of the root group does not found a new cluster over its files. It continues with
// an older copy of the root group.
func TestLostRootAlone(t *testing.T) {
	t.Parallel()
	c := Config{Data: filepath.Join(t.TempDir(), "data")}
	backup := Config{Data: filepath.Join(t.TempDir(), "backup")}
	startNode(t, c).shutdown()
	must(t, os.CopyFS(backup.Data, os.DirFS(c.Data)))
	startNode(t, c).shutdown()
	for _, name := range []string{"segments", "index", "checkpoints", "view"} {
		must(t, os.RemoveAll(filepath.Join(c.Data, name)))
	}
	if err := refusal(t, c); !errors.Is(err, errs.Corrupt) || !strings.Contains(hint.Of(err), "holds the files") {
		t.Fatalf("%v, hint %q", err, hint.Of(err))
	}
	must(t, errors.Join(os.RemoveAll(filesOf(backup)), os.Rename(filesOf(c), filesOf(backup))))
	startNode(t, backup).shutdown()
}

// The last node does not give up the others while it lacks the files, and says how to get them back.
func TestRecoverWithoutFiles(t *testing.T) {
	c := newMovingCluster(t, 2)
	c.stop(1, 2)
	data := c.config[1].Data
	try := func() error {
		_, err := datadir.Recover(data, []ids.NodeID{2}, func(datadir.Recovered) (bool, error) { return false, nil })
		return err
	}
	must(t, datadir.SetAside(filesOf(*c.config[1])))
	err := try()
	_, command, found := strings.Cut(hint.Of(err), "the damaged replica: ")
	if !found {
		t.Fatalf("%v, hint %q", err, hint.Of(err))
	}
	must(t, exec.Command("sh", "-ec", command).Run())
	must(t, try())

	for _, name := range []string{"view", ""} { // as in the middle of a rebuild, and then without anything
		must(t, os.RemoveAll(filepath.Join(filesOf(*c.config[1]), name)))
		if err := try(); !errors.Is(err, errs.Corrupt) {
			t.Errorf("without groups/1/%s: %v", name, err)
		}
	}
}

// A recovery that is interrupted can be repeated, and nothing else uses the data directory until then.
func TestInterruptedRecover(t *testing.T) {
	c := newMovingCluster(t, 2)
	c.stop(1, 2)
	data := c.config[1].Data
	recoverWithout := func(lost ids.NodeID) error {
		_, err := datadir.Recover(data, []ids.NodeID{lost}, func(datadir.Recovered) (bool, error) { return true, nil })
		return err
	}

	// Before the view state is saved, the landmarks still protect the node from a rollback of the others.
	obstacle := filepath.Join(data, "node.state.tmp")
	must(t, os.MkdirAll(filepath.Join(obstacle, "full"), 0o700))
	err := recoverWithout(2)
	if _, gone := os.Stat(filepath.Join(data, smallfile.StoredName)); err == nil || gone != nil {
		t.Errorf("the recovery returned %v, and the landmarks: %v", err, gone)
	}
	must(t, os.RemoveAll(obstacle))

	// The next attempt fails after the view state is saved, on a node that had halted.
	seen := filepath.Join(data, smallfile.SeenName)
	must(t, errors.Join(os.Remove(seen), os.MkdirAll(filepath.Join(seen, "full"), 0o700)))
	if recoverWithout(2) == nil {
		t.Fatal("the recovery has ignored landmarks that it cannot remove")
	}
	must(t, os.RemoveAll(seen))
	must(t, smallfile.Halt(data, errs.New(errs.RolledBack, "the cluster was rolled back")))
	for name, err := range map[string]error{
		"a start":          refusal(t, *c.config[1]),
		"a truncation":     datadir.Truncate(data, func() (bool, error) { return true, nil }),
		"another recovery": recoverWithout(7),
	} {
		if !strings.HasSuffix(hint.Of(err), " --lost 2") {
			t.Errorf("%s: %v, hint %q", name, err, hint.Of(err))
		}
	}
	must(t, recoverWithout(2))
	startNode(t, *c.config[1]).shutdown()
}
