package control

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/mountpoint"
	"dfs/internal/rpc"
)

// ErrNotRunning says that no node serves the data directory.
var ErrNotRunning = errs.New(errs.Unavailable, "no node is running")

// Call sends the command to the node of a data directory. It fails with ErrNotRunning if there is no
// node, errs.Unavailable on a timeout, errs.TooLarge beyond MaxRequest, or the error that the node sent.
func (c Command[Req, Reply]) Call(ctx context.Context, data string, req Req) (reply Reply, err error) {
	err = call(ctx, data, c.timeout, c.method.Request(req), func(answer []byte) (err error) {
		reply, err = rpc.ParseReply[Reply](answer)
		return err
	})
	return reply, err
}

// call is the part of Command.Call that does not depend on the types; see rpc.Method.
func call(ctx context.Context, data string, timeout time.Duration, request []byte, parse func([]byte) error) error {
	if err := rpc.CheckSize(request, MaxRequest); err != nil {
		return err
	}
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	conn, err := Dial(limited, data, SocketName)
	if err != nil {
		return err
	}
	defer conn.Close()
	answer, err := rpc.Over(conn, MaxResponse)(limited, request)
	if err == nil {
		err = parse(answer)
	}
	switch {
	case err == nil || rpc.Answered(err):
		return err
	case errors.Is(ctx.Err(), context.Canceled):
		return ctx.Err() // report the cancellation, not the deadline that it caused
	case errors.Is(err, os.ErrDeadlineExceeded):
		return hint.Add(errs.New(errs.Unavailable, "the node of %s does not answer", data),
			"check its log, and whether its process is stopped (T): ps -o stat -p $(cat %s)",
			hint.Quote(filepath.Join(data, LockName)))
	}
	return errs.Wrap(errs.KindOf(err), err, "ask the node of %s", data)
}

// GetStatus asks the node of the data directory for its status.
func GetStatus(ctx context.Context, data string) (*Status, error) {
	return Describe.Call(ctx, data, rpc.None{})
}

// notRunning is ErrNotRunning with the directory.
type notRunning struct{ what, data string }

func (e notRunning) Error() string {
	return "no " + e.what + " is running with the data directory " + e.data
}
func (e notRunning) Unwrap() error { return ErrNotRunning }

// ClientStateName is the name of the file that marks the data directory of a client.
const ClientStateName = "client.json"

// ClientLogName is the file in the data directory of a client that receives the output of a mount in the background.
const ClientLogName = "log"

// clientNotRunning is notRunning for a client, with the command that replaces its dead mount.
func clientNotRunning(data string) error {
	path := "MOUNTPOINT"
	mounts, _ := mountpoint.List()
	if i := slices.IndexFunc(mounts, func(m mountpoint.Mount) bool { return m.Source == data }); i >= 0 {
		path = hint.Quote(mounts[i].Path)
	}
	return hint.Add(notRunning{"client", data}, "mount it again, with its options: dfs mount %s %s", hint.Quote(data), path)
}
