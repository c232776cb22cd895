package proc

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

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

func TestAwaitProgress(t *testing.T) {
	if _, err := os.Stat("/proc/self/schedstat"); err != nil {
		t.Skip("the kernel was built without CONFIG_SCHED_INFO")
	}
	busy := exec.Command("sh", "-c", "i=0; while :; do [ $((i += 1)) = 2 ] && echo; done")
	out, err := busy.StdoutPipe()
	if err = errors.Join(err, busy.Start()); err != nil {
		t.Fatal(err)
	}
	defer busy.Wait()
	defer busy.Process.Kill()
	if _, err := out.Read(make([]byte, 1)); err != nil { // from now on it does not block
		t.Fatal(err)
	}
	thread, deadline := uint32(busy.Process.Pid), time.Now().Add(time.Hour)
	for checked := 0; checked < 5; {
		if before, ok := runTime(thread); ok {
			AwaitProgress(thread, deadline)
			if after, _ := runTime(thread); after == before {
				t.Fatal("the thread has not run")
			}
			checked++
		}
	}
	// Neither a stopped thread nor an unknown one will ever run.
	if err := busy.Process.Signal(unix.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	if _, err := unix.Wait4(int(thread), nil, unix.WUNTRACED, nil); err != nil {
		t.Fatal(err)
	}
	AwaitProgress(thread, deadline)
	AwaitProgress(0, deadline)
}

// A lineage has the caller's login user, if there is one.
func TestLoginUser(t *testing.T) {
	child := exec.Command("sh", "-ec", "echo 1000 >/proc/self/loginuid; echo; exec cat")
	input, _ := child.StdinPipe()
	output, _ := child.StdoutPipe()
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	defer child.Wait()
	defer input.Close()
	if _, err := output.Read(make([]byte, 1)); err != nil {
		t.Skip("the kernel has no auditing, or this process may not change its login user")
	}
	lineage := Threads{}.Lineage(uint32(child.Process.Pid))
	if len(lineage) < 2 || lineage[0].LoginUser != 1000 {
		t.Fatalf("the lineage is %+v", lineage)
	}
	own, _ := os.ReadFile("/proc/self/loginuid")
	if self := (Threads{}).Lineage(uint32(os.Getpid()))[0]; fmt.Sprint(self.LoginUser) != string(own) {
		t.Errorf("this process is %+v, and has the login user %s", self, own)
	}
}
