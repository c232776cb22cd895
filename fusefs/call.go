package fusefs

import (
	"context"
	"fmt"
	"runtime/debug"
	"sync"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/command"
	"dfs/internal/fs/restore"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/rpc"
)

// A call is a command's request to the mount; see package mountcall. Its handler runs in a
// goroutine of its own, and the ioctls only move pages to and from it.

// callServer serves the calls of one mount.
type callServer struct {
	callTable

	ctx      context.Context // ends with the mount
	cfg      *Config
	fs       *vfs.FS
	commands *command.Mount
	restorer *restore.Restorer
	purges   *purgeWatcher
	proofs   proofTable
}

// send passes a reply that is not the last one; see command.Call.Send.
func (s *callState) send(reply any) error {
	return s.sendFrame(rpc.Frame(rpc.Part(reply)))
}

func (s *callState) sendFrame(data []byte) error {
	select {
	case s.frames <- data:
		return nil
	case <-s.ctx.Done():
		return errs.Wrap(errs.Interrupted, s.ctx.Err(), "send a reply")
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

	mu      sync.Mutex // serializes the ioctls of the call
	request mountcall.Assembler
	frames  chan []byte // nil until the handler starts
	unsent  []byte
	proof   *proof // nil unless the caller was challenged
	local   bool   // the call needs no group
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
		t.all = map[uint64]*callState{}
		t.counts = map[uint32]int{}
	}
	s := &callState{uid: uid}
	s.ctx, s.cancel = context.WithCancel(mount)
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
	t.counts[uid] += delta
	if t.counts[uid] == 0 {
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
	t.paused = paused
	if paused {
		for _, s := range t.all {
			s.cancel()
		}
		clear(t.all)
	}
}

// lockNew returns the call on the handle h, which is nil if it is unknown, if its handler has not started.
// The caller must unlock it.
func (cs *callServer) lockNew(ctx *state.Caller, in *fuse.IoctlIn, h *handle) (*callState, syscall.Errno) {
	switch {
	case h == nil || h.dir == nil:
		return nil, syscall.ENOTTY
	case !h.n.live():
		return nil, syscall.EROFS
	}
	uid, _ := ctx.Owner()
	s := cs.open(cs.ctx, in.Fh, uid)
	if s == nil {
		return nil, mountcall.ErrTooMany
	}
	if !s.mu.TryLock() {
		return nil, mountcall.ErrDropped
	}
	if s.ctx.Err() != nil || s.frames != nil || s.uid != uid {
		s.mu.Unlock()
		return nil, mountcall.ErrDropped
	}
	return s, 0
}

// challenge serves mountcall.IoctlChallenge, and returns the number of bytes in page.
func (cs *callServer) challenge(ctx *state.Caller, in *fuse.IoctlIn, h *handle, page []byte) (int, syscall.Errno) {
	s, errno := cs.lockNew(ctx, in, h)
	if s == nil {
		return 0, errno
	}
	defer s.mu.Unlock()
	clear(page)
	c, _ := cs.inspectCaller(in.Pid, s.uid, h.n)
	if s.proof != nil || c.Creds.Identified && c.ReadOnly != command.ErrUnknownMount {
		return 0, 0
	}
	s.proof = cs.proofs.begin(s.ctx, ctx, h.n.id)
	return copy(page, s.proof.token), 0
}

// sendCall serves mountcall.IoctlSend.
func (cs *callServer) sendCall(ctx *state.Caller, in *fuse.IoctlIn, h *handle, page []byte) syscall.Errno {
	s, errno := cs.lockNew(ctx, in, h)
	if s == nil {
		return errno
	}
	defer s.mu.Unlock()
	request, errno := s.request.Add(page)
	if request == nil {
		return errno
	}
	s.frames = make(chan []byte)
	s.local = request.Method == string(mountcall.Overview.Method)
	caller, refusal := cs.inspectCaller(in.Pid, s.uid, h.n)
	if s.proof != nil {
		s.proof.complete(&caller)
	}
	origin := state.Origin{UID: caller.UID, Process: ctx.Author().Process}
	c := cs.commands.NewCall(cs.fs.Callers.New(s.ctx, s.ctx.Done(), origin), caller, s.send)
	s.running.Add(1)
	cs.fs.Tasks.Start(func() {
		defer s.running.Done()
		defer close(s.frames)
		defer c.Ctx.End()
		defer c.End()
		data := []byte(nil)
		err := refusal
		if err == nil {
			data, err = cs.runCall(c, request)
		}
		if err != nil {
			c.End() // it may hold more than its share, and the command need not read the error
			data = rpc.Frame(rpc.Reply(nil, err))
		}
		if c.Ctx.Err() == nil {
			_ = s.sendFrame(data) // fails only if the call is dropped
		}
	})
	return 0
}

// runCall runs a handler and returns its encoded reply.
func (cs *callServer) runCall(c *command.Call, request *rpc.Request) (data []byte, err error) {
	defer func() {
		if v := recover(); v != nil {
			cs.cfg.Logger.Error("call handler panicked", "call", request.Method, "panic", fmt.Sprint(v),
				"stack", string(debug.Stack()))
			err = hint.Add(errs.New(errs.IO, "the mount failed to serve %q", request.Method), "see the node's log")
		}
	}()
	// Watchers and the page ask all the time, which would leave no mount its leases.
	if request.Method != string(mountcall.Overview.Method) && request.Method != string(mountcall.Watch.Method) {
		if err := cs.fs.Reads.Settle(c.Ctx, cs.cfg.Root); err != nil {
			return nil, err
		}
	}
	reply, err := cs.handlers(c).Serve(c.Ctx, *request)
	if err := index.Outcome(c.Ctx, err); err != nil {
		return nil, err
	}
	return rpc.Frame(rpc.Reply(reply, nil)), nil
}

// receiveCall serves mountcall.IoctlReceive, and returns the number of bytes in page.
func (cs *callServer) receiveCall(in *fuse.IoctlIn, page []byte) (n int, _ syscall.Errno) {
	s := cs.find(in.Fh)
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
			// The handler may be waiting for another node or another call, which have no timeout.
			if _, err := cs.cfg.Store.Outage(ids.Namespace); err != nil && !s.local {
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
