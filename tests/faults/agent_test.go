package faults

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// agentEnv is the environment variable that makes the test binary run as the named agent.
const agentEnv = "DFS_TEST_AGENT"

// agents maps each kind of agent to its main function.
var agents = map[string]func(args []string) error{
	"calls": serveCalls, "append": appendRecords, "create": createFiles,
	"causal": writeCausally, "observe": observeCausally, "scribble": scribble, "describe": describeTrees,
	"work": work,
}

// process is a running agent.
type process struct {
	cmd   *exec.Cmd
	in    io.WriteCloser
	out   *bufio.Scanner
	lines sync.WaitGroup
	once  sync.Once
}

// spawn starts an agent that is killed when the test ends.
func spawn(t testing.TB, kind string, args ...string) *process {
	t.Helper()
	p := &process{cmd: exec.Command(os.Args[0], args...)}
	p.cmd.Env = append(os.Environ(), agentEnv+"="+kind)
	p.cmd.Stderr = os.Stderr
	var err error
	if p.in, err = p.cmd.StdinPipe(); err != nil {
		t.Fatal(err)
	}
	out, err := p.cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	p.out = bufio.NewScanner(out)
	if err := p.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.kill)
	return p
}

// follow calls fn in the background for each line that the agent prints.
func (p *process) follow(fn func(line string)) {
	p.lines.Go(func() {
		for p.out.Scan() {
			fn(p.out.Text())
		}
	})
}

// finish asks a looping agent to exit after its current iteration, and drains its output.
func (p *process) finish() {
	p.in.Close()
	p.lines.Wait()
	p.kill()
}

// kill kills the agent and drains its output.
func (p *process) kill() {
	p.once.Do(func() {
		p.cmd.Process.Kill()
		p.lines.Wait()
		p.cmd.Wait()
	})
}

// stopRequested returns a channel that is closed when the test closes the agent's stdin.
func stopRequested() <-chan struct{} {
	done := make(chan struct{})
	go func() {
		io.Copy(io.Discard, os.Stdin)
		close(done)
	}()
	return done
}

// call is a filesystem operation for an agent to execute.
type call struct {
	Op   string
	Path string
	To   string `json:",omitempty"`
	Data string `json:",omitempty"`
}

// reply is the result of a call. Begin and End are monotonic times in nanoseconds.
type reply struct {
	Errno      syscall.Errno
	Data       string `json:",omitempty"`
	Ino        uint64 `json:",omitempty"`
	Begin, End int64
	Unknown    bool `json:"-"` // the call may or may not have taken effect
}

func (a reply) ok() bool { return !a.Unknown && a.Errno == 0 }

// do executes c in a "calls" agent and waits for the reply, without a timeout.
func (p *process) do(c call) reply {
	begin := monotonic()
	if err := json.NewEncoder(p.in).Encode(c); err != nil {
		return reply{Unknown: true, Begin: begin}
	}
	var a reply
	if !p.out.Scan() || json.Unmarshal(p.out.Bytes(), &a) != nil {
		return reply{Unknown: true, Begin: begin}
	}
	return a
}

// doAsync is like do, but delivers the reply on a channel.
func (p *process) doAsync(c call) <-chan reply {
	ch := make(chan reply, 1)
	go func() { ch <- p.do(c) }()
	return ch
}

// await waits for a reply, and fails the test if the call fails or times out.
func await(t testing.TB, what string, ch <-chan reply) reply {
	t.Helper()
	select {
	case a := <-ch:
		if !a.ok() {
			t.Fatalf("%s: %+v", what, a)
		}
		return a
	case <-time.After(waitTimeout):
		t.Fatalf("%s: no reply after %v", what, waitTimeout)
		return reply{}
	}
}

// must executes c, and fails the test if it fails or times out.
func (p *process) must(t testing.TB, c call) reply {
	t.Helper()
	return await(t, c.Op+" "+c.Path, p.doAsync(c))
}

