package maintenance

import (
	"context"
	"log/slog"
	"time"

	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/index"
	"dfs/namespace"
	"dfs/shards"
)

// Env holds the dependencies that the tasks share. All fields except MountPoint are required.
type Env struct {
	Engine     *shards.Node
	Index      *index.Index
	Logger     *slog.Logger
	MountPoint string           // prefix of the paths in reports
	Clock      func() time.Time // wall clock
	IsLeader   func() bool      // reports whether this node is the first member of the view

	// SubmitDurable replicates an operation and returns its result once it is durable on all
	// members.
	SubmitDurable func(context.Context, namespace.Op) (errs.Kind, []byte, error)
}

func (e *Env) now() hlc.Timestamp { return hlc.FromTime(e.Clock()) }

// submit replicates an operation and waits until it is applied.
func (e *Env) submit(ctx context.Context, sub ids.Subgroup, op []byte) (shards.Result, error) {
	call, err := e.Engine.Submit(ctx, sub, op)
	if err != nil {
		return shards.Result{}, err
	}
	return call.Wait(ctx)
}

// Every calls fn once per period until ctx ends.
func Every(ctx context.Context, period time.Duration, fn func()) {
	tick := time.NewTicker(period)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			fn()
		}
	}
}

// Sleep waits for d. It fails with errs.Interrupted if ctx ends first.
func Sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return errs.New(errs.Interrupted, "this node is stopping")
	case <-time.After(d):
		return nil
	}
}
