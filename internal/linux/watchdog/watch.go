package watchdog

import (
	"context"
	"encoding/binary"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"runtime"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/linux/mountpoint"
)

// deathSignal is the helper's PR_SET_PDEATHSIG, a real-time signal with no other use. It arrives
// when one thread of the server exits; a pipe or a pidfd would wait for the blocked thread too.
const deathSignal = unix.Signal(50)

// respawnInterval is the minimum time between two starts of a helper.
const respawnInterval = time.Second

// Watch keeps a helper running that ends the FUSE connection conn of mount m if this process dies. If the
// connection is kept by a [Keeper], the helper only fails its requests, where the kernel allows that. Watch
// returns after the first attempt to start the helper; failures are logged and retried.
// The caller must call stop before it closes conn, and before execve(2), which looks like death.
func Watch(conn int, m mountpoint.Mount, kept bool, log *slog.Logger) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	started := make(chan struct{})
	var running sync.WaitGroup
	running.Go(func() {
		role, target := roleReject, conn
		if f, err := m.OpenAbort(); err == nil {
			defer f.Close()
			if !kept || !kernelResends() {
				role, target = roleAbort, int(f.Fd())
			}
		}
		supervise(ctx, role, target, log, sync.OnceFunc(func() { close(started) }))
	})
	<-started
	return func() {
		cancel()
		running.Wait()
	}
}

// kernelResends reports whether reject can fail the requests that the server has read (Linux 6.9).
func kernelResends() bool {
	var system unix.Utsname
	var major, minor int
	_ = unix.Uname(&system)
	_, _ = fmt.Sscanf(unix.ByteSliceToString(system.Release[:]), "%d.%d", &major, &minor)
	return major > 6 || major == 6 && minor >= 9
}

// supervise keeps a helper running until ctx ends. It calls spawned after each attempt.
func supervise(ctx context.Context, role string, target int, log *slog.Logger, spawned func()) {
	runtime.LockOSThread() // the helper watches this thread, which must not block in FUSE or exit
	defer runtime.UnlockOSThread()
	for ctx.Err() == nil {
		retry := time.After(respawnInterval)
		h, err := spawn(target, deathSignal, role)
		spawned()
		if err == nil {
			release := context.AfterFunc(ctx, func() { _ = h.Kill() })
			_, err = h.socket.Read(make([]byte, 1)) // returns when the helper exits
			release()
			h.stop()
		}
		if ctx.Err() == nil {
			log.Warn("the watchdog of the mount is not running; restarting it", "error", err)
		}
		select {
		case <-ctx.Done():
		case <-retry:
		}
	}
}

// watch is the helper's side of Watch. It calls disconnect once the server starts to exit, and
// returns when the server's descriptors are closed.
func watch(disconnect func() error) error {
	dying := make(chan os.Signal, 1)
	signal.Notify(dying, deathSignal)
	isolate()
	if err := reportReady(); err != nil {
		return err
	}
	done := make(chan error, 2)
	go func() {
		<-dying
		done <- disconnect()
	}()
	go func() {
		awaitReadable(serverFD)
		done <- nil
	}()
	return <-done
}

// abort ends the connection through the FUSE control filesystem.
func abort() error {
	_, err := unix.Write(targetFD, []byte("1"))
	return os.NewSyscallError("write", err)
}

// reject answers all requests with ENOTCONN. It stands in for abort when the connection is to
// survive, or the server is unprivileged and the control filesystem is not mounted.
func reject() error {
	const (
		notifyResend = 7       // FUSE_NOTIFY_RESEND, since Linux 6.9
		maxRequest   = 2 << 20 // bytes; must exceed the connection's max_write
		pollInterval = 5 * time.Millisecond
	)
	send := func(code int32, unique uint64) {
		var out [16]byte // struct fuse_out_header
		binary.NativeEndian.PutUint32(out[0:], uint32(len(out)))
		binary.NativeEndian.PutUint32(out[4:], uint32(code))
		binary.NativeEndian.PutUint64(out[8:], unique)
		_, _ = unix.Write(targetFD, out[:]) // fails for requests that take no reply
	}
	if err := unix.SetNonblock(targetFD, true); err != nil {
		return os.NewSyscallError("fcntl", err)
	}
	for request := make([]byte, maxRequest); ; {
		switch _, err := unix.Read(targetFD, request); err {
		case nil:
			send(-int32(unix.ENOTCONN), binary.NativeEndian.Uint64(request[8:]))
		case unix.EAGAIN, unix.EINTR:
			send(notifyResend, 0) // requeue what the server read and did not answer
			time.Sleep(pollInterval)
		case unix.ENODEV, unix.ECONNABORTED:
			return nil
		default:
			return os.NewSyscallError("read", err)
		}
	}
}
