package shards

import (
	"io"
	"sync"
	"sync/atomic"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/internal/wire"
	"dfs/versionlog"
)

// stateSender is the source side of state transfer; see stateReceiver.
type stateSender struct {
	*env
	comparer *comparer
	log      exportLog
	repairer *repairer
	isIntact func() bool // the replica is in an open view, and knows of nothing damaged or missing

	active map[ids.NodeID]*outgoingTransfer
	// ended is kept for close, because shutdown drops queued background work. Transfers are rare.
	ended []*outgoingTransfer
	// count is len(active), for the garbage collector. It must not drop records during a transfer:
	// the receiver needs those that follow the index snapshot.
	count atomic.Int32
}

func (s *stateSender) onRequest(from ids.NodeID, m wire.StateReq) {
	t := s.active[from]
	switch known := t != nil && t.id == m.ID; {
	case known && m.Seq == wire.AbortTransfer:
		s.end(from)
		return
	case !known && m.Seq != 0:
		return // the transfer has ended
	case !known && s.comparer.inDoubt(), // a copy would be a second vote for a state that may be wrong
		m.Intact && (!known && !s.isIntact() || s.repairer.rebuilder.damaged()):
		s.send(from, wire.StateResp{ID: m.ID, Seq: m.Seq, Piece: wire.EncodePiece(wire.Piece{Kind: wire.PieceFailed})})
		return
	case !known:
		s.end(from)
		t = &outgoingTransfer{id: m.ID, verifying: m.Intact}
		s.active[from] = t
		s.count.Add(1)
		s.logger.Info("sending state transfer", "peer", from)
	}
	s.respond(from, func() []byte {
		piece, err := t.next(s.cfg.Index, s.log, m.Seq)
		if errs.KindOf(err) == errs.Interrupted {
			return nil
		}
		if err != nil {
			s.repairer.repairCause(err)
			s.logger.Error("cannot send state transfer", "peer", from, "err", err)
			piece = wire.EncodePiece(wire.Piece{Kind: wire.PieceFailed})
		}
		return wire.StateResp{ID: m.ID, Seq: m.Seq, Piece: piece}.Encode()
	})
}

// end ends the transfer to p, if there is one.
func (s *stateSender) end(p ids.NodeID) {
	if t := s.active[p]; t != nil {
		delete(s.active, p)
		s.count.Add(-1)
		s.ended = append(s.ended, t)
		s.cfg.Work(t.close)
	}
}

func (s *stateSender) close() {
	for _, t := range s.ended {
		t.close()
	}
	for _, t := range s.active {
		t.close()
	}
}

// outgoingTransfer reads the state for one peer. Its methods run in the background.
type outgoingTransfer struct {
	id uint64

	mu     sync.Mutex
	seq    uint64     // number of the next piece
	rows   index.Iter // positioned at the next row; nil after the last
	files  *versionlog.Export
	closed bool

	verifying bool           // the log is being verified, and nothing has been sent
	verified  versionlog.LSN // how far that has come
}

// next returns piece number seq, encoded. It fails with errs.Interrupted after close.
func (t *outgoingTransfer) next(x *index.Index, log exportLog, seq uint64) ([]byte, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return nil, errs.New(errs.Interrupted, "the transfer has ended")
	}
	if seq != t.seq {
		return nil, errs.New(errs.Invalid, "request for piece %d, expected %d", seq, t.seq)
	}
	t.seq++
	if t.verifying { // empty pieces keep the receiver asking
		s, err := verify(log, t.verified, verifyBatchBytes)
		t.verifying, t.verified = !s.Done, s.Next
		return wire.EncodePiece(wire.Piece{Kind: wire.PieceRows}), err
	}
	if t.files == nil {
		if err := t.open(x, log); err != nil {
			return nil, err
		}
	}
	if t.rows != nil {
		return t.nextRows()
	}
	segment, err := t.files.Next(pieceBytes)
	switch {
	case err == io.EOF:
		return wire.EncodePiece(wire.Piece{Kind: wire.PieceEnd, End: t.files.End()}), nil
	case err != nil:
		return nil, err
	}
	return wire.EncodePiece(wire.Piece{Kind: wire.PieceSegment, Segment: segment}), nil
}

// open snapshots the index before the log, so that the log has every record that the index
// reflects.
func (t *outgoingTransfer) open(x *index.Index, log exportLog) (err error) {
	t.rows, err = x.Rows()
	if err != nil {
		return err
	}
	t.rows.SeekGE(nil)
	if _, err := log.Sync(); err != nil {
		return err
	}
	t.files, err = log.Export()
	return err
}

func (t *outgoingTransfer) nextRows() ([]byte, error) {
	piece := wire.EncodePiece(wire.Piece{Kind: wire.PieceRows})
	for more := t.rows.Valid(); more; more = t.rows.Next() {
		if len(piece) >= pieceBytes {
			return piece, nil
		}
		piece = wire.AppendRow(piece, t.rows.Key(), t.rows.Value())
	}
	rows := t.rows
	t.rows = nil
	return piece, rows.Close()
}

// close releases the snapshots. They were only read, so errors do not matter.
func (t *outgoingTransfer) close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.rows != nil {
		_ = t.rows.Close()
	}
	if t.files != nil {
		_ = t.files.Close()
	}
	t.rows, t.files, t.closed = nil, nil, true
}
