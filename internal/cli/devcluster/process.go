package devcluster

import (
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"syscall"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/linux/mountpoint"

	"golang.org/x/sys/unix"
)

// process refers to a node's process by pidfd, so that PID reuse cannot misdirect a signal.
type process struct {
	pid int
	fd  int
}

// findProcess returns the node's process, or nil if the node is not running.
func (n *Node) findProcess() (*process, error) {
	for {
		pid, err := control.Holder(n.Config.Data)
		if pid == 0 || err != nil {
			return nil, err
		}
		fd, err := unix.PidfdOpen(pid, 0)
		if err == unix.ESRCH {
			continue // the process has just exited
		}
		if err != nil {
			return nil, errs.Wrap(errs.IO, err, "open process %d", pid)
		}
		// The PID may have been reused before PidfdOpen, so check that it still holds the lock.
		if again, err := control.Holder(n.Config.Data); err == nil && again == pid {
			return &process{pid, fd}, nil
		}
		unix.Close(fd)
	}
}

func (p *process) close() { unix.Close(p.fd) }

func (p *process) signal(s unix.Signal) error {
	if err := unix.PidfdSendSignal(p.fd, s, nil, 0); err != nil && err != unix.ESRCH {
		return errs.Wrap(errs.NotPermitted, err, "signal process %d", p.pid)
	}
	return nil
}

// wait reports whether the process exits within limit.
func (p *process) wait(limit time.Duration) bool {
	deadline := time.Now().Add(limit)
	for {
		left := time.Until(deadline)
		if left < 0 {
			return false
		}
		fds := []unix.PollFd{{Fd: int32(p.fd), Events: unix.POLLIN}}
		if n, err := unix.Poll(fds, int(left.Milliseconds())+1); n > 0 || (err != nil && err != unix.EINTR) {
			return true
		}
	}
}

// Timeouts for a process to exit after SIGTERM (stopTimeout) and after SIGKILL (killTimeout).
const (
	stopTimeout = 20 * time.Second
	exitGrace   = time.Second // a killed process that takes longer is considered stuck
	killTimeout = 10 * time.Second
)

// stop terminates the node's process. If graceful is set, it tries SIGTERM before SIGKILL and then
// detaches the mount. clean is false if a graceful stop had to resort to SIGKILL.
func (n *Node) stop(graceful bool) (clean bool, err error) {
	p, err := n.findProcess()
	if err != nil {
		return false, err
	}
	clean = true
	if p != nil {
		defer p.close()
		if graceful {
			// A process suspended by SIGSTOP handles SIGTERM only after SIGCONT.
			err = errors.Join(p.signal(unix.SIGTERM), p.signal(unix.SIGCONT))
			clean = err == nil && p.wait(stopTimeout)
		}
		if !graceful || !clean {
			if err := p.signal(unix.SIGKILL); err != nil {
				return false, err
			}
			if !p.wait(exitGrace) {
				// One of its threads is blocked in the kernel on a page that stays locked until the
				// node answers a read. MNT_FORCE aborts the FUSE connection and breaks this
				// deadlock, even if the unmount itself fails with EBUSY.
				_ = unix.Unmount(n.Config.Mount, unix.MNT_FORCE|unix.UMOUNT_NOFOLLOW)
			}
			if !p.wait(killTimeout) {
				return false, errs.New(errs.Busy, "process %d of %v did not exit after SIGKILL", p.pid, n)
			}
		}
	}
	if graceful {
		err = mountpoint.Detach(n.Config.Mount)
	}
	return clean, err
}

// launch starts the node's process, with its output appended to the log file.
func (n *Node) launch(binary string, args ...string) (*startup, error) {
	// If the node can replace its own stale mount, leave that in place.
	if !mountpoint.HasReplaceable(n.Config.Mount, n.Config.Data) {
		if err := mountpoint.Detach(n.Config.Mount); err != nil {
			return nil, err
		}
		if err := os.MkdirAll(n.Config.Mount, 0o755); err != nil {
			return nil, errs.Wrap(errs.IO, err, "create the mount point of %v", n)
		}
	}
	log, err := os.OpenFile(n.LogPath(), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return nil, errs.Wrap(errs.IO, err, "open the log of %v", n)
	}
	defer log.Close()
	from, err := log.Seek(0, io.SeekEnd)
	if err != nil {
		return nil, errs.Wrap(errs.IO, err, "seek in the log of %v", n)
	}
	cmd := exec.Command(binary, args...)
	cmd.Dir = n.Dir
	cmd.Stdout = log
	cmd.Stderr = log
	// A separate process group shields the node from ^C. Avoid a separate session: the kernel would
	// divide CPU time among sessions first (autogroup, see sched(7)) and delay threads on the
	// critical path.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		return nil, errs.Wrap(errs.IO, err, "start %v", n)
	}
	exited := make(chan struct{})
	go func() {
		cmd.Wait()
		close(exited)
	}()
	return &startup{node: n, cmd: cmd, exited: exited, logFrom: from}, nil
}

// State describes a node's process, mount and status.
type State struct {
	Node   *Node
	PID    int              // 0 if the node is not running
	Mount  mountpoint.State // state of the node's mount point
	Status *control.Status  // nil if the node is not running or does not respond
}

// Serving reports whether the node is serving and its mount, if it has one, is live.
func (s *State) Serving() bool {
	return s.Status != nil && s.Status.Phase == control.Serving && (s.Status.Mount == "" || s.Mount == mountpoint.Live)
}

// waiting reports whether the node is running and waiting for peers.
func (s *State) waiting() bool { return s.Status != nil && s.Status.Phase == control.Waiting }

// State queries the current state of the node.
func (n *Node) State(ctx context.Context) State {
	s := State{Node: n, Mount: mountpoint.StateOf(n.Config.Mount)}
	s.PID, _ = control.Holder(n.Config.Data)
	if s.PID != 0 {
		s.Status, _ = n.Status(ctx)
	}
	return s
}
