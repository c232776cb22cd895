package main

import (
	"context"
	"sync"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/api/health"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/tasks"
	"dfs/internal/rpc"
)

// longWait is the interval at which a blocked command looks for a reason to print.
const longWait = 2 * time.Second

// await is abandon, but prints the reason if fn takes long, as it may without a quorum. data is the
// node's data directory, or "" if unknown.
func await[T any](ctx context.Context, e *env, data string, fn func() (T, error)) (T, error) {
	var explaining sync.WaitGroup
	waiting, end := context.WithCancel(ctx)
	explaining.Go(func() { e.explain(waiting, data) })
	defer explaining.Wait()
	defer end()
	return abandon(ctx, fn)
}

// abandon returns the result of fn, or leaves it running if ctx ends first: a filesystem call cannot be
// cancelled, and the process is about to exit.
func abandon[T any](ctx context.Context, fn func() (T, error)) (T, error) {
	type answer struct {
		value T
		err   error
	}
	done := make(chan answer, 1)
	go func() {
		value, err := fn()
		done <- answer{value, err}
	}()
	select {
	case a := <-done:
		return a.value, a.err
	case <-ctx.Done():
		return answer{}.value, ctx.Err()
	}
}

// explain polls the node until ctx ends and prints, once per command, why it is not serving.
func (e *env) explain(ctx context.Context, data string) {
	for tasks.Sleep(ctx, longWait) {
		why, next := whyWaiting(ctx, data)
		if ctx.Err() != nil {
			return
		}
		if why != "" {
			e.explained.Do(func() {
				e.say("waiting: %s", why)
				if next != "" {
					e.say("hint: %s", next)
				}
			})
			return
		}
	}
}

// whyWaiting returns why a node is not serving, and a hint. why is empty for a serving node.
func whyWaiting(ctx context.Context, data string) (why, next string) {
	if data == "" {
		return "the filesystem does not answer", "dfs status"
	}
	st, err := control.GetStatus(ctx, data)
	next = "dfs status --data " + hint.Quote(data)
	switch kind := errs.KindOf(err); {
	case kind == errs.AccessDenied, kind == errs.NotFound: // other users and containers have to ask through the mount
		return "the filesystem does not answer", "dfs status"
	case err != nil:
		return err.Error(), hint.Of(err)
	case st.Phase == control.Waiting && (st.Client != nil || st.Health.Has(health.NoQuorum)):
		return st.Reason, "a majority of the nodes must run; see: " + next
	}
	return st.Reason, next
}

// askNode sends a command to the node of a data directory, or to defaultNode if data is empty.
func askNode[Req, Reply any](
	ctx context.Context, e *env, data string, command control.Command[Req, Reply], req Req,
) (reply Reply, err error) {
	if data == "" {
		if data, err = await(ctx, e, guessNode("."), defaultNode); err != nil {
			return reply, err
		}
	}
	reply, err = await(ctx, e, data, func() (Reply, error) { return command.Call(ctx, data, req) })
	if ctx.Err() != nil && command.Lasting {
		err = hint.Add(ctx.Err(), "the request was already sent, and may still take effect once there is a quorum")
	}
	return reply, err
}

// askStatus is askNode for the status.
func (e *env) askStatus(ctx context.Context, data string) (*control.Status, error) {
	return askNode(ctx, e, data, control.Describe, rpc.None{})
}
