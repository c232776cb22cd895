package node

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/api/control"
	"dfs/internal/host/mount"
	"dfs/internal/host/mount/fusemount"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/mountpoint"
	"dfs/internal/node/datadir"
	"dfs/internal/rpc"
	"dfs/tests/testenv"
)

func reload(t *testing.T, c Config) error {
	t.Helper()
	_, err := control.Reload.Call(t.Context(), c.Data, rpc.None{})
	return err
}

// ND8: if exec fails, the old binary resumes the mount and open files stay valid.
func TestReloadWithoutExec(t *testing.T) {
	c := mountConfig(t)
	replaced := make(chan struct{}, 1)
	l := startNodeWithReload(t, c, &mount.Reload{
		Check: func(context.Context) (int, error) { return mount.OwnHandover, nil },
		Exec: func(e *mount.Upgrade) error {
			_, undo, err := e.Pass()
			undo()
			replaced <- struct{}{}
			return errors.Join(err, unix.ENOEXEC)
		},
	})
	f, err := os.Create(filepath.Join(c.Mount, "f"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := os.Remove(f.Name()); err != nil {
		t.Fatal(err)
	}
	want := ""
	for range 3 {
		want += "line\n"
		if _, err := f.WriteString("line\n"); err != nil {
			t.Fatalf("ND8: %v", err)
		}
		if err := reload(t, c); err != nil {
			t.Fatal(err)
		}
		<-replaced
		if got, err := io.ReadAll(io.NewSectionReader(f, 0, 1000)); err != nil || string(got) != want {
			t.Fatalf("ND8: an open file has %q, %v; want %q", got, err, want)
		}
	}
	if err := f.Close(); err != nil {
		t.Error(err)
	}
	l.shutdown()
}

// ND4, ND8: stopping a node during a live upgrade unmounts it.
func TestStopDuringReload(t *testing.T) {
	c := mountConfig(t)
	var l *testNode
	l = startNodeWithReload(t, c, &mount.Reload{
		Check: func(context.Context) (int, error) { return mount.OwnHandover, nil },
		Exec:  func(*mount.Upgrade) error { l.stop(); return context.Canceled },
	})
	if err := reload(t, c); err != nil {
		t.Fatal(err)
	}
	l.shutdown()
	if _, mounted := mountpoint.At(c.Mount); mounted {
		t.Error("ND4: it is still mounted")
	}
}

// ND8: a rejected upgrade has a reason and a hint, and the node keeps serving.
func TestReloadIsRefused(t *testing.T) {
	c := mountConfig(t)
	l := startNodeWithReload(t, c, &mount.Reload{Check: func(context.Context) (int, error) {
		return 0, errs.New(errs.NotSupported, "it is too old")
	}})
	if err := reload(t, c); errs.KindOf(err) != errs.NotSupported ||
		!strings.Contains(hint.Of(err), "try again") {
		t.Errorf("%v, hint %q", err, hint.Of(err))
	}
	if err := os.WriteFile(filepath.Join(c.Mount, "f"), nil, 0o600); err != nil {
		t.Errorf("ND8: %v", err)
	}
	l.shutdown()
}

// ND8: an upgrade request on a full disk fails without stopping the node.
func TestReloadWithFullDisk(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.Unavailable(t, "only root can mount a small disk")
	}
	c := mountConfig(t)
	disk := filepath.Dir(c.Data)
	resize := func(how uintptr, bytes uint64) {
		t.Helper()
		if err := unix.Mount("test", disk, "tmpfs", how, fmt.Sprint("size=", bytes)); err != nil {
			t.Fatal(err)
		}
	}
	const large = 1 << 30
	resize(0, large)
	defer unix.Unmount(disk, unix.MNT_DETACH)
	if err := os.Mkdir(c.Mount, 0o700); err != nil {
		t.Fatal(err)
	}
	l := startNodeWithReload(t, c, &mount.Reload{Check: func(context.Context) (int, error) { return mount.OwnHandover, nil }})
	var st unix.Statfs_t
	if err := unix.Statfs(disk, &st); err != nil {
		t.Fatal(err)
	}
	resize(unix.MS_REMOUNT, (st.Blocks-st.Bfree)*uint64(st.Bsize)+datadir.IndexHeadroom/2) // the node may be writing
	if err := reload(t, c); errs.KindOf(err) != errs.NoSpace {
		t.Errorf("ND8: %v", err)
	}
	resize(unix.MS_REMOUNT, large)
	l.shutdown()
}

func TestCheckUpgradeFingerprint(t *testing.T) {
	fingerprint := func(change func(*Config)) mount.Fingerprint {
		t.Helper()
		c := Config{ID: 1, Data: "/data", Mount: "/mnt", Cluster: "c"}
		change(&c)
		f, err := UpgradeFingerprint(c, new(fusemount.Host))
		if err != nil {
			t.Fatal(err)
		}
		return mount.DecodeFingerprint(f.Encode())
	}
	same := func(*Config) {}
	ours := fingerprint(same)
	ours.Format = dataformat.Current
	ours.Handovers = []int{1, 2, 3}
	for name, c := range map[string]struct {
		config   func(*Config)
		release  func(*mount.Fingerprint)
		handover int
		want     string // in the error or its hint
	}{
		"another log level": {func(c *Config) { c.LogLevel = "debug" }, func(*mount.Fingerprint) {}, 3, ""},
		"another mount":     {func(c *Config) { c.Mount = "/m" }, func(*mount.Fingerprint) {}, 0, "then restart it"},
		"a later release": {same, func(f *mount.Fingerprint) {
			f.Build.Formats.Newest++
			f.Handovers = []int{2, 3, 4}
			f.Settings["new"] = "true"
		}, 3, ""},
		"an earlier release": {same, func(f *mount.Fingerprint) {
			f.Handovers = []int{1, 2}
			delete(f.Settings, "suid")
		}, 2, ""},
		"a much later release": {same, func(f *mount.Fingerprint) { f.Handovers = []int{4} }, 0, "then restart it"},
		"another format": {same, func(f *mount.Fingerprint) {
			f.Build.Formats = dataformat.Range{Oldest: dataformat.Current + 1, Newest: dataformat.Current + 1}
		}, 0, "would not come back"},
		"no release": {same, func(f *mount.Fingerprint) {
			*f = mount.DecodeFingerprint([]byte("estate=11 format=34\n"))
		}, 0, "would not come back"},
	} {
		next := fingerprint(c.config)
		next.Handovers = ours.Handovers
		c.release(&next)
		handover, err := ours.CheckTakeover(next, "restart it")
		if handover != c.handover || (err == nil) != (c.want == "") || !strings.Contains(hint.Of(err), c.want) {
			t.Errorf("%s: got %d, %v with the hint %q", name, handover, err, hint.Of(err))
		}
	}
}
