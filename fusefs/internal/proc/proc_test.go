package proc

import (
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/namespace"
	"dfs/tests/testenv"
)

func TestParseCredentials(t *testing.T) {
	const thread = "Name:\tx\nUid:\t1\t2\t3\t4\nGid:\t5\t6\t7\t8\nGroups:\t9 10 \nCapEff:\t0000000000000004\n"
	c := parseCredentials(thread + "VmSize:\t1 kB\n")
	if !c.Is(4) || fmt.Sprint(c.Groups) != "[9 10 8]" || !c.Override {
		t.Errorf("got %+v", c)
	}
	for what, status := range map[string]string{"a kernel thread": thread, "an invisible thread": ""} {
		if c := parseCredentials(status); c.Is(0) || c.May(namespace.Permission{}, namespace.MayRead) {
			t.Errorf("%s has rights: %+v", what, c)
		}
	}
}

func TestSigkillPending(t *testing.T) {
	for status, want := range map[string]bool{
		"Name:\tx\nSigPnd:\t0000000000000000\nShdPnd:\t0000000000000000\n": false,
		"SigPnd:\t0000000000000100\nShdPnd:\t0000000000000000\n":           true,
		"SigPnd:\t0000000000000000\nShdPnd:\t0000000000000100\n":           true,
		"SigPnd:\t0000000000400000\nShdPnd:\t0000000000000000\n":           false, // SIGURG
		"": false, "SigPnd:\n": false, "SigPnd: x\n": false,
	} {
		if isPending("Name:\tx\n"+status, unix.SIGKILL) != want {
			t.Errorf("%q: %v", status, !want)
		}
	}
	if ProcessOf(uint32(os.Getpid())) != uint32(os.Getpid()) || ProcessOf(0) != 0 ||
		(Threads{}).Killed(uint32(os.Getpid())) || (Threads{}).Killed(0) {
		t.Error("wrong process ID or kill status for this process or PID 0")
	}
}

// A nonexistent thread is not mistaken for an OFD lock waiter. Cluster tests cannot cover this
// case.
func TestWaitsForOFDLock(t *testing.T) {
	if SyscallOf(0).WaitsForOFDLock() || SyscallOf(1<<31).WaitsForOFDLock() {
		t.Error("a nonexistent thread is reported as waiting for an OFD lock")
	}
}

// The signals follow the list of groups, which can be longer than a page.
func TestAskedToStopWithManyGroups(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.Unavailable(t, "setting groups needs root")
	}
	groups := make([]uint32, 1000)
	for i := range groups {
		groups[i] = uint32(10000 + i)
	}
	cmd := exec.Command("sleep", "60")
	cmd.SysProcAttr = &unix.SysProcAttr{Credential: &syscall.Credential{Groups: groups}}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer cmd.Wait()
	defer cmd.Process.Kill()
	pid := cmd.Process.Pid
	_ = unix.Kill(pid, unix.SIGSTOP) // so that the next signal stays pending
	if _, err := unix.Wait4(pid, nil, unix.WUNTRACED, nil); err != nil {
		t.Fatal(err)
	}
	before := Threads{}.AskedToStop(uint32(pid))
	_ = unix.Kill(pid, unix.SIGTERM)
	if after := (Threads{}).AskedToStop(uint32(pid)); before || !after {
		t.Errorf("before SIGTERM: %v, after it: %v", before, after)
	}
}
