package node

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"dfs/internal/control"
	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/ids"
	"dfs/internal/node/datadir"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/versionlog"
)

// scrubBatchBytes is roughly how much one scrub request verifies.
const scrubBatchBytes = 64 << 20

// The parts of a replica, in the order in which they are scrubbed.
const (
	scrubLog = iota
	scrubIndex
	scrubCheckpoint
	scrubParts
)

// A localReplica is the running replica of any group.
type localReplica struct {
	engine  *shards.Node
	storage *datadir.Storage
	dir     *datadir.Dir
}

// scrub handles control.CommandScrub: it verifies the next batch of one replica.
func (c *controlAPI) scrub(ctx context.Context, req control.Request) (control.Response, error) {
	groups, err := datadir.Groups(c.data.Path)
	out := &control.Scrub{Groups: append([]ids.Group{group.Root}, groups...)}
	if err != nil {
		return control.Response{}, err
	}
	if req.Group == group.Root {
		err = localReplica{c.engine, &c.storage.root, c.data}.scrub(ctx, req, out)
		return control.Response{Scrub: out}, err
	}
	for _, r := range c.host.Replicas() {
		if r.ID == req.Group && r.Acquire() {
			defer r.Release()
			return control.Response{Scrub: out}, localReplica{r.Engine, r.Storage, r.Dir}.scrub(ctx, req, out)
		}
	}
	if out.Done = !slices.Contains(groups, req.Group); !out.Done { // otherwise it was deleted meanwhile
		out.Rebuild = &control.Rebuild{Reason: "the replica does not run", Hint: keepHint(&c.data.GroupDir(req.Group).Dir)}
		if failure := c.host.Failures()[req.Group]; failure != nil {
			out.Rebuild.Reason = failure.Error()
			if next := hint.Of(failure); next != "" {
				out.Rebuild.Hint = next
			}
		}
	}
	return control.Response{Scrub: out}, nil
}

func (r localReplica) scrub(ctx context.Context, req control.Request, out *control.Scrub) (err error) {
	if !req.Again && req.Part == scrubLog && req.From == 0 {
		r.engine.RetryRebuild()
	}
	if out.Rebuild = r.rebuild(ctx); out.Rebuild != nil {
		return nil
	}
	switch req.Part {
	case scrubLog:
		var s shards.ScrubResult
		s, err = r.engine.Scrub(versionlog.LSN(req.From), scrubBatchBytes)
		out.Records, out.Bytes, out.Repaired, out.Damaged = s.Records, s.Bytes, s.Repaired, s.Damaged
		out.Next, out.End, out.Done = uint64(s.Next), uint64(s.End), s.Done
	case scrubIndex:
		if out.Next, out.Done, err = r.storage.KV.Verify(req.From, scrubBatchBytes); errors.Is(err, errs.Corrupt) {
			r.replaceIndex(err)
			err = nil
		}
	default:
		var dropped bool
		out.Next, out.Done, dropped, err = datadir.VerifyCheckpoint(r.dir.Path, req.From, scrubBatchBytes)
		if dropped {
			r.engine.ForgetCheckpoint()
			out.Repaired++
		}
	}
	if out.Part = req.Part; out.Done && req.Part+1 < scrubParts {
		out.Part, out.Next, out.Done = req.Part+1, 0, false
	}
	out.Rebuild = r.rebuild(ctx)
	return err
}

// replaceIndex has a damaged index rebuilt. A replica with peers copies theirs, because it can serve
// meanwhile. Any other stops and replays its log, or only reports the damage if that log is not enough.
func (r localReplica) replaceIndex(damage error) {
	if len(r.engine.Members()) > 1 || datadir.CheckReplay(r.dir.Path, r.storage.Log, datadir.AnyCheckpoint) != nil {
		r.engine.ReportDamage(damage)
		return
	}
	r.storage.MarkIndexDamaged()
	r.engine.Abandon(damage)
}

// rebuild describes a replica that is damaged or not complete yet, and returns nil for any other.
func (r localReplica) rebuild(ctx context.Context) *control.Rebuild {
	out := &control.Rebuild{Hint: keepHint(r.dir)}
	switch damage, stuck := r.engine.Damage(); {
	case r.engine.Err() != nil:
		out.Reason = r.engine.Err().Error()
	case stuck != nil:
		out.Reason, out.Stuck = fmt.Sprintf("%v; it cannot be rebuilt: %v", damage, stuck), true
		if errors.Is(stuck, errs.NoSpace) {
			out.Hint = hint.Of(datadir.WithDiscardHint(stuck, r.dir.Path))
		}
	case damage != nil:
		out.Reason = damage.Error()
	case r.dir.HasLostLog():
		out.Reason = "the log was lost or replaced, and the replica has not caught up"
	default:
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	st, _ := r.engine.Status(ctx) // a replica that does not answer makes no progress
	out.Progress = int64(r.storage.Log.End()) + st.TransferredBytes
	return out
}

// keepHint says what to do about a damaged replica that no peer can replace.
func keepHint(replica *datadir.Dir) string {
	return fmt.Sprintf("start the other replicas of group %d, run dfs scrub there, and then here again; "+
		"keep %s, which may hold the only copy of some files", replica.Group, hint.Quote(replica.Path))
}
