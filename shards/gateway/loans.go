package gateway

import (
	"context"
	"slices"

	"dfs/shards/group"
	"dfs/shards/wire"
)

// CheckLoansMethod is the method of CheckLoans, which every Gateway serves.
const CheckLoansMethod = "router.checkLoans"

// CheckLoans is the Handler that reads borrowed pieces in the destination. Otherwise a move could give up a
// good copy for one that has decayed unnoticed. The request is a wire.LoanCheck.
func CheckLoans(ctx context.Context, replica *group.Replica, request []byte) (reply []byte, _ error) {
	c, err := wire.DecodeLoanCheck(request)
	if err != nil {
		return nil, err
	}
	// Do not wait for the repair of a damaged piece. A repair may wait without limit for an absent
	// replica, and the move can copy the source's data instead.
	noWait, cancel := context.WithCancel(ctx)
	cancel()
	var buf []byte
	read := func(lsn uint64, off int, p []byte) error { return replica.Engine.Data().ReadData(noWait, lsn, off, p) }
	for i := 0; i < len(c.Sums) && ctx.Err() == nil; i++ {
		ref, exists := replica.Piece(c.Sub, c.First+uint64(i))
		ref.Sum = c.Sums[i]
		buf = slices.Grow(buf[:0], ref.Len)[:ref.Len]
		intact := exists && read(ref.LSN, ref.Off, buf) == nil && replica.CheckData(ref, buf, read) == nil
		reply = append(reply, 0)
		if intact {
			reply[i] = wire.LoanIntact
		}
	}
	return reply, nil
}
