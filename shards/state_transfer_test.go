package shards

import (
	"testing"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/nvm/nvmtest"
	"dfs/shards/internal/wire"
	"dfs/versionlog"
)

// Invalid state transfer pieces are rejected.
func FuzzState(f *testing.F) {
	for kind := range byte(wire.PieceFailed + 2) {
		f.Add(kind, []byte{1, 'k', 1, 'v', 0, 0})
		f.Add(kind, make([]byte, 8))
		f.Add(kind, make([]byte, 32))
	}
	newTarget := func() (TransferTarget, error) {
		return TransferTarget{Log: versionlog.NewImport(nvmtest.NewCrashableDir()), Index: index.NewMem()}, nil
	}
	f.Fuzz(func(t *testing.T, kind byte, b []byte) {
		c := &incomingTransfer{}
		err := c.store(append([]byte{kind}, b...), newTarget)
		k := errs.KindOf(err)
		if err != nil && k != errs.Corrupt && (k != errs.Unavailable || kind != byte(wire.PieceFailed)) {
			t.Fatalf("unexpected error kind: %v", err)
		}
		c.discard()
	})
}

// countedKV decrements a counter when it is closed.
type countedKV struct {
	index.KV
	open *int
}

func (p *countedKV) Close() error { *p.open--; return p.KV.Close() }

// A transfer does not start while an aborted one is still storing a piece: both use the same
// target.
func TestOneTransferAtATime(t *testing.T) {
	n, f, _ := newFetchingNode(t)
	open := 0
	n.cfg.NewTransferTarget = func() (TransferTarget, error) {
		open++
		if open > 1 {
			t.Error("two transfer targets are open")
		}
		return TransferTarget{
			Log: versionlog.NewImport(nvmtest.NewCrashableDir()), Index: &countedKV{index.NewMem(), &open},
		}, nil
	}
	var jobs []func()
	n.cfg.Work = func(fn func()) { jobs = append(jobs, fn) }
	work := func(i int) {
		fn := jobs[i]
		jobs = append(jobs[:i], jobs[i+1:]...)
		fn()
		n.Step()
	}
	sendPiece := func(from ids.NodeID) {
		t.Helper()
		if c := n.stateReceiver.active; c != nil && c.from == from {
			piece := wire.EncodePiece(wire.Piece{Rows: []index.Change{{Key: []byte("k"), Value: []byte("v")}}})
			if err := receive(n, from, wire.StateResp{ID: c.id, Seq: c.seq, Piece: piece}); err != nil {
				t.Fatal(err)
			}
		}
	}
	respondEmpty(t, n, 2, wire.FetchCompacted)
	sendPiece(2)
	work(0)
	sendPiece(2) // storing this piece is delayed
	n.Events().Down(2, errs.Unavailable)
	n.Step()
	respondEmpty(t, n, 3, wire.FetchCompacted)
	sendPiece(3)
	for len(jobs) > 0 {
		work(len(jobs) - 1)
	}
	asked := f.count
	if n.stateReceiver.active == nil {
		respondEmpty(t, n, 3, wire.FetchCompacted)
	}
	sendPiece(3)
	if len(jobs) != 1 || asked < 3 {
		t.Fatalf("%d pieces queued for the second transfer, %d fetch requests; want 1, at least 3", len(jobs), asked)
	}
	work(0)
	sendPiece(3)
	n.stateReceiver.abort()
	jobs = nil
	if open != 1 {
		t.Fatalf("%d targets are open, want 1", open)
	}
	n.closeTransfers()
	if open != 0 {
		t.Error("the aborted transfer's target was left open")
	}
}

// watchedRows counts the open iterators of an index store.
type watchedRows struct {
	index.KV
	open int
}

type watchedIter struct {
	index.Iter
	of *watchedRows
}

func (w *watchedRows) Iter(from, to []byte) (index.Iter, error) {
	w.open++
	it, err := w.KV.Iter(from, to)
	return &watchedIter{it, w}, err
}

func (i *watchedIter) Close() error { i.of.open--; return i.Iter.Close() }

// Shutdown closes a transfer's snapshots even if its link has just broken and the queued cleanup
// never runs.
func TestTransferEndsWithTheNode(t *testing.T) {
	n, _ := newManualNode(t, &silentFabric{}, 2)
	rows := &watchedRows{KV: index.NewMem()}
	n.cfg.Index = index.New(rows, index.Config{})
	it, err := n.cfg.Index.Rows()
	if before := rows.open; err != nil || before != 1 {
		t.Fatalf("%d iterators are open, %v", before, err)
	}
	n.stateSender.active[2] = &outgoingTransfer{rows: it}
	n.cfg.Work = func(func()) {}
	n.Events().Down(2, errs.Unavailable)
	n.Step()
	n.closeTransfers()
	if rows.open != 0 {
		t.Errorf("%d iterators are open after shutdown", rows.open)
	}
}

// When the receiver aborts, the source releases its snapshots and lets compaction drop records
// again.
func TestAbortReleasesSource(t *testing.T) {
	to := &silentFabric{}
	n, _ := newManualNode(t, to, 3)
	source, _ := newManualNode(t, &silentFabric{}, 3)
	rows := &watchedRows{KV: index.NewMem()}
	source.cfg.Index = index.New(rows, index.Config{})
	n.cfg.NewTransferTarget = func() (TransferTarget, error) {
		return TransferTarget{}, errs.New(errs.NoSpace, "disk full")
	}
	forward := func() {
		t.Helper()
		for _, msg := range to.sent {
			if err := receive(source, 1, msg); err != nil {
				t.Fatal(err)
			}
		}
		to.sent = nil
	}
	work := source.cfg.Work
	source.cfg.Work = func(func()) {} // a memLog has no files to send
	n.stateReceiver.start(2)
	forward()
	source.cfg.Work = work
	it, err := source.cfg.Index.Rows()
	if err != nil || source.stateSender.count.Load() != 1 {
		t.Fatalf("%d active transfers, %v", source.stateSender.count.Load(), err)
	}
	source.stateSender.active[1].rows = it
	c := n.stateReceiver.active
	if err := receive(n, 2, wire.StateResp{ID: c.id, Seq: c.seq, Piece: wire.EncodePiece(wire.Piece{})}); err != nil {
		t.Fatal(err)
	}
	n.Step()
	forward()
	if n.stateReceiver.active != nil || source.stateSender.count.Load() != 0 || rows.open != 0 {
		t.Errorf("after the abort: %d active transfers, %d open iterators", source.stateSender.count.Load(), rows.open)
	}
}
