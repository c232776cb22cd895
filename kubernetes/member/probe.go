package member

import (
	"context"
	"errors"
	"slices"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/api/health"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
	"dfs/internal/node/datadir"
)

// Ready returns nil if the node of a data directory does its full share, and otherwise says why not.
// Kubernetes stops the next pod of an upgrade or a drain only when this one is ready.
//
// The verdict "ok" would ask too much: one node that is down, or a late backup, would make all pods unready
// and halt the upgrade that mends it. "degraded" would ask too little, because a node serves before it has
// caught up. So Ready goes through the reasons for the verdict, and counts those that lie with this node.
func Ready(ctx context.Context, data string) error {
	err := awaitReady(ctx, func() (*control.Status, error) { return status(ctx, data) })
	if errors.Is(err, control.ErrNotRunning) {
		return errs.New(errs.Unavailable, "the node does not run yet; the log of the pod says what it waits for")
	}
	return err
}

const (
	// viewChangePatience covers the detection of a silent node and the view change that follows. It
	// must stay below the timeout of the chart's readiness probe.
	viewChangePatience = 4 * time.Second
	readyPoll          = 100 * time.Millisecond
)

// awaitReady fails only if the node is not ready at any time within viewChangePatience.
//
// Whenever one pod stops or starts, all other nodes pause for a view change. Pods that have started
// together are probed at the same instant, so one pause of 80 ms would make them all unready until
// the next probe.
func awaitReady(ctx context.Context, get func() (*control.Status, error)) error {
	for began := time.Now(); ; {
		st, err := get()
		if err != nil {
			return err
		}
		err = ready(st)
		if err == nil || time.Since(began) >= viewChangePatience || !tasks.Sleep(ctx, readyPoll) {
			return err
		}
	}
}

func ready(st *control.Status) error {
	for _, p := range st.Health.Problems {
		if liesWith(st, p.Fault) {
			return errs.New(errs.Unavailable, "%s. %s", p.Summary, p.Next)
		}
	}
	// The verdict has nothing on a node that is joining, because nothing depends on it yet.
	if !slices.ContainsFunc(st.Nodes, func(n control.Node) bool { return n.Node == st.Node && n.InView && !n.Expected }) {
		return errs.New(errs.Unavailable, "node %d is joining", st.Node)
	}
	for _, g := range st.Groups {
		// A node that has just joined is not wanted anywhere yet, but in a small cluster it will be.
		due := slices.Contains(g.Wanted, st.Node) || len(st.Nodes) <= st.Replicas
		if g.HasFiles() && len(g.Members) < st.Replicas && due && !slices.Contains(g.Members, st.Node) {
			return errs.New(errs.Unavailable, "node %d has no current copy of group %d yet", st.Node, g.Group)
		}
	}
	return nil
}

// liesWith reports whether a fault keeps the reporting node from serving, or from being a good copy.
func liesWith(st *control.Status, f control.Fault) bool {
	switch f.Kind {
	case health.NoQuorum, health.NotServing:
		return true
	case health.NodeBehind, health.RebuildStuck, health.DiskDown,
		health.ReplicaDiffers, health.ReplicaFailed, health.ReplicaDamaged:
		return f.Node == st.Node
	}
	return false
}

// Alive fails only if the node of a data directory runs and does not answer. No verdict is a reason for a
// restart: a node repairs what it can by itself, and the faults of others would restart all pods at once.
func Alive(ctx context.Context, data string) error {
	if _, err := status(ctx, data); !errors.Is(err, control.ErrNotRunning) {
		return err
	}
	return nil
}

// status is control.GetStatus, but a new volume without the directory has no node running either.
func status(ctx context.Context, data string) (*control.Status, error) {
	if !datadir.IsDataDir(data) {
		return nil, control.ErrNotRunning
	}
	return control.GetStatus(ctx, data)
}
