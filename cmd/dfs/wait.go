package main

import (
	"context"
	"sync"
	"time"

	"dfs/internal/control"
	"dfs/internal/hint"
)

// longWait is after how long a command says what it waits for, and how often it looks until there is something to say.
const longWait = 2 * time.Second

// await does what may have to wait for a majority of the nodes, and says so if it takes long. data is the data directory of the
// node that has to do with it, "" if that is not known. If ctx ends first, fn is left behind: a question to a filesystem cannot be
// taken back, and the process is about to end.
func await[T any](ctx context.Context, e *env, data string, fn func() (T, error)) (T, error) {
	type answer struct {
		value T
		err   error
	}
	over := make(chan answer, 1)
	go func() {
		value, err := fn()
		over <- answer{value, err}
	}()
	var explaining sync.WaitGroup
	waiting, end := context.WithCancel(ctx)
	explaining.Go(func() { e.explain(waiting, data) })
	defer explaining.Wait()
	defer end()
	select {
	case a := <-over:
		return a.value, a.err
	case <-ctx.Done():
		return answer{}.value, ctx.Err()
	}
}

// explain says why a node keeps a command waiting, once in its life, unless ctx ends before there is a reason.
func (e *env) explain(ctx context.Context, data string) {
	look := time.NewTicker(longWait)
	defer look.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-look.C:
		}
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

// whyWaiting returns what a node waits for, and what to do; nothing if it is at work.
func whyWaiting(ctx context.Context, data string) (why, next string) {
	if data == "" {
		return "the filesystem does not answer", "dfs status"
	}
	st, err := control.GetStatus(ctx, data)
	next = "dfs status --data " + hint.Quote(data)
	switch {
	case err != nil:
		return err.Error(), hint.Of(err)
	case st.Phase == control.Waiting:
		return st.Reason, "a majority of the nodes must run; see: " + next
	}
	return st.Reason, next
}

// askNode asks the node of the data directory, or the one that is mounted here.
func (e *env) askNode(ctx context.Context, data string, req control.Request) (resp control.Response, err error) {
	if data == "" {
		if data, err = await(ctx, e, nodeNear("."), nodeHere); err != nil {
			return resp, err
		}
	}
	resp, err = await(ctx, e, data, func() (control.Response, error) { return control.Ask(ctx, data, req) })
	if ctx.Err() != nil && changesCluster(req.Command) {
		err = hint.Add(ctx.Err(), "the node was asked already, and may do it all the same once a majority runs")
	}
	return resp, err
}

func changesCluster(command string) bool {
	switch command {
	case control.CommandRemove, control.CommandLeave, control.CommandMove, control.CommandRetain, control.CommandLimit:
		return true
	}
	return false
}
