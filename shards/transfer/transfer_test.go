package transfer

import (
	"reflect"
	"testing"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/nvm"
	"dfs/nvm/nvmtest"
	"dfs/shards/internal/loop/looptest"
	"dfs/shards/internal/wire"
	"dfs/shards/transfer/transfertest"
)

// Invalid state transfer pieces are rejected.
func FuzzState(f *testing.F) {
	for kind := range byte(wire.PieceKept + 2) {
		f.Add(kind, []byte{1, 'k', 1, 'v', 0, 0})
		f.Add(kind, make([]byte, 8))
		f.Add(kind, make([]byte, 16))
		f.Add(kind, make([]byte, 32))
	}
	f.Fuzz(func(t *testing.T, kind byte, b []byte) {
		c := &incoming{}
		staging := &transfertest.Staging{Log: nvmtest.NewCrashableDir()}
		staging.Log.SetCapacity(1 << 20)
		_, err := c.store(append([]byte{kind}, b...), staging)
		k := errs.KindOf(err)
		if err != nil && k != errs.Corrupt && k != errs.NoSpace && (k != errs.Unavailable || kind != byte(wire.PieceFailed)) {
			t.Fatalf("unexpected error kind: %v", err)
		}
		_ = c.close()
	})
}

// countedKV decrements a counter when it is closed.
type countedKV struct {
	index.KV
	open *int
}

func (p *countedKV) Close() error { *p.open--; return p.KV.Close() }

// countedStaging counts the indexes that are open.
type countedStaging struct {
	transfertest.Staging
	open *int
}

func (s *countedStaging) Open(source ids.NodeID) (nvm.Dir, index.KV, error) {
	*s.open++
	dir, kv, err := s.Staging.Open(source)
	return dir, &countedKV{kv, s.open}, err
}

// A transfer does not start while an aborted one is still storing a piece: both use the same
// staging.
func TestOneTransferAtATime(t *testing.T) {
	h, open, resumed := looptest.New(3), 0, 0
	staging := &countedStaging{open: &open}
	staging.OnOpen = func() error {
		if open > 1 {
			t.Error("two transfer targets are open")
		}
		return nil
	}
	r := NewReceiver(h.Loop, ReceiverConfig{Staging: staging, ResumeFetch: func() { resumed++ }})
	var jobs []func()
	h.Loop.Work = func(fn func()) { jobs = append(jobs, fn) }
	work := func(i int) {
		fn := jobs[i]
		jobs = append(jobs[:i], jobs[i+1:]...)
		fn()
		h.Loop.RunEvents()
	}
	sendPiece := func(from ids.NodeID) {
		if c := r.active; c != nil && c.from == from {
			piece := wire.EncodePiece(wire.Piece{Rows: []index.Change{{Key: []byte("k"), Value: []byte("v")}}})
			r.OnResponse(from, wire.StateResp{ID: c.id, Seq: c.received, Piece: piece})
		}
	}
	r.StartCatchUp(2)
	sendPiece(2)
	work(0)
	sendPiece(2) // storing this piece is delayed
	r.OnPeerDown(2)
	h.Loop.RunEvents()
	r.StartCatchUp(3)
	sendPiece(3)
	for len(jobs) > 0 {
		work(len(jobs) - 1)
	}
	if r.active == nil {
		r.StartCatchUp(3)
	}
	sendPiece(3)
	if len(jobs) != 1 || resumed != 1 {
		t.Fatalf("%d pieces queued for the second transfer, %d resumed fetches; want 1 of each", len(jobs), resumed)
	}
	work(0)
	sendPiece(3)
	r.Abort()
	jobs = nil
	if open != 1 {
		t.Fatalf("%d targets are open, want 1", open)
	}
	r.Close()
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
	h := looptest.New(2)
	rows := &watchedRows{KV: index.NewMem()}
	s := NewSender(h.Loop, SenderConfig{Index: index.New(rows, index.Config{})})
	it, err := s.cfg.Index.Rows()
	if before := rows.open; err != nil || before != 1 {
		t.Fatalf("%d iterators are open, %v", before, err)
	}
	s.active[2] = &outgoing{rows: it}
	h.Loop.Work = func(func()) {}
	s.End(2)
	h.Loop.RunEvents()
	s.Close()
	if rows.open != 0 {
		t.Errorf("%d iterators are open after shutdown", rows.open)
	}
}

// When the receiver aborts, the source releases its snapshots and lets compaction drop records
// again.
func TestAbortReleasesSource(t *testing.T) {
	h := looptest.New(3)
	full := &transfertest.Staging{OnOpen: func() error { return errs.New(errs.NoSpace, "disk full") }}
	r := NewReceiver(h.Loop, ReceiverConfig{Staging: full, ResumeFetch: func() {}})
	rows := &watchedRows{KV: index.NewMem()}
	source := NewSender(looptest.New(3).Loop, SenderConfig{
		Index: index.New(rows, index.Config{}), InDoubt: func() bool { return false },
		Busy: func() bool { return false },
	})
	forward := func() {
		for _, msg := range h.Take() {
			source.OnRequest(1, msg.Body.(wire.StateReq))
		}
	}
	work := source.loop.Work
	source.loop.Work = func(func()) {} // it has no log to send
	r.StartCatchUp(2)
	forward()
	source.loop.Work = work
	it, err := source.cfg.Index.Rows()
	if err != nil || source.count.Load() != 1 {
		t.Fatalf("%d active transfers, %v", source.count.Load(), err)
	}
	source.active[1].rows = it
	c := r.active
	r.OnResponse(2, wire.StateResp{ID: c.id, Seq: c.received, Piece: wire.EncodePiece(wire.Piece{})})
	h.Loop.RunEvents()
	forward()
	if r.active != nil || source.count.Load() != 0 || rows.open != 0 {
		t.Errorf("after the abort: %d active transfers, %d open iterators", source.count.Load(), rows.open)
	}
}

// A rebuild outlasts a view change, but gives way to a node's need to catch up.
func TestCatchUpDisplacesRebuild(t *testing.T) {
	h := looptest.New(3)
	r := NewReceiver(h.Loop, ReceiverConfig{Staging: &transfertest.Staging{}})
	r.StartRebuild(2, func(err error) { t.Error(err) })
	r.AbortCatchUp()
	if source, _ := r.Progress(); source != 2 || r.CatchingUp() {
		t.Fatalf("the rebuild's source is %d, want 2", source)
	}
	if r.StartCatchUp(3); r.CatchingUp() {
		t.Fatal("a transfer began before the rebuild's target was discarded")
	}
	h.Loop.RunEvents()
	r.StartCatchUp(3)
	want := []looptest.Message{
		{To: 2, Body: wire.StateReq{ID: 1, Intact: true}},
		{To: 2, Body: wire.StateReq{ID: 1, Seq: wire.AbortTransfer, Intact: true}},
		{To: 3, Body: wire.StateReq{ID: 2}},
	}
	if !reflect.DeepEqual(h.Sent, want) {
		t.Errorf("sent %+v, want %+v", h.Sent, want)
	}
}
