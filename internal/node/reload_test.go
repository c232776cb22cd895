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
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/fusefs"
	"dfs/internal/control"
	"dfs/internal/errs"
	"dfs/internal/fabric/tcp"
	"dfs/internal/hint"
	"dfs/internal/ids"
	"dfs/internal/mountpoint"
	"dfs/tests/testenv"
	"dfs/views"
)

func reload(t *testing.T, c Config) error {
	t.Helper()
	_, err := control.Ask(t.Context(), c.Data, control.Request{Command: control.CommandReload})
	return err
}

// ND8: if the program cannot be replaced after all, this one takes its own place, and whoever has files open goes on.
func TestReloadWithoutExec(t *testing.T) {
	c := mountConfig(t)
	replaced := make(chan struct{}, 1)
	l := liveWith(t, c, &Reload{
		Check: func(context.Context) error { return nil },
		Exec: func(e *Estate) error {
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
	l.end()
}

// ND4, ND8: who stops a node while it is being replaced finds the mount gone.
func TestStopWhileReplaced(t *testing.T) {
	c := mountConfig(t)
	var l *life
	l = liveWith(t, c, &Reload{
		Check: func(context.Context) error { return nil },
		Exec:  func(*Estate) error { l.stop(); return context.Canceled },
	})
	if err := reload(t, c); err != nil {
		t.Fatal(err)
	}
	l.end()
	if _, mounted := mountpoint.At(c.Mount); mounted {
		t.Error("ND4: it is still mounted")
	}
}

// ND8: a refusal has a reason and a hint, and the node goes on.
func TestReloadIsRefused(t *testing.T) {
	c := mountConfig(t)
	l := liveWith(t, c, &Reload{Check: func(context.Context) error { return errs.New(errs.NotSupported, "it is too old") }})
	if err := reload(t, c); errs.KindOf(err) != errs.NotSupported || !strings.Contains(hint.Of(err), "systemctl restart dfs") {
		t.Errorf("%v, hint %q", err, hint.Of(err))
	}
	if err := os.WriteFile(filepath.Join(c.Mount, "f"), nil, 0o600); err != nil {
		t.Errorf("ND8: %v", err)
	}
	l.end()

	old := newLinks(nil)
	if err := errors.Join(old.meet(2, hello{SparesLocks: true}), old.allSpareLocks()); err != nil {
		t.Error(err)
	}
	if err := errors.Join(old.meet(2, hello{}), old.allSpareLocks()); errs.KindOf(err) != errs.NotSupported {
		t.Errorf("ND8: beside an older program: %v", err)
	}
}

// ND8: a node does not end because somebody wants it replaced while its disk is full.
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
	l := liveWith(t, c, &Reload{Check: func(context.Context) error { return nil }})
	var st unix.Statfs_t
	if err := unix.Statfs(disk, &st); err != nil {
		t.Fatal(err)
	}
	resize(unix.MS_REMOUNT, (st.Blocks-st.Bfree)*uint64(st.Bsize)+indexRoom/2) // the node may be writing
	if err := reload(t, c); errs.KindOf(err) != errs.NoSpace {
		t.Errorf("ND8: %v", err)
	}
	resize(unix.MS_REMOUNT, large)
	l.end()
}

// ND8: the others free what a node had locked when it is removed, or its process has ended, but not when it is back: its programs may have lived on.
func TestWhoseLocksAreFree(t *testing.T) {
	member := func(node ids.NodeID, life uint32) views.Member { return views.Member{Node: node, Incarnation: life} }
	nodes := []views.Peer{{Node: 1}, {Node: 2}, {Node: 3}}
	l := newLockers([]views.Member{member(1, 1), member(2, 1), member(3, 1)})
	for _, step := range []struct {
		view          views.View
		over, missing []views.Member
	}{
		{views.View{Members: []views.Member{member(1, 1), member(2, 1)}, Nodes: nodes}, nil, []views.Member{member(3, 1)}},
		{views.View{Members: []views.Member{member(1, 1), member(2, 1), member(3, 2)}, Nodes: nodes}, nil, nil},
		{views.View{Members: []views.Member{member(1, 1), member(2, 1)}, Nodes: nodes[:2]}, []views.Member{member(3, 2)}, nil},
	} {
		if over, missing := l.follow(step.view); !slices.Equal(over, step.over) || !slices.Equal(missing, step.missing) {
			t.Errorf("ND8: after %v the lives %v are over, and %v may be", step.view.Members, over, missing)
		}
	}
}

func TestCheckSuccession(t *testing.T) {
	c := Config{ID: 1, Data: "/data", Mount: "/mnt", Cluster: "c"}
	says := func(change func(*Config)) string {
		t.Helper()
		c := c
		change(&c)
		text, err := Succession(c)
		if err != nil {
			t.Fatal(err)
		}
		return text
	}
	for _, fits := range []string{says(func(*Config) {}), says(func(c *Config) { c.LogLevel = "debug" }), "estate=99\n" + says(func(*Config) {})} {
		if err := CheckSuccession(c, fits); err != nil {
			t.Errorf("%s: %v", fits, err)
		}
	}
	if err := CheckSuccession(c, says(func(c *Config) { c.Mount = "/elsewhere" })); errs.KindOf(err) != errs.NotSupported || !strings.Contains(err.Error(), "differs in mount") {
		t.Error(err)
	}
}

// inAnother gives the descriptors of a passed Estate other numbers, as if another process had them.
func inAnother(t *testing.T, text string) string {
	t.Helper()
	var p passed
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

// What a program leaves comes to the next one whole.
func TestEstate(t *testing.T) {
	listener, err := tcp.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	address := listener.Addr().String()
	e := &Estate{life: 7, mount: &fusefs.Handover{State: []byte("state")}}
	if e.port, err = tcp.DupListener(listener); err != nil {
		t.Fatal(err)
	}
	if e.mount.Connection, err = unix.Open("/dev/null", unix.O_RDWR|unix.O_CLOEXEC, 0); err != nil {
		t.Fatal(err)
	}
	if err := listener.Close(); err != nil {
		t.Fatal(err)
	}
	nc, err := net.Dial("tcp", address) // nobody answers, but nobody is refused
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	text, undo, err := e.Pass()
	if err != nil {
		t.Fatal(err)
	}
	got, err := Inherit(inAnother(t, text))
	undo()
	e.end()
	if err != nil || got.life != 7 || string(got.mount.State) != "state" {
		t.Fatalf("%s: %+v, %v", text, got, err)
	}
	again, err := got.listen("")
	if err != nil {
		t.Fatal(err)
	}
	defer again.Close()
	if other, err := again.Accept(); err != nil {
		t.Error(err)
	} else {
		_ = other.Close()
	}
	got.end()
	if _, err := Inherit("nothing"); errs.KindOf(err) != errs.Corrupt {
		t.Error(err)
	}
}
