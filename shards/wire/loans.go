package wire

import (
	"dfs/internal/leaf/checksum"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// MaxLoans bounds the pieces that one move borrows in its destination; see package move.
const MaxLoans = 1 << 17

// A LoanCheck asks the destination of a move to read borrowed pieces. The reply has a byte for each
// piece, which is LoanIntact if the piece exists and has its checksum.
type LoanCheck struct {
	Sub   ids.Subgroup
	First uint64         // the number of the first piece
	Sums  []checksum.Sum // of the pieces from First on
}

// LoanIntact is the reply for a piece that the move may use.
const LoanIntact = 1

// Encode returns the encoding of the request.
func (c LoanCheck) Encode() []byte {
	b := codec.AppendUvarints(nil, uint64(c.Sub), c.First, uint64(len(c.Sums)))
	for _, sum := range c.Sums {
		b = sum.Append(b)
	}
	return b
}

// DecodeLoanCheck is the inverse of LoanCheck.Encode. It fails with errs.Invalid.
func DecodeLoanCheck(b []byte) (LoanCheck, error) {
	d := codec.NewDecoder(b)
	c := LoanCheck{Sub: ids.Subgroup(d.Uint32()), First: d.Uvarint()}
	c.Sums = codec.List(d.Count(MaxLoans), func() checksum.Sum { return checksum.Read(&d) })
	if !d.Done() {
		return LoanCheck{}, errs.New(errs.Invalid, "malformed list of borrowed pieces")
	}
	return c, nil
}
