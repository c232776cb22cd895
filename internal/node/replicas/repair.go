package replicas

import (
	"errors"
	"log/slog"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/datadir"
	"dfs/shards"
	"dfs/shards/compare"
	"dfs/shards/transfer"
)

// Files are the files of a replica whose engine has stopped. The methods without a comment are the
// functions of package datadir with the same names.
type Files interface {
	TruncateLog(cut *shards.TruncateError) error
	InstallTransfer() error
	RemoveIndex(keep ids.Version) error
	DiscardIndex() error // with all checkpoints
	Discard() error      // see datadir.SetAside
	SkipIncarnations(last uint32) error
}

// FilesAt is the Files in a directory.
type FilesAt string

func (f FilesAt) TruncateLog(cut *shards.TruncateError) error {
	return datadir.TruncateLog(string(f), cut)
}
func (f FilesAt) InstallTransfer() error             { return datadir.InstallTransfer(string(f)) }
func (f FilesAt) RemoveIndex(keep ids.Version) error { return datadir.RemoveIndex(string(f), keep) }
func (f FilesAt) DiscardIndex() error                { return datadir.DiscardIndex(string(f), 0) }
func (f FilesAt) Discard() error                     { return datadir.SetAside(string(f)) }
func (f FilesAt) SkipIncarnations(last uint32) error {
	return datadir.SkipIncarnations(string(f), last)
}

// A Failure says why and how a run of an engine has ended.
type Failure struct {
	Cause        error
	IndexDamaged bool
	Sole         bool // the group has no other replica
	Served       bool // the engine has been in a view
}

// Repairable reports whether Repairs.Repair may have a remedy.
func (f Failure) Repairable() bool {
	return f.IndexDamaged || f.adoptsPeer() || errors.As(f.Cause, new(*compare.StateError)) ||
		errors.As(f.Cause, new(*shards.IncarnationError))
}

// adoptsPeer reports whether the remedy gives up a part of the log in favor of a peer's.
func (f Failure) adoptsPeer() bool {
	return errors.As(f.Cause, new(*shards.TruncateError)) || errors.As(f.Cause, new(*transfer.ReceivedError))
}

// Repairs repairs the replica of any group between two runs of its engine, and remembers what it has
// tried. It rebuilds a damaged index from the checkpoint, and if the damage recurs, from the log alone.
type Repairs struct {
	rebuilds int // of the index
	// Tolerated is damage to an index that nothing can replace. The replica serves with that index,
	// because most of it is readable, and reports the damage.
	Tolerated error
}

// Repair prepares the files for the next run, and returns nil if that may start at once. If it has no
// remedy it returns the cause. Should that be errs.Corrupt, only the peers can help.
func (r *Repairs) Repair(files Files, f Failure, log *slog.Logger) error {
	var cut *shards.TruncateError
	var differs *compare.StateError
	var reused *shards.IncarnationError
	switch {
	case errors.As(f.Cause, &reused):
		return files.SkipIncarnations(reused.Last)
	case errors.As(f.Cause, &cut):
		if err := files.TruncateLog(cut); err != nil {
			return errs.Wrap(errs.KindOf(err), err, "truncate the log after version %v", cut.After)
		}
		return nil
	case errors.As(f.Cause, new(*transfer.ReceivedError)):
		r.Tolerated = nil
		return files.InstallTransfer()
	case errors.As(f.Cause, &differs) && differs.Replayed:
		return files.Discard() // a majority has another state, so this is not the last copy
	case errors.As(f.Cause, &differs):
		return files.DiscardIndex()
	case !f.IndexDamaged || r.rebuilds >= 2:
		return f.Cause
	}
	keep := datadir.AnyCheckpoint
	if r.rebuilds > 0 {
		keep = 0
	}
	switch err := files.RemoveIndex(keep); {
	case !errors.Is(err, datadir.ErrIndexNeeded):
		log.Error("the index is damaged; rebuilding it from the log", "err", f.Cause)
		r.rebuilds++
		r.Tolerated = nil
		return err
	case !f.Sole:
		return errs.Wrap(errs.Corrupt, f.Cause, "%v", err)
	case r.Tolerated == nil || f.Served:
		r.Tolerated = errs.Wrap(errs.Corrupt, f.Cause, "%v", err)
		return nil
	default: // the start itself needs the damaged part
		return hint.Add(errs.Wrap(errs.Corrupt, f.Cause, "%v, and there is no other replica", err),
			"keep the damaged data directory: dfs has deleted nothing in it; if this is the only node, restore "+
				"the data directory from a backup, and otherwise only the files")
	}
}
