package faults

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/cli/devcluster"
	"dfs/internal/leaf/ids"
)

// The scripts of TestGroupIsDown run in a directory with the subdirectories down and up. The files in
// down are in the group that fails, and the mount has down/open open. The snapshot s has them all.
var (
	callsThatWait = []string{
		"cat down/a", "stat down/a", "ls -l down", "echo x >>down/a", "echo x >down/truncated", "sync down/a",
		"echo x >>down/open", "cat down/open", "flock down/a true", "cp down/a up/copy",
		"cat down/a@t=s", "cat @t=s/down/a", "ls -l @t=s/down", "ls down/@history/a", "ls @history/down",
		"dfs log down", "dfs diff --from s down", "dfs restore --at s down/restored", "dfs du down",
		"dfs snapshot list --sizes ..",
	}
	// These catch SIGTERM.
	callsThatCatch = []string{
		"dfs lost down", "dfs log down/a", "dfs du down/a",
		`perl -e '$SIG{TERM} = sub { warn "interrupted\n" }; open F, "<down/a" or exit 1'`,
		`perl -e '$SIG{TERM} = sub { warn "interrupted\n" }; open F, "<down/a\@t=s" or exit 1'`,
	}
	callsThatWork = []string{
		"ls down", "df .", "ls -l up", "cat up/a", "echo x >>up/a; sync up/a; sync .", "flock up/a true",
		"echo x >down/new; sync down/new", "mkdir down/dir; rmdir down/dir", "mv up/a up/b; mv up/b up/a",
		"unlink down/removed", "perl -e 'rename qw(down/renamed down/r) or die'",
		"dfs snapshot create t$$ .; ls @snapshots; dfs snapshot list .; dfs snapshot delete -y t$$ .",
		"dfs quota set -y up --size 1GiB; echo x >>up/a; dfs quota up",
		"cat up/a@t=s @t=s/up/a", "ls up/@history/a @t=s/down", "dfs log up", "dfs diff --from s up",
		"dfs restore --at s up/a",
	}
	// These wait as well on a mount whose write to the group is unconfirmed, and reads still work.
	laterWrites = []string{"echo x >>up/a; sync up/a", "mkdir up/dir", "flock up/a true", "sync up", "dfs snapshot create u ."}
)

// A group that is down blocks only calls on its files. Those end when the caller is killed or
// asked to stop, or by themselves with soft.
func TestGroupIsDown(t *testing.T) {
	for name, soft := range map[string]time.Duration{"hard": 0, "soft": 4 * time.Second} {
		t.Run(name, func(t *testing.T) { testGroupIsDown(t, soft) })
	}
}

