package node

import (
	"errors"
	"log/slog"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/node/datadir"
	"dfs/shards"
)

// damageError ends an incarnation whose replica of the root group cannot start, has lost the end of
// its log, or has an index that has failed.
type damageError struct {
	error
	inIndex  bool
	detached bool // the end of the log was removed or replaced
	alone    bool // the node has no peers
	served   bool // the incarnation has served

	state   *UpgradeState  // with the parked mount, or nil
	standIn *standInConfig // nil if there can be none
}

func (d *damageError) Unwrap() error { return d.error }

// rootRepairs remembers what the node has tried against damage to its replica of the root group. It
// rebuilds the index from the checkpoint, then without it, and then the whole replica from the peers.
// After that it assumes a bad disk.
type rootRepairs struct {
	rebuilds int // of the index
	setAside bool
	// tolerated is damage to an index that nothing can replace. The node serves with that index, because
	// most of it is readable, and reports the damage.
	tolerated error
}

// repair prepares the data directory for the next incarnation, after one that has ended with cause. It
// returns the error with which the node must stop instead, which is cause if that is not damage.
func (r *rootRepairs) repair(data string, cause error, log *slog.Logger) error {
	var differs *shards.StateError
	var damage *damageError
	switch {
	case errors.As(cause, &differs) && differs.Replayed:
		return setAside(data, cause)
	case errors.As(cause, &differs):
		return datadir.DiscardIndex(data, 0)
	case !errors.As(cause, &damage):
		return cause
	}
	if damage.detached { // no sign of a bad disk, or of an earlier repair that has failed
		*r = rootRepairs{}
	}
	if damage.inIndex && r.rebuilds < 2 {
		keep := datadir.AnyCheckpoint
		if r.rebuilds > 0 {
			keep = 0
		}
		switch err := datadir.RemoveIndex(data, keep); {
		case !errors.Is(err, datadir.ErrIndexNeeded):
			log.Error("the index is damaged; rebuilding it from the log", "err", cause)
			r.rebuilds, r.tolerated = r.rebuilds+1, nil
			return err
		case damage.alone && (r.tolerated == nil || damage.served):
			r.tolerated = errs.Wrap(errs.Corrupt, cause, "%v", datadir.ErrIndexNeeded)
			return nil
		case damage.alone: // the start itself needs the damaged part
			err := errs.Wrap(errs.Corrupt, cause, "%v, and there is no other replica", datadir.ErrIndexNeeded)
			return hint.Add(err, "restore %s from a backup, and keep the damaged directory: "+
				"dfs has deleted nothing in it", hint.Quote(data))
		}
	}
	if damage.alone || r.setAside {
		return cause
	}
	log.Error("the replica is damaged; rebuilding it from the other nodes", "err", cause)
	r.setAside, r.tolerated = true, nil
	return setAside(data, cause)
}

// setAside makes the next incarnation fetch everything from the peers.
func setAside(data string, cause error) error {
	if failed := datadir.SetAside(data); failed != nil {
		return hint.Add(errs.New(errs.Corrupt, "%v; %v", cause, failed), "%s", hint.Of(failed))
	}
	return nil
}
