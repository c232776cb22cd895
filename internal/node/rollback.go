package node

import (
	"errors"
	"path/filepath"

	"dfs/internal/api/control"
	"dfs/internal/host/smallfile"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/shards"
	"dfs/shards/registry"
)

// openLandmarks loads what the node knows to have been durable (package landmark).
func (n *instance) openLandmarks() (err error) {
	if n.seen, err = smallfile.OpenLandmarks(n.data.Path, smallfile.SeenName); err != nil {
		return err
	}
	n.cleanup.push("landmarks of the router", n.seen.Close)
	if n.alone() { // it has seen only its own replicas, which datadir.Disks.CheckGroups covers
		n.seen.Clear()
	}
	if n.stored, err = smallfile.OpenLandmarks(n.data.Path, smallfile.StoredName); err != nil {
		return err
	}
	n.cleanup.push("landmarks of the replicas", n.stored.Close)
	return nil
}

// onRouterStopped ends the incarnation. The node then starts another incarnation, except after a rollback.
func (n *instance) onRouterStopped(err error) {
	snapshot, _ := n.registry.Snapshot()
	switch fenced, _ := registry.Get[uint32](snapshot, registry.FenceKey(n.cfg.ID)); {
	case errors.Is(err, errs.RolledBack):
		n.engine.Abandon(&groupError{err})
	case fenced > n.data.Incarnation: // a predecessor's fence, which would stop the next incarnations too
		n.engine.Abandon(&shards.IncarnationError{Last: fenced})
	default:
		n.engine.Abandon(&fencedError{err})
	}
}

// isRootFork reports whether err says that the node's replica of the root group has another history than those
// of its peers.
func isRootFork(err error) bool {
	return errors.As(err, new(*shards.DivergenceError)) && !errors.As(err, new(*groupError))
}

// halt keeps a node that has noticed a rollback from starting again, and returns the error for the operator.
//
// A restart would be safe, because the node would notice again. But until then it would take part in views and
// report a healthy cluster, and the operator must not miss that this node may have the last copy of some changes.
func (n *instance) halt(cause error) error {
	data := hint.Quote(n.data.Path)
	why := hint.Add(errs.New(errs.RolledBack, "the cluster was rolled back, so node %d has stopped: %v", n.cfg.ID, cause),
		"this node's data is unchanged, and may be the last copy of the later changes. "+
			"To undo the rollback, give the other machines their current disks back, and remove the file %s. "+
			"To continue from this node alone, see dfs node recover --help. "+
			"To give the later changes up: dfs node truncate --data %s",
		hint.Quote(filepath.Join(n.data.Path, control.HaltedName)), data)
	var err error
	if isRootFork(cause) {
		err = n.data.MarkForked()
	}
	if err == nil {
		err = smallfile.Halt(n.data.Path, why)
	}
	if err != nil {
		n.log.Error("failed to record the rollback; the next start notices it again", "err", err)
	}
	return why
}
