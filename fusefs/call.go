package fusefs

import (
	"context"
	"fmt"
	"io/fs"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/rpc"
)

// A call is a command's request to the mount; see package mountcall. Its handler runs in a
// goroutine of its own, and the ioctls only move pages to and from it.

// call is what a handler knows about its caller. The kernel has checked only that the caller may
// open dir, so the handler must check every other permission.
type call struct {
	// ctx ends when the client closes the directory or dies, and when the mount pauses or ends.
	ctx      *vfs.Caller
	dir      ids.Ino         // the live directory to which paths are relative
	creds    vfs.Credentials // as of the last page of the request
	owner    fuse.Owner      // the filesystem user and group IDs
	readOnly error           // why the call may change nothing, or nil
	auth     *authorizer     // checks creds against history; concurrent use only after auth.latest

	changes, extra atomic.Int64 // see checkItems and hold
	items          atomic.Int64 // their sum, as included in callTable.items

	table  *callTable
	frames chan []byte // encoded replies; closed when the handler has returned
}

// isAdministrator reports whether the caller is root with CAP_SYS_ADMIN, which quotactl(2) takes too.
// The root of a container that was given a directory is not.
func (c *call) isAdministrator() bool { return c.owner.Uid == 0 && c.creds.Capable(unix.CAP_SYS_ADMIN) }

const administratorHint = "run the command with sudo; root needs CAP_SYS_ADMIN, and the mount must see its process"

// send passes a reply that is not the last one, of the call's reply type. It blocks until the
// client has started to read the previous one.
func (c *call) send(reply any) error {
	return c.sendFrame(rpc.Frame(rpc.Part(reply)))
}

func (c *call) sendFrame(data []byte) error {
	select {
	case c.frames <- data:
		return nil
	case <-c.ctx.Done():
		return errs.Wrap(errs.Interrupted, c.ctx.Err(), "send a reply")
	}
}

// splitPath returns the components of a path in a request: none for ".". It fails with errs.Invalid
// unless the path is clean, relative and free of "..".
func splitPath(path string) ([]string, error) {
	if !fs.ValidPath(strings.ToValidUTF8(path, "_")) || strings.ContainsRune(path, 0) {
		return nil, errs.New(errs.Invalid, "%q is not a clean relative path", path)
	}
	if path == "." {
		return nil, nil
	}
	return strings.Split(path, "/"), nil
}

type callHandler func(f *filesystem, c *call, request *rpc.Request) (any, error)

var callHandlers = map[string]callHandler{}

// handleCall registers the handler of a call, from an init function. The handler returns the last
// reply, and must return soon after c.ctx has ended.
func handleCall[Req, Reply any](def mountcall.Call[Req, Reply], fn func(*filesystem, *call, Req) (Reply, error)) {
	callHandlers[string(def.Method)] = func(f *filesystem, c *call, request *rpc.Request) (any, error) {
		req, err := def.Method.Argument(*request)
		if err != nil {
			return nil, err
		}
		return fn(f, c, req)
	}
}

const (
	maxCallsPerUser = 32
	maxCalls        = 256                    // root is limited by this alone, and counts separately
	receiveWait     = 100 * time.Millisecond // a pause ends it early
)

// callTable holds the calls in progress, by the handle of their directory. The zero value is ready
// to use.
type callTable struct {
	items atomic.Int64 // the sum of call.items

	mu     sync.Mutex
	all    map[uint64]*callState
	counts map[uint32]int // by user; includes canceled calls whose handlers are still running
	users  int            // the sum of counts, without root
	paused bool
}

// callState is the transport's side of a call.
type callState struct {
	uid     uint32
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup // the handler
	reads   vfs.ReadSet    // of ctx

	mu      sync.Mutex // serializes the ioctls of the call
	request mountcall.Assembler
	frames  chan []byte // nil until the handler starts
	unsent  []byte
	local   bool // the call needs no group
}

func (t *callTable) find(fh uint64) *callState {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.all[fh]
}

// open returns the call on a handle, and adds one if there is none and the limits allow it.
func (t *callTable) open(mount context.Context, fh uint64, uid uint32) *callState {
	t.mu.Lock()
	defer t.mu.Unlock()
	if s := t.all[fh]; s != nil {
		return s
	}
	if t.paused || t.counts[uid] >= maxCalls || uid != 0 && (t.counts[uid] >= maxCallsPerUser || t.users >= maxCalls) {
		return nil
	}
	if t.all == nil {
		t.all, t.counts = map[uint64]*callState{}, map[uint32]int{}
	}
	s := &callState{uid: uid}
	s.ctx, s.cancel = context.WithCancel(s.reads.Track(mount))
	t.all[fh] = s
	t.countLocked(uid, 1)
	context.AfterFunc(s.ctx, func() {
		s.mu.Lock() // no handler starts after this
		defer s.mu.Unlock()
		s.running.Wait()
		t.mu.Lock()
		defer t.mu.Unlock()
		t.countLocked(uid, -1)
	})
	return s
}

