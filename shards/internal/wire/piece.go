package wire

import (
	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/versionlog"
)

// A Piece is one step of a state transfer. The source sends the index, then the log's segment
// files, then the end of the log.
type Piece struct {
	Kind    PieceKind
	Rows    []index.Change   // for PieceRows; keys and values have uvarint length prefixes
	Segment versionlog.Piece // for PieceSegment and PieceKept
	End     versionlog.LSN   // for PieceEnd
}

// MaxPieces is the greatest number of pieces that a source sends before the receiver has stored them.
const MaxPieces = 8

// PieceKind tells which field of a Piece is set.
type PieceKind byte

// The kinds of pieces.
const (
	PieceRows    PieceKind = 0
	PieceSegment PieceKind = 1
	PieceEnd     PieceKind = 2
	PieceFailed  PieceKind = 3 // the source cannot continue
	PieceKept    PieceKind = 4 // the receiver has this segment already
)

// EncodePiece returns p in a new buffer.
func EncodePiece(p Piece) []byte { return AppendPiece(nil, p) }

// AppendPiece appends the encoding of p to b.
func AppendPiece(b []byte, p Piece) []byte {
	e := encoder(append(b, byte(p.Kind)))
	switch p.Kind {
	case PieceRows:
		for _, row := range p.Rows {
			e = AppendRow(e, row.Key, row.Value)
		}
	case PieceSegment:
		s := p.Segment
		e = e.u64(s.Number).u64(uint64(s.Size)).u64(uint64(s.Off)).rest(s.Data)
	case PieceKept:
		e = e.u64(p.Segment.Number).u64(uint64(p.Segment.Size))
	case PieceEnd:
		e = e.u64(uint64(p.End))
	}
	return e
}

// AppendRow adds a row to an encoded piece of kind PieceRows.
func AppendRow(piece, key, value []byte) []byte {
	return codec.AppendBytes(codec.AppendBytes(piece, key), value)
}

// DecodePiece parses a piece, or fails with errs.Corrupt. The result aliases b. It is separate from
// Decode so that the receiver can parse rows off its event loop.
func DecodePiece(b []byte) (Piece, error) {
	d := decoder{codec.NewDecoder(b)}
	p := Piece{Kind: PieceKind(d.Byte())}
	switch p.Kind {
	case PieceRows:
		for d.Len() > 0 {
			p.Rows = append(p.Rows, index.Change{Key: d.Bytes(len(b)), Value: d.Bytes(len(b))})
		}
	case PieceSegment:
		p.Segment = versionlog.Piece{Number: d.u64(), Size: int64(d.u64()), Off: int64(d.u64()), Data: d.rest()}
	case PieceKept:
		p.Segment = versionlog.Piece{Number: d.u64(), Size: int64(d.u64()), Kept: true}
	case PieceEnd:
		p.End = versionlog.LSN(d.u64())
	}
	if p.Kind > PieceKept || !d.Done() {
		return Piece{}, errs.New(errs.Corrupt, "malformed state transfer piece of kind %d, %d bytes", p.Kind, len(b))
	}
	return p, nil
}
