package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/api/control"
	"dfs/internal/fabric/tcp"
	"dfs/internal/host/mount"
	"dfs/internal/host/mount/fusemount"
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
		Check: func(context.Context) error { return nil },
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
		Check: func(context.Context) error { return nil },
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
	l := startNodeWithReload(t, c, &mount.Reload{Check: func(context.Context) error {
		return errs.New(errs.NotSupported, "it is too old")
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
	l := startNodeWithReload(t, c, &mount.Reload{Check: func(context.Context) error { return nil }})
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
	c := Config{ID: 1, Data: "/data", Mount: "/mnt", Cluster: "c"}
	fingerprint := func(change func(*Config)) string {
		t.Helper()
		c := c
		change(&c)
		text, err := UpgradeFingerprint(c, new(fusemount.Host))
		if err != nil {
			t.Fatal(err)
		}
		return text
	}
	for _, fits := range []string{
		fingerprint(func(*Config) {}), fingerprint(func(c *Config) {
			c.LogLevel = "debug"
		}), "estate=99\n" + fingerprint(func(*Config) {}),
	} {
		if err := mount.CheckFingerprint(fingerprint(func(*Config) {}), fits, ""); err != nil {
			t.Errorf("%s: %v", fits, err)
		}
	}
	if err := mount.CheckFingerprint(fingerprint(func(*Config) {}), fingerprint(func(c *Config) {
		c.Mount = "/elsewhere"
	}), "restart it"); errs.KindOf(err) != errs.NotSupported || !strings.Contains(err.Error(), "differs in mount") ||
		!strings.Contains(hint.Of(err), "then restart it") {
		t.Error(err, hint.Of(err))
	}
	// A binary of another format could not open the data directory.
	other := strings.Replace(fingerprint(func(*Config) {}), "format=", "format=9", 1)
	next := hint.Of(mount.CheckFingerprint(fingerprint(func(*Config) {}), other, "restart it"))
	if !strings.Contains(next, "would not come back") {
		t.Errorf("the hint is %q", next)
	}
}

// dupDescriptors duplicates the descriptors in the result of Pass, so that both sides of an upgrade
// can run in one process.
func dupDescriptors(t *testing.T, text string) string {
	t.Helper()
	var p struct{ Life, Port, Mount, State int }
	if err := json.Unmarshal([]byte(text), &p); err != nil {
		t.Fatal(err)
	}
	for _, fd := range []*int{&p.Port, &p.Mount, &p.State} {
		var err error
		if *fd, err = unix.Dup(*fd); err != nil {
			t.Fatal(err)
		}
	}
	b, err := json.Marshal(p)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// Pass and Inherit preserve the incarnation, the mount state and the listening socket.
func TestUpgradeStateRoundTrip(t *testing.T) {
	listener, err := tcp.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	address := listener.Addr().String()
	e := &mount.Upgrade{Incarnation: 7, Mount: &mount.Handover{State: []byte("state")}}
	if e.Port, err = tcp.DupListener(listener); err != nil {
		t.Fatal(err)
	}
	if e.Mount.Connection, err = unix.Open("/dev/null", unix.O_RDWR|unix.O_CLOEXEC, 0); err != nil {
		t.Fatal(err)
	}
	if err := listener.Close(); err != nil {
		t.Fatal(err)
	}
	nc, err := net.Dial("tcp", address) // queued, not refused
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	text, undo, err := e.Pass()
	if err != nil {
		t.Fatal(err)
	}
	got, err := mount.Inherit(dupDescriptors(t, text))
	undo()
	e.Close()
	if err != nil || got.Incarnation != 7 || string(got.Mount.State) != "state" {
		t.Fatalf("%s: %+v, %v", text, got, err)
	}
	again, err := listen("", got)
	if err != nil {
		t.Fatal(err)
	}
	defer again.Close()
	if other, err := again.Accept(); err != nil {
		t.Error(err)
	} else {
		_ = other.Close()
	}
	got.Close()
	if _, err := mount.Inherit("nothing"); errs.KindOf(err) != errs.Corrupt {
		t.Error(err)
	}
}
