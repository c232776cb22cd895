package rebuild

import (
	"errors"
	"slices"
	"testing"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/capacity"
	"dfs/shards/internal/loop/looptest"
	"dfs/shards/internal/wire"
	"dfs/shards/transfer"
	"dfs/shards/transfer/transfertest"
	"dfs/versionlog"
)

// A replica is a damaged node 1 of 3, which has asked node 2 for its state.
type replica struct {
	*looptest.Host
	*Rebuilder
	members    []ids.NodeID // of the open view
	catchingUp bool
	staging    transfertest.Staging
	available  int64 // on the disk
}

func newReplica() *replica {
	r := &replica{Host: looptest.New(3)}
	r.Peers = []ids.NodeID{2, 3}
	r.available = 1 << 40
	receiver := transfer.NewReceiver(r.Loop, transfer.ReceiverConfig{Staging: &r.staging})
	r.Rebuilder = New(r.Loop, Config{
		Receiver: receiver, LogSize: func() (int64, int) { return 1, 1 },
		Disk:       func() capacity.Disk { return capacity.Disk{Total: 1 << 40, Available: r.available} },
		OpenWith:   func(n ids.NodeID) bool { return slices.Contains(r.members, n) },
		CatchingUp: func() bool { return r.catchingUp },
	})
	r.Report(errs.Corrupt)
	r.Tick()
	return r
}

// answer responds to the last request, which must have asked node from for a verified state.
func (r *replica) answer(t *testing.T, from ids.NodeID, piece wire.Piece) {
	t.Helper()
	last := r.Sent[len(r.Sent)-1]
	q := last.Body.(wire.StateReq)
	if last.To != from || !q.Intact || q.Seq == wire.AbortTransfer {
		t.Fatalf("sent %+v, want a request to node %d", last, from)
	}
	r.cfg.Receiver.OnResponse(from, wire.StateResp{ID: q.ID, Seq: q.Seq, Piece: wire.EncodePiece(piece)})
	r.Loop.RunEvents()
	r.Loop.RunEvents() // a failed transfer is discarded
	r.Tick()
}

// The peers are asked in turn, with growing pauses, and the third failed pass counts as stuck.
func TestSourcesFail(t *testing.T) {
	r := newReplica()
	for pause := minBackoff; pause <= stuckBackoff; pause *= 2 {
		r.answer(t, 2, wire.Piece{Kind: wire.PieceFailed})
		r.answer(t, 3, wire.Piece{Kind: wire.PieceFailed})
		r.Now += pause - 1
		r.Tick()
		if _, stuck := r.Damage(); (stuck != nil) != (pause == stuckBackoff) || r.cfg.Receiver.Busy() {
			t.Fatalf("in the pause of %v: stuck with %v, transferring: %t", pause, stuck, r.cfg.Receiver.Busy())
		}
		r.Now++
		r.Tick()
	}
}

// G20: the copy replaces the replica only if other nodes have the operations that followed it.
func TestReplacesOnlyWhenSafe(t *testing.T) {
	for _, c := range []struct {
		members                     []ids.NodeID
		catchingUp, replaces, keeps bool
	}{
		{members: []ids.NodeID{1, 2}, replaces: true, keeps: true},
		{catchingUp: true, replaces: true, keeps: true},
		{keeps: true}, // between two views
		{members: []ids.NodeID{1, 3}},
	} {
		r := newReplica()
		r.members, r.catchingUp = c.members, c.catchingUp
		r.answer(t, 2, wire.Piece{Kind: wire.PieceEnd})
		if errors.As(r.Loop.Err(), new(*transfer.ReceivedError)) != c.replaces || r.cfg.Receiver.Complete() != c.keeps {
			t.Errorf("%+v: stopped with %v, has a copy: %t", c, r.Loop.Err(), r.cfg.Receiver.Complete())
		}
		if c.replaces {
			r.cfg.Receiver.OnPeerDown(2)
		}
		if r.cfg.Receiver.Close(); (r.staging.Index != nil) != c.keeps {
			t.Errorf("%+v: the copy is still complete: %t", c, !c.keeps)
		}
	}
}

// After an interruption, the replica waits for the same source, and counts the kept files as free
// space. It turns to another source if the first one stays away, or keeps refusing.
func TestResumesFromSameSource(t *testing.T) {
	for _, outcome := range []string{"returns", "stays away"} {
		r := newReplica()
		r.answer(t, 2, wire.Piece{Kind: wire.PieceSegment, Segment: versionlog.Piece{Size: 4096}})
		r.Peers = []ids.NodeID{3}
		r.members = []ids.NodeID{1, 3}
		r.available = 0
		r.cfg.Receiver.OnPeerDown(2)
		r.Loop.RunEvents()
		r.Tick()
		if r.cfg.Receiver.Busy() {
			t.Fatal("the replica did not wait for its source")
		}
		if outcome == "returns" {
			r.Peers = []ids.NodeID{2, 3}
			r.members = []ids.NodeID{1, 2, 3}
			r.Tick()
			r.answer(t, 2, wire.Piece{Kind: wire.PieceFailed})
			if r.cfg.Receiver.Busy() {
				t.Fatal("the replica did not pause after a refusal")
			}
			r.Now += minBackoff // which also ends the patience
			r.Tick()
			r.answer(t, 2, wire.Piece{Kind: wire.PieceFailed})
			r.Now += minBackoff
			r.Tick()
		} else {
			r.Now += time.Minute
			r.Tick()
		}
		r.answer(t, 3, wire.Piece{})
	}
}

// A source that dies in every attempt is asked again only while the attempts make progress.
func TestSourceKeepsDying(t *testing.T) {
	r := newReplica()
	r.members = []ids.NodeID{1, 2, 3}
	for _, segments := range []uint64{1, 0, 1, 2, 0, 2, 1} { // the fourth attempt gets further
		r.answer(t, 2, wire.Piece{Kind: wire.PieceRows})
		for n := range segments {
			r.answer(t, 2, wire.Piece{Kind: wire.PieceSegment, Segment: versionlog.Piece{Number: n, Size: 4096}})
		}
		r.cfg.Receiver.OnPeerDown(2)
		r.Loop.RunEvents()
		r.Now += minBackoff
		r.Tick()
	}
	r.answer(t, 3, wire.Piece{})
}
