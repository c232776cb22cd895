package transfer

import (
	"errors"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/internal/wire"
	"dfs/versionlog"
)

var errSourceFailed = errs.New(errs.Unavailable, "the source has no intact state to send; see its log")

// incoming is one attempt to receive a peer's state.
type incoming struct {
	from       ids.NodeID
	forRebuild bool
	onFailed   func(error) // set if forRebuild is

	id       uint64
	received uint64   // number of pieces
	queue    [][]byte // pieces that wait to be stored
	bytes    int64    // of the stored pieces, including the segments that were kept
	storing  bool     // store is running in the background and owns the fields below

	log      *versionlog.Import // opened for the first piece; nil again once closed
	index    index.KV
	stored   uint64 // number of pieces
	reached  uint64 // 1 + the number of the last segment of which a piece has arrived, or 0
	offered  uint64 // number of segments whose checksums have been computed
	complete bool
	failure  error // of the last store
}

// A receipt is the result of storing a piece.
type receipt struct {
	bytes    int64
	report   wire.StateReq
	unsynced *versionlog.Import // set if a segment has ended, and should be synced
}

// store writes an encoded piece to the staging.
func (t *incoming) store(b []byte, staging Staging) (r receipt, err error) {
	piece, err := wire.DecodePiece(b)
	if err != nil {
		return r, err
	}
	if piece.Kind == wire.PieceFailed {
		return r, errSourceFailed
	}
	if t.log == nil {
		dir, kv, err := staging.Open(t.from)
		if err != nil {
			return r, err
		}
		t.log = versionlog.NewImport(dir)
		t.index = kv
	}
	r.bytes = int64(len(b))
	switch piece.Kind {
	case wire.PieceRows:
		err = t.index.Apply(piece.Rows)
	case wire.PieceSegment, wire.PieceKept:
		if piece.Segment.Kept {
			r.bytes = piece.Segment.Size
		}
		if piece.Segment.Off == 0 {
			r.unsynced = t.log
		}
		t.reached = piece.Segment.Number + 1
		err = t.log.Put(piece.Segment)
	case wire.PieceEnd:
		err = errors.Join(t.log.Finish(piece.End), t.index.Flush(), t.close())
		t.complete = err == nil
		return r, err
	}
	if err != nil {
		return r, err
	}
	t.stored++
	r.report, err = t.report()
	return r, err
}

// report returns the request that tells the source of the stored pieces.
//
// The request carries the checksums of all kept segments that the source could now reach. The first
// piece has rows, and no piece spans two segments, so piece n belongs at most to segment n-1. The
// source thus never waits for a checksum, and neither node reads far ahead of the other.
func (t *incoming) report() (wire.StateReq, error) {
	m := wire.StateReq{ID: t.id, Seq: t.stored, Intact: t.forRebuild}
	first := t.offered
	for ; t.offered < t.stored+wire.MaxPieces-1; t.offered++ {
		sum, err := t.log.Sum(t.offered)
		if errs.KindOf(err) == errs.NotFound {
			t.offered = allOffered
			break
		}
		if err != nil {
			return m, err
		}
		m.KeptFrom = first
		m.Kept = append(m.Kept, sum)
	}
	return m, nil
}

// allOffered is the value of incoming.offered after the last kept segment.
const allOffered = 1<<64 - 1

// close closes the files, if they are open.
func (t *incoming) close() error {
	log := t.log
	if log == nil {
		return nil
	}
	t.log = nil
	return errors.Join(log.Close(), t.index.Close())
}
