package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// supervisorName is the argv[0] that makes the runner's executable call supervise.
const supervisorName = "supervisor"

// A result is the outcome of a job.
type result struct {
	output []byte
	wall   time.Duration
	cpu    time.Duration
	err    error
}

// run runs the job below a supervisor, and waits for its end.
func (j job) run(o options) result {
	args := []string{j.pkg.binary, "-test.paniconexit0", "-test.timeout=" + o.timeout.String()}
	if o.verbose {
		args = append(args, "-test.v")
	}
	if o.isolate && os.Geteuid() == 0 {
		// While a test has killed a node, a cluster of another test could take the node's port.
		args = slices.Insert(args, 0, "unshare", "--net", "sh", "-c", `ip link set lo up && exec "$0" "$@"`)
	}

	// The output goes to a file. A pipe would stay open for as long as any process that the test
	// has left behind.
	log, err := os.CreateTemp("", "runner")
	if err != nil {
		return result{err: err}
	}
	defer os.Remove(log.Name())
	defer log.Close()

	cmd := exec.Command("/proc/self/exe", slices.Concat(args, j.selection, o.testFlags)...)
	cmd.Args[0] = supervisorName
	cmd.Dir = j.pkg.dir
	cmd.Stdout = log
	cmd.Stderr = log
	began := time.Now()
	runErr := cmd.Run()
	output, readErr := os.ReadFile(log.Name())
	r := result{output: output, wall: time.Since(began), err: errors.Join(runErr, readErr)}
	if state := cmd.ProcessState; state != nil {
		r.cpu = state.UserTime() + state.SystemTime()
	}
	return r
}

// supervise runs a command, and returns an error unless the command exits with status 0.
//
// The kernel adds the CPU time of a process to that of the parent that waits for it. The nodes of
// dfs dev outlive their parent, so init would get their time. The supervisor adopts such orphans
// and waits for them; see PR_SET_CHILD_SUBREAPER in prctl(2).
func supervise(args []string) error {
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return err
	}
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	if err := cmd.Start(); err != nil {
		return err
	}
	for {
		var status unix.WaitStatus
		pid, err := unix.Wait4(-1, &status, 0, nil)
		switch {
		case errors.Is(err, unix.EINTR):
		case err != nil:
			return err
		case pid != cmd.Process.Pid: // an orphan
		case status.Signaled():
			return fmt.Errorf("the test ended with signal: %v", status.Signal())
		case status.ExitStatus() != 0:
			return fmt.Errorf("the test exited with status %d", status.ExitStatus())
		default:
			return nil
		}
	}
}
