package fusefs

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/state"
)

// catcher is a program that catches signals, and makes one call when it is told to.
type catcher struct {
	*exec.Cmd
	begin  func()
	result chan string // "OK", or the error of the call
}

// newCatcher runs the Perl statement setup in a mount. call is an expression that is true on success.
// Only one system call in it may wait for the mount, or the handlers could run before that one.
func newCatcher(t *testing.T, m *testMount, setup, call string) *catcher {
	c := &catcher{result: make(chan string, 1), Cmd: exec.Command("perl", "-MPOSIX", "-MIO::Handle", "-e", fmt.Sprintf(
		`$SIG{$_} = sub {} for qw(HUP INT QUIT TERM ALRM CHLD URG USR1); $| = 1; chdir shift; %s; print "\n";
		<STDIN>; print((%s) ? "OK\n" : "$!\n"); <STDIN>`, setup, call), m.dir)}
	c.Env = append(os.Environ(), "LC_ALL=C")
	in, err := c.StdinPipe()
	must(t, err)
	out, err := c.StdoutPipe()
	must(t, err)
	must(t, c.Start())
	t.Cleanup(func() { _, _ = c.Process.Kill(), c.Wait() })
	lines := bufio.NewScanner(out)
	lines.Scan()
	go func() { lines.Scan(); c.result <- lines.Text() }()
	c.begin = func() {
		fmt.Fprintln(in)
		eventually(t, call+" waits", func() bool {
			wchan := procFileOf(uint32(c.Process.Pid), "wchan")
			return strings.Contains(wchan, "request_wait") || strings.Contains(wchan, "fuse") // it depends on inlining
		})
	}
	return c
}

func (c *catcher) want(t *testing.T, what, want string) {
	t.Helper()
	eventually(t, what+" returns", func() bool { return len(c.result) > 0 })
	if got := <-c.result; got != want {
		t.Errorf("%s: %s, want %s", what, got, want)
	}
}

const interruptedText = "Interrupted system call"

// U34: during an outage, a signal that asks a program to stop ends its call, which then has no effect.
// Other signals and blocked ones do not.
func TestStopSignalsInterrupt(t *testing.T) {
	m, s := mountRemote(t)
	m.sh(t, "echo text >f")
	const open = `open F, "+<f"`
	calls := []struct {
		setup, call string
		signals     []syscall.Signal
		interrupted bool
		*catcher
	}{
		{call: `open F, "<f"`, signals: []syscall.Signal{unix.SIGINT}, interrupted: true},
		{call: `stat "f"`, signals: []syscall.Signal{unix.SIGALRM, unix.SIGTERM}, interrupted: true},
		{setup: `opendir D, '@history/f'`, call: `readdir D`, signals: []syscall.Signal{unix.SIGHUP},
			interrupted: true},
		{setup: open, call: `sysread F, $_, 1`, signals: []syscall.Signal{unix.SIGQUIT}, interrupted: true},
		{setup: `open F, ">>f"`, call: `syswrite F, "x"`, signals: []syscall.Signal{unix.SIGINT}, interrupted: true},
		{call: `stat "f"`, signals: []syscall.Signal{unix.SIGALRM, unix.SIGCHLD, unix.SIGURG, unix.SIGUSR1}},
		{
			setup: `sigprocmask SIG_BLOCK, POSIX::SigSet->new(SIGINT)`, call: `stat "f"`,
			signals: []syscall.Signal{unix.SIGINT, unix.SIGALRM},
		},
	}
	for i, c := range calls {
		calls[i].catcher = newCatcher(t, m, c.setup, c.call)
	}
	s.TakeDown(t, "f")
	for _, c := range calls {
		c.begin()
		for _, signal := range c.signals {
			must(t, c.Process.Signal(signal))
		}
	}
	for _, c := range calls {
		if c.interrupted {
			c.want(t, c.call, interruptedText)
		}
	}
	time.Sleep(state.DownAfter / 2) // the other calls got their signals a little later
	s.Heal()
	for _, c := range calls {
		if !c.interrupted {
			c.want(t, fmt.Sprint(c.call, " with ", c.signals), "OK")
		}
	}
	if got := read(t, m.dir+"/f"); got != "text\n" {
		t.Errorf("U34: the file holds %q after an interrupted append", got)
	}
}

// U34: a call that is merely slow is not interrupted. Once there is no quorum, one that has submitted a
// change still is not, because the change will take effect.
func TestSubmittedChangeIsNotInterrupted(t *testing.T) {
	for _, path := range []string{"callback", "goroutine"} {
		t.Run(path, func(t *testing.T) {
			m := mount(t)
			m.conn.AssumeSlowDisk(path == "goroutine")
			interruptSyncAndTruncate(t, m)
		})
	}
}

func interruptSyncAndTruncate(t *testing.T, m *testMount) {
	sync := newCatcher(t, m, `open F, ">h"; syswrite F, "x"; F->sync`, `syswrite(F, "x") && F->sync`)
	truncate := newCatcher(t, m, `open F, ">f"; syswrite F, "text"; F->sync`, `truncate F, 1`)
	m.store.Hold(true)
	defer m.store.Hold(false)
	truncate.begin()
	eventually(t, "the truncation is submitted", func() bool { return m.store.Undelivered() > 0 })
	sync.begin()
	eventually(t, "the sync waits", func() bool {
		return strings.HasPrefix(procFileOf(uint32(sync.Process.Pid), "syscall"), fmt.Sprint(unix.SYS_FSYNC, " "))
	})
	must(t, sync.Process.Signal(unix.SIGINT))
	must(t, truncate.Process.Signal(unix.SIGINT))
	time.Sleep(state.DownAfter * 3 / 2)
	if len(sync.result) > 0 {
		t.Fatalf("U34: a slow fsync: %s", <-sync.result)
	}
	m.store.NoReadLease.Store(true)
	sync.want(t, "fsync", interruptedText)
	time.Sleep(state.DownAfter) // in which the truncation must not fail
	m.store.Hold(false)
	truncate.want(t, "truncate", "OK")
}
