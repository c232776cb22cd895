package hub

import (
	"context"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/shards"
	"dfs/shards/group"
)

// dataPoll is how often a visit looks whether data has arrived from another node.
const dataPoll = time.Millisecond

// A visit answers one query from a local replica, which stays open meanwhile. Its methods fail with
// errs.Moved if another attempt or another replica may succeed.
type visit struct {
	*Hub
	replica *group.Replica
	sub     ids.Subgroup
	ctx     context.Context
	ended   <-chan struct{} // closed when the router has left the replica; may be nil
}

func (v *visit) answer(q query) (a answer, err error) {
	if !v.owns() {
		return answer{}, errs.Moved
	}
	if q.kind == queryRead {
		a.entries, err = v.read(q)
	} else {
		a, err = v.inspect(q)
	}
	if !v.owns() || v.replica.Index.Err() != nil {
		return answer{}, errs.Moved
	}
	return a, err
}

func (v *visit) owns() bool { return v.replica.State(v.sub) == group.Owned }

func (v *visit) rows() index.Reader { return v.replica.Index.At(v.sub, hlc.Latest) }

// inspect answers the queries other than queryRead, linearizably.
func (v *visit) inspect(q query) (a answer, err error) {
	if q.kind == querySync {
		err = v.await(v.replica.Engine.SyncAsync())
	} else {
		err = v.barrier()
	}
	if err != nil {
		return answer{}, err
	}
	if q.kind == queryState {
		a.state, err = streams.GetState(v.rows(), q.stream)
	} else {
		a.state.Head, err = streams.GetHead(v.rows(), q.stream)
	}
	switch {
	case err != nil:
	case q.kind == querySection:
		a.section, err = v.section(q)
	case q.kind == querySync && !streams.Contains(v.rows(), q.stream, q.at):
		err = errs.New(errs.Stale, "stream %v has not stored version %d, or a crash has lost it",
			q.stream, q.at.Version)
	}
	if err := v.confirm(max(a.state.Head.Time, v.replica.Index.Newest(v.sub))); err != nil {
		return answer{}, err
	}
	return a, err
}

func (v *visit) section(q query) ([]byte, error) {
	ref, err := streams.GetSection(v.rows(), q.stream, q.at.Time, q.index)
	if err != nil {
		return nil, err
	}
	return v.data(ref)
}

// data reads from the log, or from a replica if the local log lacks the data.
func (v *visit) data(ref streams.DataRef) ([]byte, error) {
	if ref.Len == 0 {
		return nil, nil
	}
	engine := v.replica.Engine
	p := make([]byte, ref.Len)
	read := engine.Data().ReadDataAsync(ref.LSN, ref.Off, p)
	for !read.Ready() {
		if err := v.sched.Sleep(v.ctx, dataPoll); err != nil {
			return nil, err
		}
		if !engine.Serving() {
			return nil, errs.Moved
		}
	}
	err := read.Wait(context.Background())
	if err != nil && !engine.Serving() {
		return nil, errs.Moved
	}
	return p, err
}

// confirm waits until what the replica has applied up to a time may be shown (HB1), and its
// Progress covers that (HB3). It has no lease while it holds operations that were delivered between
// two views.
func (v *visit) confirm(t hlc.Timestamp) error {
	if engine := v.replica.Engine; engine.Progress().Time >= t && engine.ReadLeaseRemaining() > 0 {
		return nil
	}
	return v.barrier()
}

// barrier waits until the replica has applied every operation of the subgroup that is visible
// anywhere, and has passed it to the tails.
func (v *visit) barrier() error { return v.await(v.replica.Engine.ReadLatestAsync(v.sub)) }

func (v *visit) await(p shards.Pending, err error) error {
	if err != nil {
		return errs.Moved
	}
	ctx := context.Background()
	if !p.Ready() {
		done := make(chan struct{})
		p.Then(func(error) { close(done) })
		err = v.sched.WaitEither(v.ctx, done, v.ended)
		if !tasks.Closed(done) {
			ctx = canceled // which makes Wait withdraw the request
		}
	}
	if _, failure := p.Wait(ctx); err == nil && failure != nil {
		return errs.Moved
	}
	return err
}

var canceled = func() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}()
