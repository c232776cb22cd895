package transfer

import (
	"io"
	"sync"
	"sync/atomic"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/internal/loop"
	"dfs/shards/internal/wire"
	"dfs/shards/repair"
	"dfs/versionlog"
)

// Log is the part of *versionlog.Log that a Sender reads.
type Log interface {
	repair.VerifyLog
	Sync() (versionlog.LSN, error)
	Export() (*versionlog.Export, error)
}

// SenderConfig is what a Sender needs from its engine.
type SenderConfig struct {
	Log   Log
	Index *index.Index

	InDoubt func() bool       // the state differed from that of the peers when they were last compared
	Intact  func() bool       // the replica is in an open view, and knows of nothing damaged or missing
	Damaged func() bool       // the replica needs a rebuild itself
	Repair  func(cause error) // starts to repair the corruption that a read has found; runs in the background
}

// A Sender is the source side of state transfer. Its methods belong to the event loop, except Sending.
type Sender struct {
	cfg  SenderConfig
	loop *loop.Loop

	active map[ids.NodeID]*outgoing
	// ended is kept for Close, because shutdown drops queued background work. Transfers are rare.
	ended []*outgoing
	count atomic.Int32 // len(active)
}

// NewSender returns an idle sender.
func NewSender(l *loop.Loop, cfg SenderConfig) *Sender {
	return &Sender{cfg: cfg, loop: l, active: map[ids.NodeID]*outgoing{}}
}

// Sending reports whether a transfer is active. The garbage collector must not drop records then:
// the receiver needs those that follow the index snapshot.
func (s *Sender) Sending() bool { return s.count.Load() > 0 }

// OnRequest sends the next piece of a transfer. A request for piece 0 begins one.
func (s *Sender) OnRequest(from ids.NodeID, m wire.StateReq) {
	t := s.active[from]
	switch known := t != nil && t.id == m.ID; {
	case known && m.Seq == wire.AbortTransfer:
		s.End(from)
		return
	case !known && m.Seq != 0:
		return // the transfer has ended
	case !known && s.cfg.InDoubt(), // a copy would be a second vote for a state that may be wrong
		m.Intact && (!known && !s.cfg.Intact() || s.cfg.Damaged()):
		failed := wire.EncodePiece(wire.Piece{Kind: wire.PieceFailed})
		s.loop.Send(from, wire.StateResp{ID: m.ID, Seq: m.Seq, Piece: failed})
		return
	case !known:
		s.End(from)
		t = &outgoing{id: m.ID, verifying: m.Intact}
		s.active[from] = t
		s.count.Add(1)
		s.loop.Logger.Info("sending state transfer", "peer", from)
	}
	s.loop.Respond(from, func() []byte {
		piece, err := t.next(s.cfg.Index, s.cfg.Log, m.Seq)
		if errs.KindOf(err) == errs.Interrupted {
			return nil
		}
		if err != nil {
			s.cfg.Repair(err)
			s.loop.Logger.Error("cannot send state transfer", "peer", from, "err", err)
			piece = wire.EncodePiece(wire.Piece{Kind: wire.PieceFailed})
		}
		return wire.StateResp{ID: m.ID, Seq: m.Seq, Piece: piece}.Encode()
	})
}

// End ends the transfer to p, if there is one.
func (s *Sender) End(p ids.NodeID) {
	if t := s.active[p]; t != nil {
		delete(s.active, p)
		s.count.Add(-1)
		s.ended = append(s.ended, t)
		s.loop.Work(t.close)
	}
}

// Close releases all snapshots. Background work must have stopped.
func (s *Sender) Close() {
	for _, t := range s.ended {
		t.close()
	}
	for _, t := range s.active {
		t.close()
	}
}

// outgoing reads the state for one peer. Its methods run in the background.
type outgoing struct {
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
func (t *outgoing) next(x *index.Index, log Log, seq uint64) ([]byte, error) {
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
		s, err := repair.Verify(log, t.verified, repair.VerifyBatchBytes)
		t.verifying = !s.Done
		t.verified = s.Next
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
	segment, err := t.files.Next(wire.PieceBytes)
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
func (t *outgoing) open(x *index.Index, log Log) (err error) {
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

func (t *outgoing) nextRows() ([]byte, error) {
	piece := wire.EncodePiece(wire.Piece{Kind: wire.PieceRows})
	for more := t.rows.Valid(); more; more = t.rows.Next() {
		if len(piece) >= wire.PieceBytes {
			return piece, nil
		}
		piece = wire.AppendRow(piece, t.rows.Key(), t.rows.Value())
	}
	rows := t.rows
	t.rows = nil
	return piece, rows.Close()
}

// close releases the snapshots. They were only read, so errors do not matter.
func (t *outgoing) close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.rows != nil {
		_ = t.rows.Close()
	}
	if t.files != nil {
		_ = t.files.Close()
	}
	t.rows = nil
	t.files = nil
	t.closed = true
}
