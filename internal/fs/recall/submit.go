package recall

import (
	"context"
	"fmt"
	"log/slog"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards"
	"dfs/shards/router"
)

// Optional marks an operation that a crash may lose without harm. The router fences a mount that
// loses any other operation, which would be out of proportion for a mount that has only read. A
// lost Return leaves a lease in the namespace, and the mount returns that lease again at the next
// recall.
var Optional = router.SubmitOptions{Optional: true}

// Do submits an operation to the namespace and waits for the result. A refusal is an error.
func Do(ctx context.Context, lane *router.Lane, op namespace.Op, opts router.SubmitOptions) (shards.Result, error) {
	call, err := lane.Submit(ctx, ids.Namespace, op.Encode(), nil, opts)
	if err != nil {
		return shards.Result{}, err
	}
	return Wait(ctx, call)
}

// Wait is the second half of Do, for a caller that needs the call itself.
func Wait(ctx context.Context, call *router.Call) (shards.Result, error) {
	res, err := call.Wait(ctx)
	if err == nil && res.Kind != errs.OK {
		err = res.Kind
	}
	return res, err
}

// ReportSilent tells the operator which holder has made a call wait until a revocation.
func ReportSilent(log *slog.Logger, holder ids.NodeID) {
	log.Warn("a call has waited for a mount that did not return its lease", "holder", MountName(holder))
}

// MountName returns the name of a holder for the log.
func MountName(id ids.NodeID) string {
	if id.IsClient() {
		return fmt.Sprint("client ", id.ClientNumber())
	}
	return fmt.Sprint("node ", uint32(id))
}
