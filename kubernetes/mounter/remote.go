package mounter

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/host/smallfile"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/tasks"
	"dfs/internal/rpc"
)

const (
	// callTimeout exceeds the time in which the mounter answers, also while the cluster is down.
	callTimeout = time.Minute
	// retryInterval is the pause before a request is repeated, while the mounter is restarting.
	retryInterval = 100 * time.Millisecond
	// maxLog is the size at which the log is emptied, after it has been copied.
	maxLog = 8 << 20
)

// A Remote is a plugin's handle on its mounter, which it starts on demand. It is safe for concurrent use.
//
// Besides the errors that they name, its requests fail with errs.Unavailable if the mounter does not answer.
type Remote struct {
	State
	onHost bool
}

// Open installs the running program in the shared directory, which it creates if necessary. That program must run
// Start for "mounter --start", Serve for "mounter", and print client.UpgradeFingerprint for "mounter --fingerprint".
//
// With onHost, the mounter runs outside of the caller's container. dir must then be the same path on the host.
func Open(dir string, onHost bool) (*Remote, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	r := &Remote{State(dir), onHost}
	if err := os.MkdirAll(r.file(clientsName), 0o700); err != nil {
		return nil, err
	}
	if text, err := os.ReadFile("/etc/resolv.conf"); err == nil && onHost {
		if err := smallfile.Replace(r.file(resolverName), text); err != nil {
			return nil, err
		}
	}
	if err := install("/proc/self/exe", r.file(programName)); err != nil {
		return nil, errs.Wrap(errs.IO, err, "install the mounter")
	}
	return r, nil
}

// install replaces the program at a path with a copy of another, unless they are equal.
func install(from, to string) error {
	if old := digest(to); old != nil && bytes.Equal(old, digest(from)) {
		return nil
	}
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := os.OpenFile(to+".new", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o700)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	if err := errors.Join(err, out.Sync(), out.Close()); err != nil {
		return err
	}
	return os.Rename(out.Name(), to)
}

// digest returns the hash of a file, or nil if that cannot be read.
func digest(path string) []byte {
	f, err := os.Open(path)
	if err != nil {
		return nil
	}
	defer f.Close()
	h := sha256.New()
	if _, err := io.Copy(h, f); err != nil {
		return nil
	}
	return h.Sum(nil)
}

// Mounts lists the clients that are starting or running.
func (r *Remote) Mounts(ctx context.Context) ([]Mount, error) {
	return call(ctx, r, listMethod, rpc.None{})
}

// Mount returns once a client has mounted. Unless that is running already, it is enrolled with the token, or uses
// its saved credentials if the token is "". Mount fails like client.Run, and with errs.Exists if a client of that
// name runs with another path or other options.
func (r *Remote) Mount(ctx context.Context, m Mount, token string) error {
	_, err := call(ctx, r, mountMethod, mountRequest{m, token})
	return err
}

// Unmount ends a client, if it runs, and deletes its credentials. It fails with errs.Unavailable, and leaves the
// client running, if the changes through its mount do not become durable within ten seconds.
func (r *Remote) Unmount(ctx context.Context, name string) error {
	_, err := call(ctx, r, unmountMethod, name)
	return err
}

// Upgrade returns once no mounter runs another program than the one that Open has installed. After an error the
// mounts continue as before. It fails with errs.NotSupported if the two programs have different formats.
func (r *Remote) Upgrade(ctx context.Context) error {
	if pid, err := control.Holder(string(r.State)); pid == 0 && err == nil {
		return nil
	}
	_, err := call(ctx, r, upgradeMethod, rpc.None{})
	return err
}

// call repeats a request until a mounter answers it.
func call[Req, Reply any](ctx context.Context, r *Remote, method rpc.Method[Req, Reply], req Req) (Reply, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	for {
		reply, err := method.Call(ctx, r.exchange, req)
		if err == nil || rpc.Answered(err) {
			return reply, err
		}
		if errors.Is(err, control.ErrNotRunning) {
			if err := r.start(ctx); err != nil {
				return reply, err
			}
			if reply, err = method.Call(ctx, r.exchange, req); err == nil || rpc.Answered(err) {
				return reply, err
			}
		}
		if !tasks.Sleep(ctx, retryInterval) {
			return reply, hint.Add(errs.New(errs.Unavailable, "the mounter does not answer: %v", err),
				"see the log of the plugin")
		}
	}
}

// exchange is the rpc.Transport to the mounter.
func (r *Remote) exchange(ctx context.Context, request []byte) ([]byte, error) {
	conn, err := control.Dial(ctx, string(r.State), control.SocketName)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	return rpc.Over(conn, control.MaxResponse)(ctx, request)
}

// start runs Start in a new process.
func (r *Remote) start(ctx context.Context) error {
	cmd := exec.CommandContext(ctx, r.file(programName), "mounter", "--start", "--state", string(r.State),
		"--on-host="+strconv.FormatBool(r.onHost))
	run := (*exec.Cmd).CombinedOutput
	if r.onHost {
		run = runOnHost
	}
	output, err := run(cmd)
	if err == nil {
		return nil
	}
	if hint.Of(err) == "" {
		err = hint.Add(err, "see the log of the plugin; %s must have the same path on the host, and allow programs to run",
			r.State)
	}
	return errs.Wrap(errs.Unavailable, err, "start the mounter%s", bytes.TrimRight(append([]byte(": "), output...), ": \n"))
}

// CopyLog copies what the mounter logs from now on to w, until ctx ends.
func (r *Remote) CopyLog(ctx context.Context, w io.Writer) error {
	log, err := os.OpenFile(r.file(logName), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	if _, err := log.Seek(0, io.SeekEnd); err != nil {
		return err
	}
	tasks.Every(ctx, time.Second, func() {
		_, _ = io.Copy(w, log) // the next round continues
		if at, _ := log.Seek(0, io.SeekCurrent); at > maxLog && log.Truncate(0) == nil {
			_, _ = log.Seek(0, io.SeekStart)
		}
	})
	return nil
}
