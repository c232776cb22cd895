package proc

import (
	"os/exec"
	"testing"
	"time"

	"dfs/internal/linux/kernel"
	"dfs/tests/testenv"
)

// Each way to watch a process tells a failure from a success, also after the process has been reaped, and
// however many other processes have failed.
func TestWatch(t *testing.T) {
	t.Run("pidfd", func(t *testing.T) {
		if !pidfdKeepsStatus() {
			testenv.Lacks(t, kernel.ExitStatus)
		}
		testWatch(t, watchPidfd)
	})
	t.Run("events", func(t *testing.T) {
		if watchEvents(1) == nil {
			t.Skip("process events need CAP_NET_ADMIN and the initial namespaces")
		}
		testWatch(t, watchEvents)
	})
}

func testWatch(t *testing.T, watch func(uint32) func() bool) {
	run := func(ending string) (failed func() bool) {
		cmd := exec.Command("sh", "-c", "read line; sh -c 'exit 1'; "+ending)
		in, err := cmd.StdinPipe()
		if err == nil {
			err = cmd.Start()
		}
		if err != nil {
			t.Fatal(err)
		}
		failed = watch(uint32(cmd.Process.Pid))
		if failed() {
			t.Errorf("%s: the process has failed while it runs", ending)
		}
		in.Close()
		_ = cmd.Wait() // it may fail
		return failed
	}
	succeeded := run("exit 0")
	for _, ending := range []string{"exit 3", "kill -9 $$"} {
		failed := run(ending)
		for deadline := time.Now().Add(time.Minute); !failed(); time.Sleep(time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatalf("%s: the process has not failed", ending)
			}
		}
		if !failed() {
			t.Errorf("%s: the failure was reported only once", ending)
		}
	}
	if succeeded() {
		t.Error("exit 0: the process has failed")
	}
}
