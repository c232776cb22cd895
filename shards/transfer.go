package shards

import (
	"encoding/binary"
	"errors"
	"io"
	"math"
	"sync"
	"time"

	"dfs/internal/codec"
	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/internal/index"
	"dfs/versionlog"
)

// State transfer. Who was away for longer than the order is kept (Config.CatchUp), or comes to a cluster that is older than that, cannot
// learn from it what happened. It gets a copy of what another node has: the index as of one moment, row by row, and the files of
// the log, with the same positions, for the index refers to them. It is as if it had the disk of the other one after a crash. Then
// it starts with that, and fetches the rest.
//
//	request  number u64 | piece u64
//	reply    number u64 | piece u64 | kind u8 | body
//
// There is one request on its way at a time. A link that breaks ends the transfer, and so does a request for the piece noPiece, which has
// no reply; the next one begins anew. While it lasts the source leaves out no more records: the copy needs those that came after the
// index was looked at.

// The kinds of pieces, in the order in which they come.
const (
	pieceRows    = 0 // length of key, key, length of value, value...; lengths as uvarint
	pieceSegment = 1 // number u64 | size of the file u64 | offset u64 | bytes
	pieceEnd     = 2 // end of the log u64
	pieceFailed  = 3 // the source cannot go on
)

const (
	stateHead   = 8 + 8
	segmentHead = 8 + 8 + 8
	copyPause   = 10 * time.Second // after a transfer that has failed
)

// noPiece is asked for by who gives a transfer up.
const noPiece = math.MaxUint64

// Copy is where the state of another node is put. Both places are empty.
type Copy struct {
	Log   *versionlog.Import
	Index index.KV
	// Discard, if set, frees the space of a copy that was given up, after both places are closed.
	Discard func()
}

// CopiedError is why a node stops that has a whole copy of another one's state, durably. It is to start with that in place of its own,
// as one that has lost its log: what it had promised the others is not in it.
type CopiedError struct{}

func (*CopiedError) Error() string { return "the state of another node takes the place of this one's" }

// ErrNotWhole is why a node cannot start: its index is gone, and its log lacks records that it was made of. It needs a copy of another
// node's state, and gets it if it starts without a log.
var ErrNotWhole = errs.New(errs.Corrupt, "the index is lost, and the log does not go back far enough to make it again")

// sending is a transfer to a peer. It is used beside the steps.
type sending struct {
	number uint64

	mu    sync.Mutex
	piece uint64     // the next one
	rows  index.Iter // at the next row; nil when all are sent
	log   *versionlog.Export
	over  bool
}

// onStateWanted sends the next piece.
func (n *Node) onStateWanted(from ids.NodeID, b []byte) error {
	if len(b) != stateHead {
		return errs.New(errs.Corrupt, "request for the state of %d bytes", len(b))
	}
	number, piece := binary.LittleEndian.Uint64(b), binary.LittleEndian.Uint64(b[8:])
	s := n.sending[from]
	if s != nil && s.number == number && piece == noPiece {
		n.endSending(from)
		return nil
	}
	if s == nil || s.number != number {
		if piece != 0 {
			return nil // of a transfer that is over
		}
		n.endSending(from)
		s = &sending{number: number}
		n.sending[from] = s
		n.exports.Add(1)
		n.log.Info("sending the whole state", "peer", from)
	}
	n.answerLater(from, func() []byte {
		msg := append([]byte{forStated}, b...)
		body, err := s.next(n, piece)
		if errs.KindOf(err) == errs.Interrupted {
			return nil
		}
		if err != nil {
			n.log.Error("cannot send the state", "peer", from, "err", err)
			return append(msg, pieceFailed)
		}
		return append(msg, body...)
	})
	return nil
}

// endSending ends a transfer to a peer, if there is one.
func (n *Node) endSending(peer ids.NodeID) {
	if s := n.sending[peer]; s != nil {
		delete(n.sending, peer)
		n.exports.Add(-1)
		n.sent = append(n.sent, s)
		n.cfg.Work(s.close) // which may not come to it before the end
	}
}

