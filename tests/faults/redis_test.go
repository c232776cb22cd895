package faults

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"dfs/internal/streams"
	"dfs/internal/streams/socket"
	"dfs/tests/testenv"

	"golang.org/x/sys/unix"
)

// A textClient speaks the inline protocol of Redis.
type textClient struct {
	net.Conn
	in *bufio.Reader
}

func dialText(address string) (*textClient, error) {
	conn, err := net.Dial("tcp", address)
	if err != nil {
		return nil, err
	}
	return &textClient{conn, bufio.NewReader(conn)}, nil
}

func (c *textClient) do(command string) (string, error) {
	c.SetDeadline(time.Now().Add(waitTimeout))
	if _, err := io.WriteString(c, command+"\r\n"); err != nil {
		return "", err
	}
	return c.reply()
}

// reply returns a string without its type, an array with spaces between its elements, and nil as
// "". An error keeps its minus sign. A line of another protocol is returned as it is.
func (c *textClient) reply() (string, error) {
	line, err := c.in.ReadString('\n')
	if err != nil {
		return "", err
	}
	line = strings.TrimSpace(line)
	n, _ := strconv.Atoi(line[1:])
	switch line[0] {
	case '+', ':':
		return line[1:], nil
	case '$':
		if n < 0 {
			return "", nil
		}
		b := make([]byte, n+2)
		_, err := io.ReadFull(c.in, b)
		return string(b[:n]), err
	case '*':
		items := make([]string, max(n, 0))
		for i := 0; i < n && err == nil; i++ {
			items[i], err = c.reply()
		}
		return strings.Join(items, " "), err
	}
	return line, nil
}

// askText sends one command on a new connection.
func askText(address, command string) (string, error) {
	c, err := dialText(address)
	if err != nil {
		return "", err
	}
	defer c.Close()
	return c.do(command)
}

// copies are the dfs replicate processes of one service, numbered like their nodes.
type copies struct {
	c       *cluster
	t       testing.TB
	name    string
	flags   []string
	server  []string
	dir     string
	address map[int]string
	running map[int]*copyProcess
}

type copyProcess struct {
	*exec.Cmd
	exited chan struct{}
}

// redisServer allows DEBUG DIGEST.
var redisServer = []string{"redis-server", "--enable-debug-command", "yes"}

// replicate starts a copy of a server on each of the given nodes, and waits until they serve.
func (c *cluster) replicate(t testing.TB, name, flags string, server []string, nodes ...int) *copies {
	t.Helper()
	s := c.newCopies(t, name, flags, server)
	s.start(nodes...)
	s.await(nodes...)
	return s
}

// named returns another service with the same flags and server, none of whose copies runs yet.
func (s *copies) named(name string) *copies {
	return s.c.newCopies(s.t, name, strings.Join(s.flags, " "), s.server)
}

func (c *cluster) newCopies(t testing.TB, name, flags string, server []string) *copies {
	t.Helper()
	testenv.NeedPrograms(t, server[0])
	s := &copies{
		c: c, t: t, name: name, flags: strings.Fields(flags), server: server, dir: t.TempDir(),
		address: map[int]string{}, running: map[int]*copyProcess{},
	}
	for n := range c.Nodes {
		s.address[n+1] = testenv.FreeAddress(t)
	}
	t.Cleanup(func() {
		for n := range s.running {
			s.kill(n)
			if log := s.log(n); t.Failed() {
				t.Logf("log of copy %d ends with:\n%s", n, log[max(0, len(log)-3000):])
			}
		}
	})
	return s
}

func (s *copies) start(nodes ...int) {
	s.t.Helper()
	for _, n := range nodes {
		log, err := os.OpenFile(filepath.Join(s.dir, fmt.Sprint(n)), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
		if err != nil {
			s.t.Fatal(err)
		}
		args := []string{"replicate", "--data", s.c.Nodes[n-1].Config.Data, "--name", s.name, "--listen", s.address[n]}
		args = append(append(append(args, s.flags...), "--"), s.server...)
		p := &copyProcess{exec.Command(binary, args...), make(chan struct{})}
		p.Stdout, p.Stderr, p.SysProcAttr = log, log, &unix.SysProcAttr{Pdeathsig: unix.SIGKILL}
		if err := p.Start(); err != nil {
			s.t.Fatal(err)
		}
		s.running[n] = p
		go func() { p.Wait(); log.Close(); close(p.exited) }()
	}
}

// log returns what a copy has printed, without the log of its server.
func (s *copies) log(n int) string {
	b, _ := os.ReadFile(filepath.Join(s.dir, fmt.Sprint(n)))
	var text strings.Builder
	for line := range strings.Lines(string(b)) {
		if strings.HasPrefix(line, "dfs: ") || strings.HasPrefix(line, "time=") {
			text.WriteString(line)
		}
	}
	return text.String()
}

func (s *copies) awaitLog(n int, text string) {
	s.t.Helper()
	waitFor(s.t, fmt.Sprintf("copy %d to print %q", n, text), func() bool { return strings.Contains(s.log(n), text) })
}

// state returns the service's stream as a node sees it.
func (s *copies) state(n int) (state streams.State) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	if session, err := socket.Dialer(s.c.Nodes[n-1].Config.Data)(ctx, nil); err == nil {
		defer session.Close()
		state, _ = session.State(ctx, streams.ID{Name: s.name})
	}
	return state
}

// await waits until the copies answer.
func (s *copies) await(nodes ...int) {
	s.t.Helper()
	for _, n := range nodes {
		waitFor(s.t, fmt.Sprintf("copy %d to serve", n), func() bool {
			select {
			case <-s.running[n].exited:
				s.t.Fatalf("copy %d has exited", n)
			default:
			}
			_, err := askText(s.address[n], "PING")
			return err == nil
		})
	}
}