// serveCalls is the "calls" agent. It reads JSON calls from stdin and writes replies to stdout.
func serveCalls([]string) error {
	in, out := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	held := map[string]*os.File{}
	for {
		var c call
		if err := in.Decode(&c); err != nil {
			return nil
		}
		a := reply{Begin: monotonic()}
		err := c.run(&a, held)
		a.End = monotonic()
		if err != nil && !errors.As(err, &a.Errno) {
			a.Errno = syscall.EPROTO // not a filesystem error
		}
		if err := out.Encode(a); err != nil {
			return err
		}
	}
}

func (c *call) run(a *reply, held map[string]*os.File) error {
	switch c.Op {
	case "mkdir":
		return os.Mkdir(c.Path, 0o755)
	case "rename":
		return os.Rename(c.Path, c.To)
	case "move": // fails if the target exists
		return unix.Renameat2(unix.AT_FDCWD, c.Path, unix.AT_FDCWD, c.To, unix.RENAME_NOREPLACE)
	case "unlink":
		return syscall.Unlink(c.Path)
	case "copy":
		b, err := os.ReadFile(c.Path)
		if err != nil {
			return err
		}
		return os.WriteFile(c.To, b, 0o600)
	case "list":
		entries, err := os.ReadDir(c.Path)
		for _, e := range entries {
			a.Data += e.Name() + "\n"
		}
		return err
	case "stat":
		var st syscall.Stat_t
		err := syscall.Stat(c.Path, &st)
		a.Ino = st.Ino
		return err
	case "mtime", "size":
		var st syscall.Stat_t
		err := syscall.Stat(c.Path, &st)
		a.Data = fmt.Sprint(map[string]int64{"mtime": st.Mtim.Nano(), "size": st.Size}[c.Op])
		return err
	case "addbyte":
		f, err := os.OpenFile(c.Path, os.O_WRONLY|os.O_APPEND, 0)
		if err != nil {
			return err
		}
		_, err = f.Write([]byte{'.'})
		return errors.Join(err, f.Close())
	case "create":
		f, err := os.OpenFile(c.Path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o644)
		if err != nil {
			return err
		}
		var st syscall.Stat_t
		err = syscall.Fstat(int(f.Fd()), &st)
		a.Ino = st.Ino
		return errors.Join(err, f.Close())
	case "extend":
		return c.grow(os.O_RDWR)
	case "append":
		return c.grow(os.O_WRONLY | os.O_APPEND)
	case "follow", "send":
		return c.follow(a, held)
	case "hold":
		f, err := os.OpenFile(c.Path, os.O_RDWR, 0)
		held[c.Path] = f
		return err
	case "heldsync":
		return held[c.Path].Sync()
	case "heldlock":
		return unix.Flock(int(held[c.Path].Fd()), unix.LOCK_EX|unix.LOCK_NB)
	case "heldunlock":
		return unix.Flock(int(held[c.Path].Fd()), unix.LOCK_UN)
	case "put", "get", "heldput", "heldget":
		return c.access(a, held)
	}
	return errors.New("no such call")
}

// maxSmallFile is how many bytes a call reads.
const maxSmallFile = 32 << 10

// access reads or overwrites a small file. The "held" operations use the descriptor opened by
// "hold".
func (c *call) access(a *reply, held map[string]*os.File) error {
	f := held[c.Path]
	if !strings.HasPrefix(c.Op, "held") {
		flags := os.O_RDONLY
		if c.Op == "put" {
			flags = os.O_WRONLY
		}
		var err error
		if f, err = os.OpenFile(c.Path, flags, 0); err != nil {
			return err
		}
		defer f.Close()
	}
	if strings.HasSuffix(c.Op, "put") {
		_, err := f.WriteAt([]byte(c.Data), 0)
		return err
	}
	b := make([]byte, maxSmallFile)
	n, err := f.ReadAt(b, 0)
	a.Data = string(b[:n])
	if err == io.EOF {
		err = nil
	}
	return err
}
