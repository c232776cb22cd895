package service

import (
	"context"
	"encoding/json"
	"os"
	"slices"

	"dfs/internal/leaf/tasks"
	"dfs/internal/service/order"
	"dfs/internal/streams"
)

// A checkpoint is a snapshot of the running server that is on its way to the stream. The methods
// accept nil.
type checkpoint struct {
	job    *job
	at     streams.Position
	passed chan struct{} // closed when the copy has agreed with the others
	size   int64         // of the server's data; valid when the job is done
}

// beginCheckpoint takes a checkpoint at the Check that was just applied. It fails with a crash.
func (t *term) beginCheckpoint() error {
	t.stopCheckpoint()
	m := t.machine
	dir := t.path(storeDir)
	p := &checkpoint{at: m.core.Position(), passed: make(chan struct{})}
	header := m.core.Header().Encode()
	written, err := m.server.Checkpoint(dir)
	t.checkpoint, p.job = p, startJob(t.ctx, func(ctx context.Context) error {
		defer os.RemoveAll(dir)
		if err := written(ctx); err != nil {
			return err
		}
		select {
		case <-p.passed:
		case <-ctx.Done():
			return ctx.Err()
		}
		// A server that could not save its data would be a trap: it could never be upgraded or
		// exported, and the requests that have brought it there could no longer be skipped (SV4).
		err := t.resave(ctx, dir, int64(p.at.Time))
		p.size = treeSize(t.path(savedDir))
		os.RemoveAll(t.path(savedDir))
		if err != nil {
			return err
		}
		return t.store(ctx, t.session, p.at, header, dir)
	})
	if err != nil {
		return crash{error: err}
	}
	return nil
}

// release lets the job go on once the copy is known not to have diverged.
func (p *checkpoint) release(core *order.Core) {
	if p != nil && core.Passed(p.at.Version) && !tasks.Closed(p.passed) {
		close(p.passed)
	}
}

func (p *checkpoint) finished() <-chan struct{} {
	if p == nil {
		return nil
	}
	return p.job.done
}

func (t *term) stopCheckpoint() {
	if t.checkpoint != nil {
		t.checkpoint.job.stop()
		t.checkpoint = nil
	}
}

// endCheckpoint tells the other copies of the checkpoint, or the operator of its failure.
func (t *term) endCheckpoint() error {
	p := t.checkpoint
	t.stopCheckpoint()
	switch {
	case p.job.err == nil:
		t.log.Info("stored a snapshot", "data", p.size, "took", p.job.took)
		return t.propose(order.Message{Kind: order.Stored, At: p.at, Size: p.size})
	case t.ctx.Err() == nil && t.machine.core.Header().Saver == t.session.Self(): // and no other has overtaken it
		t.log.Warn("cannot store a snapshot, so the log keeps growing; if that persists, restart the servers",
			"error", p.job.err, "restart", t.command("--restart"))
		t.unsaved = true
		t.restated = true
	}
	return nil
}

// reluctance leaves a checkpoint to a copy whose processor has the fewest features, because the others
// can load that. Among those it prefers one without clients, which would wait for a moment. A copy that
// has just failed, as for lack of memory, lets all others try first.
func (t *term) reluctance() (eighths int64) {
	if t.unsaved {
		eighths += 4
	}
	if t.roomier {
		eighths += 2
	}
	if t.front.hasClients() {
		eighths++
	}
	return eighths
}

func (t *term) compareProcessors(members streams.Members) {
	t.roomier = slices.ContainsFunc(members, func(m streams.Member) bool {
		var other info
		return m.Ready && json.Unmarshal(m.Info, &other) == nil && other.Features < t.features()
	})
}