// expect repeats a command until a copy answers, and checks the reply.
func (s *copies) expect(n int, command, want string) {
	s.t.Helper()
	if got := s.ask(n, command); got != want {
		s.t.Fatalf("copy %d answers %s with %q, want %q", n, command, got, want)
	}
}

func (s *copies) ask(n int, command string) (reply string) {
	s.t.Helper()
	waitFor(s.t, fmt.Sprintf("copy %d to answer %.40s", n, command), func() bool {
		var err error
		reply, err = askText(s.address[n], command)
		return err == nil
	})
	return reply
}

// expectEqual checks that the copies hold the same data, and that none has had to be repaired.
func (s *copies) expectEqual(nodes ...int) {
	s.t.Helper()
	digest := s.ask(nodes[0], "DEBUG DIGEST")
	if len(digest) != 40 || strings.Trim(digest, "0") == "" {
		s.t.Fatalf("the digest is %q", digest)
	}
	for _, n := range nodes {
		if s.expect(n, "DEBUG DIGEST", digest); strings.Contains(s.log(n), "diverged") {
			s.t.Errorf("copy %d has diverged", n)
		}
	}
}

func (s *copies) kill(nodes ...int) {
	for _, n := range nodes {
		s.running[n].Process.Kill()
		<-s.running[n].exited
	}
}

// stop sends SIGTERM to the copies at once, and expects them to exit cleanly.
func (s *copies) stop(nodes ...int) {
	s.t.Helper()
	for _, n := range nodes {
		s.running[n].Process.Signal(unix.SIGTERM)
	}
	for _, n := range nodes {
		s.awaitExit(n, 0)
	}
}

func (s *copies) awaitExit(n, code int) {
	s.t.Helper()
	select {
	case <-s.running[n].exited:
	case <-time.After(waitTimeout):
		s.t.Fatalf("copy %d does not exit", n)
	}
	if got := s.running[n].ProcessState.ExitCode(); got != code {
		s.t.Fatalf("copy %d has exit code %d, want %d", n, got, code)
	}
}

// serverPID returns the process that a copy runs.
func (s *copies) serverPID(n int) (pid int) {
	s.t.Helper()
	waitFor(s.t, "the server to run", func() bool {
		lists, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", s.running[n].Process.Pid))
		for _, list := range lists {
			text, _ := os.ReadFile(list)
			for _, child := range strings.Fields(string(text)) { // among clones and trials
				dir, _ := os.Readlink("/proc/" + child + "/cwd")
				pid, _ = strconv.Atoi(child)
				if filepath.Base(dir) == "server" && isServer(child) {
					return true
				}
			}
		}
		return false
	})
	return pid
}

// isServer tells a server from a child that it has just forked, which dfs marks for the OOM killer.
func isServer(pid string) bool {
	score, _ := os.ReadFile("/proc/" + pid + "/oom_score_adj")
	return len(score) > 0 && string(score) != "1000\n"
}

// act runs dfs replicate with an action, such as --export, beside node n. It expects an exit code, and
// returns what the command has printed.
func (s *copies) act(n, code int, args ...string) string {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, binary, "replicate", "--data", s.c.Nodes[n-1].Config.Data, "--name", s.name)
	cmd.Args = append(cmd.Args, args...)
	out, _ := cmd.CombinedOutput()
	if got := cmd.ProcessState.ExitCode(); got != code {
		s.t.Fatalf("%q has exit code %d, want %d:\n%s", args, got, code, out)
	}
	return string(out)
}

// awaitTrim calls fill until a snapshot has replaced all of the log that there is now.
func (s *copies) awaitTrim(n int, fill func()) {
	s.t.Helper()
	head := s.state(n).Head.Version
	waitFor(s.t, "a snapshot", func() bool {
		fill()
		snapshots := s.state(n).Snapshots
		return len(snapshots) > 0 && snapshots[len(snapshots)-1].Version > head
	})
	waitFor(s.t, "the log to be trimmed", func() bool { return s.state(n).Start.Version > head })
}

func (s *copies) fillRedis(n int) func() {
	return func() { s.expect(n, "SET filler "+strings.Repeat("x", 50000), "OK") }
}

func (s *copies) awaitNoMembers() {
	s.t.Helper()
	waitFor(s.t, "the members to leave", func() bool { return len(s.state(1).Members) == 0 })
}

// corrupt replaces text in the memory of a copy's server.
func (s *copies) corrupt(n int, old, new string) {
	s.t.Helper()
	proc := fmt.Sprint("/proc/", s.serverPID(n))
	maps, _ := os.ReadFile(proc + "/maps")
	mem, err := os.OpenFile(proc+"/mem", os.O_RDWR, 0)
	if err != nil {
		s.t.Fatal(err)
	}
	defer mem.Close()
	replaced := 0
	for line := range strings.Lines(string(maps)) {
		var from, to int64
		if _, err := fmt.Sscanf(line, "%x-%x rw-p", &from, &to); err != nil || to-from > 64<<20 {
			continue
		}
		b := make([]byte, to-from)
		mem.ReadAt(b, from)
		for rest, found := string(b), true; found; {
			_, rest, found = strings.Cut(rest, old)
			if found {
				mem.WriteAt([]byte(new), to-int64(len(rest)+len(old)))
				replaced++
			}
		}
	}
	if replaced == 0 {
		s.t.Fatalf("%q is not in the server's memory", old)
	}
}

// work keeps a copy busy for a moment. A digest that was slow on a busy machine is repeated only after enough work, or
// after minutes.
func (s *copies) work(n int) { s.ask(n, `EVAL "for i = 1, 2e6 do end" 0`) }
