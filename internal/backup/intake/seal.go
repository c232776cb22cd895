package intake

import (
	"cmp"
	"context"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
	"dfs/shards/group"
	"dfs/shards/move"
	"dfs/shards/placement"
	"dfs/shards/remote"
)

// A restore replaces the namespace while the mounts keep running, and the restored namespace knows
// nothing of their leases and intents. So no mount may rely on a lease or an intent when the first
// row is deleted (BI5). Only the root needs checking, because an unused namespace has no other
// directory.
//
// A mount with a lease answers from its caches, so a seal does not make that mount wait. A program
// that starts during the restore would find the filesystem empty, and might conclude that it has no
// data. A sealed namespace can neither recall a lease nor renew one, so the restore waits until the
// leases have run out. Most new clusters have granted none.
//
// An intent on contents does not run out. A mount that is just creating the first file would keep
// that intent through the restore, and would then write without recalling the leases of other
// mounts. A mount with the exclusive lease would lose the changes that it has queued. So a restore
// does not begin while there is such a writer. An intent on names does no harm, because the
// namespace itself refuses a change of names that conflicts with a lease.

// writerPatience is how long Check waits for a writer. It exceeds the time for which a mount keeps
// an unused intent.
const writerPatience = 20 * time.Second

var errWriterCame = hint.Add(errs.New(errs.Busy, "a program wrote to the filesystem just as the restore began"),
	"stop the programs that write to the mounts, and try again")

func writerError(writer ids.NodeID) error {
	remedy := "start it again or remove it with dfs node remove"
	if writer.IsClient() {
		remedy = "mount it again or revoke it with dfs client revoke"
	}
	return hint.Add(errs.New(errs.Busy, "%s is changing the root directory of the filesystem", writer.Name()),
		"stop the programs that write to its mount; if it has crashed, %s", remedy)
}

// A use says how the subgroups of a cluster or of a group are being used.
type use struct {
	Used   bool       // a subgroup has or had files, snapshots or objects
	Leased bool       // see namespace.RootClaims
	Writer ids.NodeID // see namespace.RootClaims
}

// awaitUnused returns once a cluster that still serves could be sealed. It fails with errNotEmpty,
// and with errs.Busy if a writer stays.
func (in *Intake) awaitUnused(ctx context.Context, l placement.Layout) error {
	deadline := time.Now().Add(writerPatience)
	for {
		u, err := in.findUse(ctx, l, group.Owned)
		switch {
		case u.Used:
			return errNotEmpty
		case err != nil:
			return err
		case u.Writer == 0:
			return nil
		case time.Now().After(deadline):
			return writerError(u.Writer)
		case !tasks.Sleep(ctx, pollPeriod):
			return tasks.Interrupted(ctx)
		}
	}
}

// seal stops all subgroups, and returns the next phase (BI1, BI5).
func (in *Intake) seal(ctx context.Context, l placement.Layout) (placement.Phase, error) {
	if err := eachGroup(l, func(m move.Spec) error { return in.mover().Seal(ctx, m) }); err != nil {
		return "", err
	}
	u, err := in.findUse(ctx, l, group.Sealed)
	if u.Used || u.Writer != 0 {
		return placement.Reverting, nil
	}
	if err != nil {
		return "", err
	}
	// A mount uses a lease only after the grant is durable, so no crash can have hidden a lease
	// from findUse.
	if u.Leased && !tasks.Sleep(ctx, namespace.RevokeAfter) {
		return "", tasks.Interrupted(ctx)
	}
	return placement.Copying, nil
}

// findUse asks each group about its subgroups. It fails with errs.Busy unless all are in the given
// state. After an error, the result covers the groups that have answered.
func (in *Intake) findUse(ctx context.Context, l placement.Layout, state group.ShardState) (all use, _ error) {
	err := eachGroup(l, func(m move.Spec) error {
		u, err := useMethod.Call(ctx, in.Router, m.From, useRequest{m.Shards, state})
		all.Used = all.Used || u.Used
		all.Leased = all.Leased || u.Leased
		all.Writer = cmp.Or(all.Writer, u.Writer)
		return err
	})
	return all, err
}

const useMethod remote.Method[useRequest, use] = "backup.use"

type useRequest struct {
	Subs  []ids.Subgroup
	State group.ShardState
}

func serveUse(ctx context.Context, r *group.Replica, q useRequest) (u use, _ error) {
	if err := r.Engine.Sync(ctx); err != nil { // a lagging replica could miss a file from just before the seal
		return use{}, err
	}
	for _, sub := range q.Subs {
		if sub == ids.Namespace {
			latest := r.Index.At(sub, hlc.Latest)
			u.Used = u.Used || !namespace.IsUnused(latest)
			u.Leased, u.Writer = namespace.RootClaims(latest)
		} else {
			u.Used = u.Used || len(r.Index.Keys(sub, nil, 1)) > 0
		}
		if r.State(sub) != q.State {
			return use{}, errs.New(errs.Busy, "subgroup %d is moving to or from group %d", sub, r.ID)
		}
	}
	return u, r.Index.Err()
}
