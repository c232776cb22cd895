package posix

import (
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/tests/posix/model"
)

// user holds the credentials that an agent runs with.
type user struct {
	UID, GID int
	Groups   []int
	// Contained gives the agent PID and user namespaces of its own, like root in a container.
	Contained bool
}

// Test users. They need no entry in /etc/passwd.
var (
	root  = user{}
	alice = user{UID: 61001, GID: 62001}
	bob   = user{UID: 61002, GID: 62002}
	carol = user{UID: 61003, GID: 62003, Groups: []int{62001}} // in alice's group
)

// request describes one system call. Op is a key of calls, and determines the meaning of the other
// fields.
type request struct {
	ID          int
	Op          string
	Path, Path2 string
	FD, FD2     int
	Way         string // a key of ways
	A, B, C     int64
	Data        []byte
	Step        model.Step
}

// reply is the result of the request with the same ID.
type reply struct {
	ID    int
	Errno syscall.Errno
	N     int64
	Data  []byte
	Names []string
	Stat  unix.Statx_t
	Lock  unix.Flock_t
}

// setup is the first message sent to an agent.
type setup struct {
	User user
	Dir  string
}

// agent is a child process that makes system calls on behalf of a test.
type agent struct {
	t    testing.TB
	cmd  *exec.Cmd
	out  io.WriteCloser
	enc  *gob.Encoder
	done chan struct{} // closed when the process has exited

	mu      sync.Mutex
	next    int
	waiting map[int]chan reply
}

const agentVariable = "DFS_TEST_AGENT"

// startAgent starts an agent with the given credentials and working directory.
func startAgent(t testing.TB, u user, dir string) *agent {
	t.Helper()
	cmd := exec.Command(os.Args[0], "-test.run=^$")
	cmd.Env = append(os.Environ(), agentVariable+"=1", "GOMAXPROCS=1")
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if u.Contained {
		same := []syscall.SysProcIDMap{{Size: 1 << 16}}
		cmd.SysProcAttr = &syscall.SysProcAttr{
			Cloneflags: unix.CLONE_NEWPID | unix.CLONE_NEWUSER, UidMappings: same, GidMappings: same,
		}
	}
	in, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	a := &agent{
		t: t, cmd: cmd, out: out, enc: gob.NewEncoder(out), done: make(chan struct{}), waiting: map[int]chan reply{},
	}
	go a.receive(gob.NewDecoder(in))
	if err := a.enc.Encode(setup{u, dir}); err != nil {
		t.Fatal(err)
	}
	if r := a.do(request{Op: "nop"}); r.Errno != 0 {
		t.Fatalf("start agent in %s: %v", dir, r.Errno)
	}
	return a
}

// receive dispatches replies until the agent exits, then fails pending calls with EOWNERDEAD.
func (a *agent) receive(dec *gob.Decoder) {
	for {
		var r reply
		if dec.Decode(&r) != nil {
			break
		}
		a.mu.Lock()
		c := a.waiting[r.ID]
		delete(a.waiting, r.ID)
		a.mu.Unlock()
		c <- r
	}
	_ = a.cmd.Wait()
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, c := range a.waiting {
		c <- reply{Errno: syscall.EOWNERDEAD}
	}
	a.waiting = nil
	close(a.done)
}

// begin sends a request without waiting and returns a channel for the reply.
func (a *agent) begin(r request) <-chan reply {
	a.mu.Lock()
	defer a.mu.Unlock()
	c := make(chan reply, 1)
	if a.waiting == nil {
		c <- reply{Errno: syscall.EOWNERDEAD}
		return c
	}
	a.next++
	r.ID = a.next
	a.waiting[r.ID] = c
	if err := a.enc.Encode(r); err != nil {
		delete(a.waiting, r.ID)
		c <- reply{Errno: syscall.EOWNERDEAD}
	}
	return c
}

func (a *agent) do(r request) reply { return <-a.begin(r) }

// stop makes the agent exit, which closes its files.
func (a *agent) stop() {
	a.out.Close()
	<-a.done
}

// kill sends SIGKILL to the agent and waits for it to exit.
func (a *agent) kill() {
	_ = a.cmd.Process.Kill()
	<-a.done
}

// serveAgent is the main function of the agent process. It returns the exit status.
func serveAgent() int {
	dec, enc := gob.NewDecoder(os.Stdin), gob.NewEncoder(os.Stdout)
	var s setup
	if err := dec.Decode(&s); err != nil {
		return 1
	}
	if err := switchUser(s.User); err != nil {
		fmt.Fprintln(os.Stderr, "agent:", err)
		return 1
	}
	if err := os.Chdir(s.Dir); err != nil {
		fmt.Fprintln(os.Stderr, "agent:", err)
		return 1
	}
	var mu sync.Mutex
	for {
		var r request
		if dec.Decode(&r) != nil {
			return 0
		}
		serve := func() {
			out := perform(&r)
			mu.Lock()
			defer mu.Unlock()
			_ = enc.Encode(out)
		}
		if r.Op == "lock" || r.Op == "flock" { // may block
			go serve()
			continue
		}
		serve()
	}
}

// switchUser clears the umask and switches from root to u.
func switchUser(u user) error {
	unix.Umask(0)
	if u.UID == 0 {
		return nil
	}
	return errors.Join(syscall.Setgroups(u.Groups), syscall.Setresgid(u.GID, u.GID, u.GID),
		syscall.Setresuid(u.UID, u.UID, u.UID))
}

// perform executes one request.
func perform(r *request) reply {
	out := reply{ID: r.ID}
	call := calls[r.Op]
	if call == nil {
		out.Errno = syscall.EPROTO
		return out
	}
	if err := call(r, &out); err != nil {
		out.Errno = syscall.EPROTO
		errors.As(err, &out.Errno)
	}
	return out
}
