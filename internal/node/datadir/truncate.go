package datadir

import (
	"errors"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// CutTail removes the operations after a version from the root group's log of a stopped node, so that it
// can fetch those of its peers instead. It does so only if approve, which gets their number, agrees. It
// fails with errs.Invalid if there are none, or if the node has no peers.
func CutTail(data string, after ids.Version, approve func(count int) (bool, error)) (err error) {
	i, err := Inspect(data, false)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, i.lock.Release()) }()
	count := 0
	from, _ := i.vlog.Locate(after + 1)
	err = i.vlog.ScanMetadata(from, func(_ versionlog.LSN, r record.Record) error {
		if r.Kind() == record.Op && r.Header().Version > after {
			count++
		}
		return nil
	})
	state, _, viewErr := i.dir.loadView()
	switch err := errors.Join(err, viewErr, i.vlog.Close()); {
	case err != nil:
		return err
	case count == 0:
		return errs.New(errs.Invalid, "the log has no operation after version %v", after)
	case len(state.View.Nodes) < 2:
		return errs.New(errs.Invalid, "node %d has no peer to fetch the rest of the log from", i.id.Node)
	}
	if ok, err := approve(count); !ok {
		return err
	}
	return TruncateLog(data, &shards.TruncateError{After: after, Diverged: true})
}
