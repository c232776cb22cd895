package control

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// ErrNotRunning says that no node serves the data directory.
var ErrNotRunning = errs.New(errs.Unavailable, "no node is running")

// Call sends a request to the node of a data directory and returns its response. It fails with
// ErrNotRunning if there is no node, errs.Unavailable on a timeout, or the error that the node
// sent.
func Call(ctx context.Context, data string, req Request) (Response, error) {
	timeout := max(Timeout, commands[req.Command])
	caller := ctx
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	conn, err := Dial(ctx, data, SocketName)
	if err != nil {
		return Response{}, err
	}
	defer conn.Close()
	deadline, _ := ctx.Deadline()
	conn.SetDeadline(deadline)
	defer context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })()
	req.Protocol = Protocol
	if err := encodeLine(conn, req); err != nil {
		return Response{}, errs.Wrap(errs.Unavailable, err, "ask the node of %s", data)
	}
	resp, err := DecodeResponse(conn)
	if err != nil && errors.Is(caller.Err(), context.Canceled) {
		return Response{}, caller.Err() // report the cancellation, not the deadline that it caused
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		err := errs.New(errs.Unavailable, "the node of %s does not answer", data)
		return Response{}, hint.Add(err, "check its log, and whether its process is stopped (T): ps -o stat -p $(cat %s)", hint.Quote(filepath.Join(data, LockName)))
	}
	if err != nil {
		return Response{}, errs.Wrap(errs.KindOf(err), err, "ask the node of %s", data)
	}
	if resp.Error != nil {
		return Response{}, resp.Error.err()
	}
	return resp, nil
}

// GetStatus asks the node of the data directory for its status.
func GetStatus(ctx context.Context, data string) (*Status, error) {
	resp, err := Call(ctx, data, Request{Command: CommandStatus})
	if err != nil {
		return nil, err
	}
	if resp.Status == nil {
		return nil, errs.New(errs.Corrupt, "the node of %s answered without a status", data)
	}
	return resp.Status, nil
}

// notRunning is ErrNotRunning with the directory.
type notRunning struct{ data string }

func (e notRunning) Error() string { return "no node is running with the data directory " + e.data }
func (e notRunning) Unwrap() error { return ErrNotRunning }
