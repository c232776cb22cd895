package shards

import (
	"fmt"
	"log/slog"
	"slices"

	"dfs/internal/errs"
	"dfs/internal/ids"
)

// DivergenceError stops a node whose log differs from the logs of Others at the same version (G13).
// This happens if a node is started from an old copy of its data directory: it forgets what it
// agreed with some nodes, and then agrees on something else with others.
type DivergenceError struct{ Others []ids.NodeID }

// Error names the other nodes and the likely cause.
func (e *DivergenceError) Error() string {
	return fmt.Sprintf("history has diverged from %s: one of the nodes was started on an old copy of its data",
		ids.Names(e.Others))
}

// Unwrap returns errs.Corrupt.
func (e *DivergenceError) Unwrap() error { return errs.Corrupt }

// tailFingerprint hashes the timestamps of the last operations.
func (all orders) tailFingerprint() (hash uint64) {
	for _, o := range all {
		hash = hash*31 + uint64(o.lastTime)
	}
	return hash
}

// checkDivergence verifies that the members' logs, which ended at the same version when the view
// began (V5), also ended with the same operation. It fails unless a majority agrees with this node.
func (v *activeView) checkDivergence(logger *slog.Logger) error {
	v.divergenceChecked = true
	column := v.table.Layout().TailFingerprint()
	var others []ids.NodeID
	for r, m := range v.Members {
		if r := ids.Rank(r); r != v.rank && v.snap.Get(r, column) != v.table.Get(column) {
			others = append(others, m.Node)
		}
	}
	if 2*len(others) >= len(v.Members) {
		slices.Sort(others)
		return &DivergenceError{Others: others}
	}
	if len(others) > 0 {
		logger.Error("the history of other nodes has diverged; they will stop", "nodes", others)
	}
	return nil
}
