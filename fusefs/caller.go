package fusefs

import (
	"bytes"
	"context"
	"fmt"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/errs"
)

// caller is the context of one request, which ends with the first signal that the caller gets. Only patiently
// makes use of that: a call on a file that returns EINTR for a mere SIGCHLD breaks programs, so a request ends early
// only when the caller is being killed or the mount goes away. Whoever is killed does not see the answer, so it may
// stop waiting even where the operation happens afterwards.
type caller struct {
	f       *filesystem
	signal  <-chan struct{} // closed by the first signal, whatever it is; the kernel tells of no other
	thread  uint32
	unique  uint64                      // the kernel's number of the request
	killCtx atomic.Pointer[killContext] // after the first signal
}

// patience is a context that ends when the caller is being killed.
type killContext struct {
	context.Context
	stop context.CancelFunc
}

func (f *filesystem) caller(signal <-chan struct{}, h *fuse.InHeader) *caller {
	return &caller{f: f, signal: signal, thread: h.Pid, unique: h.Unique}
}

// end releases what the context needed.
func (c *caller) end() {
	if p := c.killCtx.Load(); p != nil {
		p.stop()
	}
}

// Deadline, Done, Err and Value make it a context.
func (c *caller) Deadline() (time.Time, bool) { return time.Time{}, false }

// Done is closed by the first signal.
func (c *caller) Done() <-chan struct{} { return c.signal }

// Err says whether Done is closed.
func (c *caller) Err() error {
	select {
	case <-c.signal:
		return context.Canceled
	default:
		return nil
	}
}

// Value returns nothing.
func (c *caller) Value(any) any { return nil }

// patiently calls do, and once more if only a signal that does not kill the caller has interrupted it. To wait for
// the first signal costs nothing; after it the caller's thread has to be watched.
func waitKillable(ctx context.Context, do func(context.Context) error) error {
	c, ok := ctx.(*caller)
	if !ok {
		return do(ctx)
	}
	p := c.killCtx.Load()
	if p == nil {
		if err := do(ctx); err == nil || kindOf(err) != errs.Interrupted {
			return err
		}
		p = &killContext{}
		p.Context, p.stop = context.WithCancel(c.f.ctx)
		c.killCtx.Store(p)
		go watchForKill(p, p.stop, c.thread)
	}
	return do(p)
}

// killPoll is how often a caller that got a signal is asked whether it is being killed.
const killPollInterval = 50 * time.Millisecond

// watch calls stop once the thread is being killed.
func watchForKill(ctx context.Context, stop context.CancelFunc, thread uint32) {
	tick := time.NewTicker(killPollInterval)
	defer tick.Stop()
	for !isBeingKilled(thread) {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
	stop()
}

// killed says whether a thread is about to die. A deadly signal makes SIGKILL pending for each thread of the
// process, whichever signal it was. Thread 0 is one that this process cannot see.
func isBeingKilled(thread uint32) bool {
	if thread == 0 {
		return false
	}
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", thread))
	if err != nil {
		return os.IsNotExist(err)
	}
	return sigkillPending(status) || exitingOnSignal(thread)
}

// diesOfSignal says whether a thread is being ended by a signal and has its files closed already: then SIGKILL is not pending
// any more. What wait(2) will say of it stands last in its stat.
func exitingOnSignal(thread uint32) bool {
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", thread))
	code, err := strconv.Atoi(string(bytes.TrimSpace(stat[bytes.LastIndexByte(stat, ' ')+1:])))
	return err == nil && syscall.WaitStatus(code).Signaled()
}

func sigkillPending(status []byte) bool {
	const sigkillBit = 1 << (9 - 1)
	for line := range bytes.Lines(status) {
		key, value, _ := bytes.Cut(line, []byte(":"))
		if string(key) != "SigPnd" && string(key) != "ShdPnd" {
			continue
		}
		set, err := strconv.ParseUint(string(bytes.TrimSpace(value)), 16, 64)
		if err == nil && set&sigkillBit != 0 {
			return true
		}
	}
	return false
}

// process returns the process that a thread belongs to, or 0.
func processOf(thread uint32) uint32 {
	n, _ := strconv.ParseUint(procStatusField(thread, "Tgid:"), 10, 32)
	return uint32(n)
}

// actsAs returns the user and the group as which a caller uses files. Kernels that know idmapped mounts say it only with requests that make
// something; with others /proc does.
func fsOwner(caller *fuse.Caller) fuse.Owner {
	const unknownID = math.MaxUint32
	if caller.Uid != unknownID {
		return caller.Owner
	}
	fsID := func(key string) uint32 {
		all := strings.Fields(procStatusField(caller.Pid, key)) // real, effective, saved, for files
		if len(all) == 4 {
			if id, err := strconv.ParseUint(all[3], 10, 32); err == nil {
				return uint32(id)
			}
		}
		return unknownID
	}
	return fuse.Owner{Uid: fsID("Uid:"), Gid: fsID("Gid:")}
}

// mayKeepSetgid says whether a setgid bit that gives no privilege stays when the caller changes a file of that group.
func mayKeepSetgid(caller *fuse.Caller, gid uint32) bool {
	owner := fsOwner(caller)
	return owner.Uid == 0 || owner.Gid == gid || slices.Contains(strings.Fields(procStatusField(caller.Pid, "Groups:")), strconv.FormatUint(uint64(gid), 10))
}

// administrates says whether a thread has CAP_SYS_ADMIN, which it takes to use trusted attributes; so does one that this process cannot see.
func hasCapSysAdmin(thread uint32) bool {
	caps, err := strconv.ParseUint(procStatusField(thread, "CapEff:"), 16, 64)
	return err != nil || caps&(1<<unix.CAP_SYS_ADMIN) != 0
}

// statusLine returns what /proc says of a thread behind a word, "" if nothing.
func procStatusField(thread uint32, key string) string {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", thread))
	if err != nil || thread == 0 {
		return ""
	}
	for line := range strings.Lines(string(status)) {
		if value, ok := strings.CutPrefix(line, key); ok {
			return strings.TrimSpace(value)
		}
	}
	return ""
}

// systemCall returns the number and arguments of the system call in which a thread is blocked, as
// in proc_pid_syscall(5), or nothing if they cannot be read.
func systemCall(thread uint32) []string {
	call, _ := os.ReadFile(fmt.Sprintf("/proc/%d/syscall", thread))
	return strings.Fields(string(call))
}