func (s *sending) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.over = true; s.rows != nil {
		_ = s.rows.Close() // it was only read, and so was the log
	}
	if s.log != nil {
		_ = s.log.Close()
	}
	s.rows, s.log = nil, nil
}

// next makes a piece.
func (s *sending) next(n *Node, piece uint64) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.over {
		return nil, errs.New(errs.Interrupted, "the transfer is over")
	}
	if piece != s.piece {
		return nil, errs.New(errs.Invalid, "piece %d is wanted, the next one is %d", piece, s.piece)
	}
	s.piece++
	if s.log == nil {
		if err := s.begin(n); err != nil {
			return nil, err
		}
	}
	if s.rows != nil {
		return s.nextRows()
	}
	p, err := s.log.Next(segmentPiece)
	le := binary.LittleEndian
	switch {
	case err == io.EOF:
		return le.AppendUint64([]byte{pieceEnd}, uint64(s.log.End())), nil
	case err != nil:
		return nil, err
	}
	b := le.AppendUint64(append(make([]byte, 0, 1+segmentHead+len(p.Data)), pieceSegment), p.Number)
	b = le.AppendUint64(le.AppendUint64(b, uint64(p.Size)), uint64(p.Off))
	return append(b, p.Data...), nil
}

// segmentPiece is how many bytes of a segment are in a piece.
const segmentPiece = 1 << 20

// begin looks at the index as it is, and after that at how far the log is: it has all that the index was made of.
func (s *sending) begin(n *Node) (err error) {
	if s.rows, err = n.cfg.Index.Rows(); err != nil {
		return err
	}
	s.rows.SeekGE(nil)
	if _, err = n.cfg.Log.Sync(); err == nil {
		s.log, err = n.cfg.Log.Export()
	}
	return err
}

func (s *sending) nextRows() ([]byte, error) {
	b := []byte{pieceRows}
	for more := s.rows.Valid(); more; more = s.rows.Next() {
		if len(b) >= piece {
			return b, nil
		}
		b = codec.AppendBytes(codec.AppendBytes(b, s.rows.Key()), s.rows.Value())
	}
	rows := s.rows
	s.rows = nil
	return b, rows.Close()
}

// copying is a transfer to this node.
type copying struct {
	from   ids.NodeID
	number uint64
	piece  uint64 // the next one
	bytes  int64  // that have come
	busy   bool   // with a piece, beside the steps
	into   *Copy  // made with the first piece
	done   bool
}

// startCopy begins to get the state of a peer, unless this node is at that, or a transfer before is not quite over: it may still
// write where this one would.
func (n *Node) startCopy(from ids.NodeID) {
	if n.copying != nil || n.leaving != nil || n.cfg.Monotonic() < n.copyAfter {
		return
	}
	if n.cfg.NewCopy == nil {
		n.fail(errs.New(errs.NotSupported, "this node lacks more than the others can tell it"))
		return
	}
	n.log.Warn("this node lacks more than the others can tell it: it gets a copy of the whole state", "source", from)
	n.copyNumber++
	n.copying = &copying{from: from, number: n.copyNumber}
	n.askPiece()
}

func (n *Node) askPiece() { n.copying.ask(n, n.copying.piece) }

func (c *copying) ask(n *Node, piece uint64) {
	le := binary.LittleEndian
	n.fab.Send(c.from, le.AppendUint64(le.AppendUint64([]byte{forState}, c.number), piece))
}

// onState takes a piece.
func (n *Node) onState(from ids.NodeID, b []byte) error {
	if len(b) <= stateHead {
		return errs.New(errs.Corrupt, "a piece of the state in %d bytes", len(b))
	}
	c := n.copying
	if c == nil || c.from != from || c.busy || binary.LittleEndian.Uint64(b) != c.number || binary.LittleEndian.Uint64(b[8:]) != c.piece {
		return nil
	}
	c.busy = true
	c.piece++
	c.bytes += int64(len(b))
	n.cfg.Work(func() { n.post(event{kind: pieceTaken, copy: c, err: c.take(n, b[stateHead], b[stateHead+1:])}) })
	return nil
}

