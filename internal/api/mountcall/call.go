package mountcall

import (
	"cmp"
	"context"
	"errors"
	"io"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/rpc"
)

// Mount is a directory through which calls reach a mount, usually its mount point. The paths in
// requests and replies are relative to it.
type Mount struct {
	Dir    string // absolute, without symbolic links
	Source string // the data directory of the node or client that serves the mount
}

// A Call is a method that mounts serve.
type Call[Req, Reply any] struct {
	Method rpc.Method[Req, Reply]
	// Repeatable means that running the handler again, after it was canceled at any point or has
	// finished, does no harm.
	Repeatable bool
}

const (
	maxAttempts  = 3 // of a call that is dropped
	busyTimeout  = 30 * time.Second
	busyInterval = 20 * time.Millisecond
)

// Do makes the call and returns its last reply. Besides the handler's errors, it fails with
// errs.Interrupted if ctx ends, with errs.Unavailable if the mount drops the call or its process is
// gone, and with errs.Busy if the caller has had too many calls in progress for 30 seconds.
func (c Call[Req, Reply]) Do(ctx context.Context, m Mount, req Req) (Reply, error) {
	return c.Stream(ctx, m, req, nil)
}

// Stream is like Do, and passes each reply before the last to fn: progress, or part of a long
// result. An error from fn cancels the call. Once fn has been called, the call is not repeated.
func (c Call[Req, Reply]) Stream(ctx context.Context, m Mount, req Req, fn func(Reply) error) (last Reply, err error) {
	e := &exchange{method: string(c.Method), request: c.Method.Request(req), repeatable: c.Repeatable}
	e.receive = func(r io.Reader) (err error) {
		last, err = c.Method.Receive(r, maxReply, func(part Reply) error {
			if fn == nil {
				return nil
			}
			e.repeatable = false
			return fn(part)
		})
		return err
	}
	err = e.run(ctx, m)
	return last, err
}

// An exchange is the part of Call.Stream that does not depend on the types; see rpc.Method.
type exchange struct {
	method     string
	request    []byte
	repeatable bool
	receive    func(io.Reader) error // reads all replies
}

func (e *exchange) run(ctx context.Context, m Mount) error {
	if len(e.request) > MaxRequest {
		return errs.New(errs.TooLarge, "the request of %q has %d bytes, over %d", e.method, len(e.request), MaxRequest)
	}
	began := time.Now()
	for attempt := 1; ; {
		err := e.try(ctx, m)
		var failed transportError
		switch {
		case !errors.As(err, &failed):
			return err
		case failed.errno == ErrDropped && e.repeatable && attempt < maxAttempts:
			attempt++
		case failed.errno == ErrTooMany && time.Since(began) < busyTimeout:
			time.Sleep(busyInterval)
		default:
			return explain(m.Dir, failed.errno)
		}
	}
}

// try makes one attempt at the call.
func (e *exchange) try(ctx context.Context, m Mount) error {
	fd, err := openDir(ctx, m.Dir)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	dir := &conn{ctx: ctx, fd: fd, page: make([]byte, PageSize)}
	if err := dir.prove(); err != nil {
		return err
	}
	for offset := 0; offset < len(e.request); {
		offset = fillPage(dir.page, e.request, offset)
		if _, err := dir.ioctl(IoctlSend); err != nil {
			return err
		}
	}
	err = e.receive(dir)
	return cmp.Or(dir.err, err)
}

// openDir opens a directory. That blocks while the mount has no quorum, so it may be abandoned.
func openDir(ctx context.Context, dir string) (int, error) {
	type result struct {
		fd  int
		err error
	}
	done := make(chan result)
	go func() {
		fd, err := unix.Open(dir, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
		select {
		case done <- result{fd, err}:
		case <-ctx.Done():
			if err == nil {
				unix.Close(fd)
			}
		}
	}()
	select {
	case r := <-done:
		if r.err != nil {
			return -1, explain(dir, r.err)
		}
		return r.fd, nil
	case <-ctx.Done():
		return -1, errs.Wrap(errs.Interrupted, ctx.Err(), "open %s", dir)
	}
}

// conn is the open directory of one call. Reading it yields the encoded replies.
type conn struct {
	ctx    context.Context
	fd     int
	page   []byte
	unread []byte // part of page
	err    error  // why Read has failed
}

// transportError is the failure of an ioctl, as opposed to that of a handler.
type transportError struct{ errno unix.Errno }

func (e transportError) Error() string { return e.errno.Error() }

func (c *conn) ioctl(command uintptr) (int, error) {
	for c.ctx.Err() == nil {
		n, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(c.fd), command, uintptr(unsafe.Pointer(&c.page[0])))
		if errno == 0 {
			return min(int(n), PageSize), nil
		}
		if errno != unix.EINTR {
			return 0, transportError{errno}
		}
	}
	return 0, errs.Wrap(errs.Interrupted, c.ctx.Err(), "wait for the mount")
}

func (c *conn) Read(p []byte) (int, error) {
	for len(c.unread) == 0 {
		n, err := c.ioctl(IoctlReceive)
		c.err = err
		if err != nil {
			return 0, err
		}
		c.unread = c.page[:n]
	}
	n := copy(p, c.unread)
	c.unread = c.unread[n:]
	return n, nil
}

// explain adds a kind and a hint to the failure of a system call on a path.
func explain(path string, err error) error {
	var errno unix.Errno
	errors.As(err, &errno)
	switch errno {
	case ErrDropped:
		return hint.Add(errs.New(errs.Unavailable, "the mount at %s was reloaded during the command", path),
			"run the command again")
	case ErrTooMany:
		return hint.Add(errs.New(errs.Busy, "the mount at %s is serving too many commands", path),
			"wait until other dfs commands have finished")
	case unix.ENOTCONN, unix.ECONNABORTED:
		return hint.Add(errs.New(errs.Unavailable, "%s: the process behind the mount is gone", path),
			"start the node or the client mount again; if it is running, dfs status --data DIR says what it waits for")
	case unix.ENOTTY, unix.ENOSYS:
		return hint.Add(errs.New(errs.NotSupported, "the mount at %s does not support this command", path),
			"upgrade the node: dfs node reload")
	case unix.EROFS:
		return hint.Add(errs.New(errs.ReadOnly, "%s is a mount of history", path),
			"name the path in a mount of the present files")
	case unix.EACCES, unix.EPERM:
		return errs.New(errs.AccessDenied, "%s: permission denied", path)
	case unix.ENOENT:
		return errs.New(errs.NotFound, "%s does not exist", path)
	case unix.ENAMETOOLONG:
		return errs.New(errs.NameTooLong, "%s: file name too long", path)
	case 0:
		return errs.Wrap(errs.IO, err, "%s", path)
	}
	return errs.Wrap(errs.IO, errno, "%s", path)
}
