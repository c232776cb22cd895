package stripe

import (
	"context"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards"
	"dfs/shards/router"
)

// downAfter is the outage from which a group counts as down.
const downAfter = time.Second

// CheckUp fails with errs.Unavailable if the group of a subgroup is down.
func CheckUp(r *router.Router, sub ids.Subgroup) error {
	if outage, err := r.Outage(sub); outage >= downAfter || err != nil {
		return errs.New(errs.Unavailable, "the group of shard %d is down", sub)
	}
	return nil
}

// SideLanes submits the operations that no program can see, and that need not follow any other.
type SideLanes struct{ Router *router.Router }

// Apply submits an operation and waits for its success. It fails soon if the group is down. The
// operation may take effect even after an error.
func (s SideLanes) Apply(ctx context.Context, sub ids.Subgroup, op, data []byte) (*router.Call, shards.Result, error) {
	call, err := s.submit(ctx, sub, op, data)
	if err != nil {
		return nil, shards.Result{}, err
	}
	result, err := call.Wait(ctx)
	if err == nil && result.Kind != errs.OK {
		err = result.Kind
	}
	return call, result, err
}

func (s SideLanes) submit(ctx context.Context, sub ids.Subgroup, op, data []byte) (*router.Call, error) {
	for {
		if err := CheckUp(s.Router, sub); err != nil {
			return nil, err
		}
		limited, cancel := s.Router.Scheduler().WithTimeout(ctx, downAfter)
		call, err := s.Router.SideLane(sub).Submit(limited, sub, op, data, router.SubmitOptions{Optional: true})
		cancel()
		if errs.KindOf(err) != errs.Interrupted || ctx.Err() != nil {
			return call, err
		}
	}
}

// ApplyDurably is like Apply, and also waits until the operation is durable. It gives up after the
// term of a chunk.
func (s SideLanes) ApplyDurably(ctx context.Context, sub ids.Subgroup, op, data []byte) (shards.Result, error) {
	ctx, cancel := s.Router.Scheduler().WithTimeout(ctx, contents.ChunkTerm)
	defer cancel()
	call, result, err := s.Apply(ctx, sub, op, data)
	if err != nil {
		return result, err
	}
	return result, call.Sync(ctx)
}