func testGroupIsDown(t *testing.T, soft time.Duration) {
	const nodes, client = 5, 6
	options := devcluster.Options{Nodes: nodes, Replicas: 1, Soft: soft}
	dev, err := devcluster.Create(filepath.Join(t.TempDir(), "cluster"), options)
	if err == nil {
		err = dev.AddClients(1)
	}
	if err != nil {
		t.Fatal(err)
	}
	c := &cluster{t: t, Cluster: dev, program: binary}
	c.registerCleanup()
	c.restart(upTo(client)...)
	c.awaitLayout("all nodes to hold data", 1, func(holders []ids.NodeID) bool { return len(holders) == nodes })
	st := c.wholeStatus()
	nodeOf := func(sub ids.Subgroup) int {
		i := slices.IndexFunc(st.Groups, func(g control.Group) bool { return g.Group == st.Subgroups[sub].Group })
		return int(st.Groups[i].Nodes[0])
	}
	names := nodeOf(ids.Namespace)
	others := slices.DeleteFunc(upTo(nodes), func(n int) bool { return n == names })
	victim, node, writer := others[3], others[0], others[1]
	waitFor(t, "the victim to create files in its own group", func() bool {
		var ino ids.Ino
		_, _ = fmt.Sscan(c.shell(`cd $0; stat -c %i $(mktemp -p .)`, c.path(victim)), &ino)
		return nodeOf(ids.ShardOf(ino, len(st.Subgroups)-1)) == victim
	})

	dir := func(n int) string { return c.path(n, fmt.Sprint(n)) }
	for _, n := range []int{node, client, writer} {
		c.shell(`mkdir -p $0/down $0/up; cd $0/down
			for f in a open truncated restored removed renamed; do echo text >$f; done; sync *
			echo text >$1/up/a; echo text >$1/other`, c.path(victim, fmt.Sprint(n)), c.path(names, fmt.Sprint(n)))
	}
	c.shell(`mkdir $0/@snapshots/s`, c.path(node))
	for _, n := range []int{node, client} {
		holder := c.begin(dir(n), "exec 9<>down/open; cat <&9; sync down/open; mkdir ready; sleep 1000")
		defer holder.kill()
	}
	// The write must return while the victim is stopped, so the mount first gets the right to buffer. The
	// victim's kernel still remembers the file, which must not take that right away again.
	unconfirmed := c.begin(dir(writer), `perl -MIO::Handle -e 'open F, "+<down/a";
		for (1 .. 4) { syswrite F, "x"; F->sync; select undef, undef, undef, 0.5 }
		mkdir "ready";
		select undef, undef, undef, 0.01 until -e $ARGV[0]; syswrite F, "x"; rmdir $ARGV[0]' $0`, filepath.Join(c.Dir, "stopped"))
	defer unconfirmed.kill()
	for _, n := range []int{node, client, writer} {
		waitFor(t, "the file to be open", func() bool { _, err := os.Stat(dir(n) + "/ready"); return err == nil })
	}
	c.signal(victim, syscall.SIGSTOP)
	c.shell(`mkdir $0; while [ -e $0 ]; do sleep 0.01; done`, filepath.Join(c.Dir, "stopped"))
	c.kill(victim)
	defer c.restart(victim)
	c.awaitMembers(node, nodes-1)

	var waiting []*script
	for n, scripts := range map[int][]string{node: callsThatWait, client: callsThatWait, writer: laterWrites} {
		for _, text := range scripts {
			waiting = append(waiting, c.begin(dir(n), text))
			defer waiting[len(waiting)-1].kill()
		}
	}
	var catching []*script
	for _, n := range []int{node, client} {
		for _, text := range callsThatCatch {
			if soft == 0 {
				catching = append(catching, c.begin(dir(n), "trap : TERM; "+text))
				defer catching[len(catching)-1].kill()
			}
		}
	}
	time.Sleep(2 * time.Second) // the group counts as down only after a second of waiting
	for n, scripts := range map[int][]string{node: callsThatWork, client: callsThatWork, writer: {"cat other"}} {
		for _, text := range scripts {
			if s := c.begin(dir(n), text); !s.ends() {
				s.kill()
				t.Errorf("%v is blocked", s)
			} else if s.err != nil {
				t.Errorf("%v has failed: %v: %s", s, s.err, &s.output)
			}
		}
	}
	for _, s := range catching {
		waitFor(t, fmt.Sprint(s, " to wait"), s.waitsForMount)
		_ = syscall.Kill(-s.cmd.Process.Pid, syscall.SIGTERM)
	}
	for _, s := range catching {
		if !s.ends() {
			t.Errorf("%v does not end after SIGTERM", s)
		} else if s.err == nil || !strings.Contains(s.output.String(), "interrupted") {
			t.Errorf("%v has ended with %v: %s", s, s.err, &s.output)
		}
	}
	for _, s := range waiting {
		if soft == 0 {
			s.kill()
		}
	}
	for _, s := range waiting {
		if !s.ends() {
			t.Errorf("%v does not end", s)
			continue
		}
		text := strings.ToLower(s.output.String())
		if soft == 0 { // a command may say why it waits
			text = regexp.MustCompile(`(?m)^dfs: (waiting|hint): .*\n`).ReplaceAllString(text, "")
		}
		timedOut := strings.Contains(text, "input/output error") || strings.Contains(text, "unavailable")
		if s.err == nil || soft == 0 && text != "" || soft > 0 && !timedOut {
			t.Errorf("%v has ended with %v: %s", s, s.err, text)
		}
	}
}

// A script is a shell script that runs in the background.
type script struct {
	cmd    *exec.Cmd
	name   string
	done   chan struct{} // closed when all its processes have ended
	output bytes.Buffer  // standard error
	err    error
}

func (c *cluster) begin(dir, text string, args ...string) *script {
	s := &script{name: fmt.Sprintf("%q in %s", text, filepath.Base(filepath.Dir(dir))), done: make(chan struct{})}
	prefix := fmt.Sprintf(`dfs() { %q "$@"; }; cd %q; `, c.program, dir)
	s.cmd = exec.Command("bash", append([]string{"-ec", prefix + text}, args...)...)
	s.cmd.Stderr, s.cmd.SysProcAttr = &s.output, &syscall.SysProcAttr{Setpgid: true}
	s.cmd.Env = append(os.Environ(), "LC_ALL=C")
	if err := s.cmd.Start(); err != nil {
		c.t.Fatal(err)
	}
	go func() { s.err = s.cmd.Wait(); close(s.done) }()
	return s
}

func (s *script) String() string { return s.name }

// waitsForMount reports whether a child of the script is in a call to a mount.
func (s *script) waitsForMount() bool {
	children, _ := os.ReadFile(fmt.Sprintf("/proc/%d/task/%[1]d/children", s.cmd.Process.Pid))
	threads, _ := filepath.Glob("/proc/" + strings.TrimSpace(string(children)) + "/task/*/wchan")
	return slices.ContainsFunc(threads, func(name string) bool {
		wchan, _ := os.ReadFile(name)
		return bytes.Contains(wchan, []byte("request_wait")) || bytes.Contains(wchan, []byte("fuse")) // varies with the kernel
	})
}

func (s *script) kill() {
	select {
	case <-s.done:
	default:
		_ = syscall.Kill(-s.cmd.Process.Pid, syscall.SIGKILL)
	}
}

func (s *script) ends() bool {
	select {
	case <-s.done:
		return true
	case <-time.After(waitTimeout):
		return false
	}
}
