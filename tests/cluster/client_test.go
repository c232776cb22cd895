package cluster

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/api/control"
)

// clientStatus returns the status of client n of a development cluster.
func (c *cluster) clientStatus(n int) *control.Status {
	c.t.Helper()
	st, err := control.GetStatus(c.t.Context(), filepath.Join(c.dir, "clients", fmt.Sprint(n), "data"))
	if err != nil {
		c.t.Fatal(err)
	}
	return st
}

// openLocked opens a file and waits for an exclusive lock on it.
func openLocked(t *testing.T, path string) *os.File {
	t.Helper()
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o644)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	for err = unix.EINTR; err == unix.EINTR; {
		err = unix.Flock(int(f.Fd()), unix.LOCK_EX)
	}
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// holdLock starts a process that locks a file and writes "1". resume makes it write "2" and exit.
// The test cannot have that file open itself: each exec would close it, and wait for its paused
// mount.
func holdLock(t *testing.T, path string) (resume func()) {
	t.Helper()
	const script = `exec 9>>"$0"; flock 9; printf 1 >&9; sync "$0"; echo; read line; printf 2 >&9`
	cmd := exec.Command("sh", "-c", script, path)
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	resume = sync.OnceFunc(func() { in.Close(); cmd.Wait() })
	t.Cleanup(resume)
	if _, err := out.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	return resume
}

func writeDurably(f *os.File, text string) error {
	_, err := f.WriteString(text)
	return errors.Join(err, f.Sync())
}

// CM3: a client keeps its open files and locks when its home dies. A client that is paused or
// killed loses a contended lock after its lease; the paused one is fenced and mounts again.
func TestClientFailures(t *testing.T) {
	c := start(t, "--clients", "3")
	on := func(client int, name string) string { return filepath.Join(c.dir, fmt.Sprint("client", client), name) }
	resume, survivor := holdLock(t, on(1, "paused")), openLocked(t, on(3, "survivor"))
	openLocked(t, on(2, "killed"))
	if err := writeDurably(survivor, "before "); err != nil {
		t.Fatal(err)
	}
	first := c.clientStatus(1)
	unix.Kill(first.PID, unix.SIGSTOP)
	defer unix.Kill(first.PID, unix.SIGCONT)
	c.dfs("dev", "kill", c.dir, "client2")

	home := int(c.clientStatus(3).Client.Home)
	other := home%3 + 1
	c.dfs("dev", "kill", c.dir, fmt.Sprint(home))
	if err := writeDurably(survivor, "after"); err != nil {
		t.Fatalf("writing after the home died: %v", err)
	}
	if got := c.read(other, "survivor"); got != "before after" {
		t.Errorf("the file has %q", got)
	}

	openLocked(t, c.path(other, "killed"))
	openLocked(t, on(3, "paused"))
	contender, err := os.Open(c.path(other, "survivor"))
	if err != nil {
		t.Fatal(err)
	}
	defer contender.Close()
	if err := unix.Flock(int(contender.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != unix.EWOULDBLOCK {
		t.Errorf("taking the lock of the client that failed over: %v", err)
	}

	unix.Kill(first.PID, unix.SIGCONT)
	resume()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(20 * time.Millisecond) {
		st := c.clientStatus(1)
		if st.Incarnation > first.Incarnation && st.Phase == control.Serving {
			break
		}
		if time.Now().After(deadline) {
			t.Fatalf("the fenced client does not mount again: %s %s", st.Phase, st.Reason)
		}
	}
	if got, err := os.ReadFile(on(1, "paused")); string(got) != "1" {
		t.Errorf("the file whose lock the fenced client lost has %q, %v", got, err)
	}
}