func (t *callTable) countLocked(uid uint32, delta int) {
	if t.counts[uid] += delta; t.counts[uid] == 0 {
		delete(t.counts, uid)
	}
	if uid != 0 {
		t.users += delta
	}
}

// close cancels the call on a handle, if there is one.
func (t *callTable) close(fh uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if s := t.all[fh]; s != nil {
		s.cancel()
		delete(t.all, fh)
	}
}

func (t *callTable) isPaused() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.paused
}

// setPaused cancels all calls and refuses new ones, or accepts them again.
func (t *callTable) setPaused(paused bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.paused = paused; paused {
		for _, s := range t.all {
			s.cancel()
		}
		clear(t.all)
	}
}

// sendCall serves mountcall.IoctlSend.
func (f *filesystem) sendCall(in *fuse.IoctlIn, page []byte) syscall.Errno {
	h := f.handles.get(in.Fh)
	switch {
	case h == nil || h.dir == nil:
		return syscall.ENOTTY
	case !h.n.live():
		return syscall.EROFS
	}
	owner := fsOwner(&in.Caller)
	s := f.calls.open(f.ctx, in.Fh, owner.Uid)
	if s == nil {
		return mountcall.ErrTooMany
	}
	if !s.mu.TryLock() {
		return mountcall.ErrDropped
	}
	defer s.mu.Unlock()
	if s.ctx.Err() != nil || s.frames != nil || s.uid != owner.Uid {
		return mountcall.ErrDropped
	}
	request, errno := s.request.Add(page)
	if request == nil {
		return errno
	}
	s.frames, s.local = make(chan []byte), request.Method == string(mountcall.Overview.Method)
	c := &call{
		ctx: f.callers.New(s.ctx, s.ctx.Done(), vfs.Origin{UID: owner.Uid}),
		dir: h.n.ino, owner: owner, table: &f.calls, frames: s.frames,
	}
	refusal := f.inspectMount(c, in.Pid, h.n)
	c.auth = &authorizer{history: f.history, ctx: c.ctx, creds: &c.creds}
	s.running.Add(1)
	f.tasks.Start(func() {
		defer s.running.Done()
		defer close(c.frames)
		defer c.ctx.End()
		defer func() { f.calls.items.Add(-c.items.Load()) }()
		data, err := []byte(nil), refusal
		if err == nil {
			data, err = f.runCall(c, request)
		}
		if err != nil {
			data = rpc.Frame(rpc.Reply(nil, err))
		}
		if c.ctx.Err() == nil {
			_ = c.sendFrame(data) // fails only if the call is dropped
		}
	})
	return 0
}

// runCall runs a handler and returns its encoded reply.
func (f *filesystem) runCall(c *call, request *rpc.Request) (data []byte, err error) {
	defer func() {
		if v := recover(); v != nil {
			f.cfg.Logger.Error("call handler panicked", "call", request.Method, "panic", fmt.Sprint(v), "stack", string(debug.Stack()))
			err = hint.Add(errs.New(errs.IO, "the mount failed to serve %q", request.Method), "see the node's log")
		}
	}()
	handler := callHandlers[request.Method]
	if handler == nil {
		return nil, hint.Add(errs.New(errs.NotSupported, "the mount does not support %q", request.Method),
			"run the same version of dfs as the mount")
	}
	// A handler that waits in a reader counts towards the limits until the group is back, so wait here.
	if request.Method != string(mountcall.Overview.Method) && vfs.IsDown(f.store, ids.Namespace) {
		if _, err := f.reads.Latest(c.ctx, ids.Namespace); err != nil {
			return nil, err
		}
	}
	reply, err := handler(f, c, request)
	if err != nil {
		return nil, err
	}
	return rpc.Frame(rpc.Reply(reply, nil)), nil
}

// receiveCall serves mountcall.IoctlReceive, and returns the number of bytes in page.
func (f *filesystem) receiveCall(in *fuse.IoctlIn, page []byte) (n int, _ syscall.Errno) {
	s := f.calls.find(in.Fh)
	if s == nil || !s.mu.TryLock() {
		return 0, mountcall.ErrDropped
	}
	defer s.mu.Unlock()
	if len(s.unsent) == 0 {
		timer := time.NewTimer(receiveWait)
		defer timer.Stop()
		select {
		case s.unsent = <-s.frames:
			if s.unsent == nil {
				return 0, mountcall.ErrDropped
			}
		case <-s.ctx.Done():
			return 0, mountcall.ErrDropped
		case <-timer.C:
			if err := s.reads.Overdue(f.store); err != nil && !s.local {
				s.cancel()
				s.unsent = rpc.Frame(rpc.Reply(nil, err))
			}
		}
	}
	n = copy(page, s.unsent)
	clear(page[n:]) // the buffer is shared with the replies to other users
	s.unsent = s.unsent[n:]
	return n, 0
}
