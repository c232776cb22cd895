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
	Busy    func() bool       // callers are waiting for syncs of the group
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

// OnRequest begins, continues or ends a transfer.
func (s *Sender) OnRequest(from ids.NodeID, m wire.StateReq) {
	t := s.active[from]
	switch known := t != nil && t.id == m.ID; {
	case known && m.Seq == wire.AbortTransfer:
		s.End(from)
		return
	case !known && m.Seq != 0:
		return // the transfer has ended
	case !known && s.cfg.InDoubt(), // a copy would be a second vote for a state that may be wrong
		!known && m.Intact && (!s.cfg.Intact() || s.cfg.Damaged()):
		s.refuse(from, m.ID, 0)
		return
	case !known:
		s.End(from)
		t = &outgoing{id: m.ID, intact: m.Intact, verifying: m.Intact}
		s.active[from] = t
		s.count.Add(1)
		s.loop.Logger.Info("sending state transfer", "peer", from)
	}
	if m.KeptFrom == uint64(len(t.kept)) {
		t.kept = append(t.kept, m.Kept...)
	}
	t.window.onReport(m.Seq, s.loop.Monotonic(), s.cfg.Busy())
	s.readNext(from, t)
}

// refuse sends a failure in place of piece number seq.
func (s *Sender) refuse(to ids.NodeID, id, seq uint64) {
	s.loop.Send(to, wire.StateResp{ID: id, Seq: seq, Piece: wire.EncodePiece(wire.Piece{Kind: wire.PieceFailed})})
}

// readNext starts to read the next piece if the window has room. Pieces are read one at a time, so a
// transfer leaves the other background workers to repairs and log fetches.
func (s *Sender) readNext(to ids.NodeID, t *outgoing) {
	if t.reading || t.sentAll || !t.window.hasRoom() {
		return
	}
	t.reading = true
	seq := t.window.sent
	kept := t.kept
	s.loop.Work(func() {
		msg, last, err := t.next(s.cfg.Index, s.cfg.Log, seq, kept)
		if err != nil && errs.KindOf(err) != errs.Interrupted {
			s.cfg.Repair(err)
			s.loop.Logger.Error("cannot send state transfer", "peer", to, "err", err)
		}
		s.loop.Post(func() { s.onRead(to, t, msg, last, err) })
	})
}

func (s *Sender) onRead(to ids.NodeID, t *outgoing, msg []byte, last bool, err error) {
	switch {
	case s.active[to] != t:
	case err != nil, t.intact && s.cfg.Damaged():
		s.refuse(to, t.id, t.window.sent)
		s.End(to)
	default:
		t.reading = false
		t.sentAll = last
		t.window.onSent(s.loop.Monotonic())
		s.readNext(to, t)
		s.loop.Fabric.Send(to, msg)
	}
}

// End ends the transfer to p, if there is one.
func (s *Sender) End(p ids.NodeID) {
	if t := s.active[p]; t != nil {
		delete(s.active, p)
		s.count.Add(-1)
		t.kept = nil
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

// outgoing is the transfer to one peer. Its methods run in the background.
type outgoing struct {
	id     uint64
	intact bool // see wire.StateReq

	// These fields belong to the event loop.
	window  window
	kept    []versionlog.Sum // of the receiver's files, by segment number
	reading bool             // next is running
	sentAll bool

	mu     sync.Mutex
	rows   index.Iter // positioned at the next row; nil after the last
	files  *versionlog.Export
	closed bool

	verifying bool           // the log is being verified, and nothing has been sent
	verified  versionlog.LSN // how far that has come

	data     []byte    // buffer for the contents of a segment
	messages [2][]byte // used in turn: the event loop sends one while next fills the other
}

// next returns the encoded response with piece number seq, which is valid until the second call after
// this one. It fails with errs.Interrupted after close.
func (t *outgoing) next(x *index.Index, log Log, seq uint64, kept []versionlog.Sum) (msg []byte, last bool, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return nil, false, errs.New(errs.Interrupted, "the transfer has ended")
	}
	buffer := &t.messages[seq%2]
	msg = append((*buffer)[:0], wire.StateResp{ID: t.id, Seq: seq}.Encode()...)
	*buffer, last, err = t.appendPiece(msg, x, log, kept)
	return *buffer, last, err
}

func (t *outgoing) appendPiece(
	msg []byte, x *index.Index, log Log, kept []versionlog.Sum,
) (_ []byte, last bool, err error) {
	if t.verifying { // an empty piece for each batch lets the transfer end between two batches
		s, err := repair.Verify(log, t.verified, repair.VerifyBatchBytes)
		t.verifying = !s.Done
		t.verified = s.Next
		return wire.AppendPiece(msg, wire.Piece{Kind: wire.PieceRows}), false, err
	}
	if t.files == nil {
		if err := t.open(x, log); err != nil {
			return nil, false, err
		}
	}
	if t.rows != nil {
		msg, err = t.appendRows(msg)
		return msg, false, err
	}
	if t.data == nil {
		t.data = make([]byte, wire.PieceBytes)
	}
	segment, err := t.files.Next(t.data, kept)
	switch {
	case err == io.EOF:
		return wire.AppendPiece(msg, wire.Piece{Kind: wire.PieceEnd, End: t.files.End()}), true, nil
	case err != nil:
		return nil, false, err
	case segment.Kept:
		return wire.AppendPiece(msg, wire.Piece{Kind: wire.PieceKept, Segment: segment}), false, nil
	}
	return wire.AppendPiece(msg, wire.Piece{Kind: wire.PieceSegment, Segment: segment}), false, nil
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

func (t *outgoing) appendRows(msg []byte) ([]byte, error) {
	piece := wire.AppendPiece(msg, wire.Piece{Kind: wire.PieceRows})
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
	t.data = nil
	t.messages = [2][]byte{}
	t.closed = true
}