// onPieceTaken asks for the next piece, or has the owner start again with the copy.
func (n *Node) onPieceTaken(c *copying, err error) {
	c.busy = false
	switch {
	case n.copying != c: // it was given up meanwhile
		n.leaveCopy()
	case err != nil:
		n.log.Warn("the state of another node did not come whole; this is tried again", "source", c.from, "err", err)
		n.copyAfter = n.cfg.Monotonic() + copyPause
		n.giveUpCopy()
	case c.done:
		n.fail(&CopiedError{})
	default:
		n.askPiece()
	}
}

// take puts a piece where it belongs.
func (c *copying) take(n *Node, kind byte, b []byte) error {
	if c.into == nil {
		into, err := n.cfg.NewCopy()
		if err != nil {
			return err
		}
		c.into = &into
	}
	le := binary.LittleEndian
	switch {
	case kind == pieceRows:
		rows, err := decodeRows(b)
		if err != nil {
			return err
		}
		return c.into.Index.Apply(rows)
	case kind == pieceSegment && len(b) >= segmentHead:
		return c.into.Log.Put(versionlog.Piece{
			Number: le.Uint64(b), Size: int64(le.Uint64(b[8:])), Off: int64(le.Uint64(b[16:])), Data: b[segmentHead:],
		})
	case kind == pieceEnd && len(b) == 8:
		c.done = true
		return errors.Join(c.into.Log.Finish(versionlog.LSN(le.Uint64(b))), c.into.Index.Flush(), c.close())
	case kind == pieceFailed:
		return errs.New(errs.Unavailable, "it cannot send it, its log says why")
	}
	return errs.New(errs.Corrupt, "a piece of the state of kind %d in %d bytes", kind, len(b))
}

func decodeRows(b []byte) (rows []index.Change, err error) {
	d := codec.NewDecoder(b)
	for d.Len() > 0 {
		rows = append(rows, index.Change{Key: d.Bytes(len(b)), Value: d.Bytes(len(b))})
	}
	if !d.Done() {
		return nil, errs.New(errs.Corrupt, "rows of the index are cut")
	}
	return rows, nil
}

func (c *copying) close() error {
	if c.into == nil {
		return nil
	}
	into := c.into
	c.into = nil
	return errors.Join(into.Log.Close(), into.Index.Close())
}

func (c *copying) giveUp() {
	into := c.into
	_ = c.close() // the next attempt begins with nothing
	if into != nil && into.Discard != nil {
		into.Discard()
	}
}

// giveUpCopy ends a transfer to this node, if there is one.
func (n *Node) giveUpCopy() {
	if c := n.copying; c != nil {
		c.ask(n, noPiece) // else the source keeps all that for it until the link breaks
		if n.copying, n.leaving = nil, c; !c.busy {
			n.leaveCopy()
		}
	}
}

// leaveCopy closes what a transfer that was given up has opened.
func (n *Node) leaveCopy() {
	c := n.leaving
	n.cfg.Work(func() {
		c.giveUp()
		n.post(event{kind: copyLeft})
	})
}

// onCopyLeft begins anew with whom the log is fetched from.
func (n *Node) onCopyLeft() {
	n.leaving = nil
	n.fetchAgain()
}

func (n *Node) lostCopySource(peer ids.NodeID) {
	if n.copying != nil && n.copying.from == peer {
		n.giveUpCopy()
	}
}

// tickCopy tries again after a transfer has failed.
func (n *Node) tickCopy() {
	if n.copyAfter > 0 && n.cfg.Monotonic() >= n.copyAfter {
		n.copyAfter = 0
		n.fetchAgain()
	}
}

// fetchAgain asks for the rest of the log; the answer may be that there is only the whole state to be had.
func (n *Node) fetchAgain() {
	if f := n.fetching; f != nil && f.order < len(n.orders) {
		n.askNext()
	}
}

// endTransfers ends those under way when the node does. Nothing works beside the steps any more.
func (n *Node) endTransfers() {
	for _, s := range n.sent {
		s.close()
	}
	for _, s := range n.sending {
		s.close()
	}
	for _, c := range []*copying{n.copying, n.leaving} {
		if c != nil {
			c.giveUp()
		}
	}
}
