package move

import (
	"bytes"
	"context"
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/gateway"
	"dfs/shards/group"
	"dfs/shards/statemachine"
	"dfs/shards/wire"
)

// Suppose that thirty files share one disk image, and that their shards reach a group in five moves. If
// each move brought the image along, the group would store it five times, and a cluster that keeps growing
// would end up with thirty. So before a move copies anything, it looks for the shared data in the
// destination, and borrows what it finds. The moved rows then refer to the borrowed data as if the move had
// imported that data. A move has at most wire.MaxLoans loans, which take some tens of MiB, and copies
// the other data.

const (
	// firstLoan is the number of the first borrowed piece. An imported piece is numbered by the
	// position of its record in the source's log (LSN), which is always lower.
	firstLoan = 1 << 62
	// loanBytes is about the size of a loan in a group.Borrow.
	loanBytes = 64
	// scanPageRows is the number of rows of the destination that one request asks for.
	scanPageRows = 1024
)

// A loan is data that a current row of the destination refers to.
type loan struct {
	statemachine.DataID
	sub   ids.Subgroup
	row   group.Row
	piece uint64 // 0 unless the destination keeps the data for the move
}

// loans has the loans of a move. The zero value has none.
type loans struct {
	lender statemachine.Lender
	// byWrite has a key for each write whose data the moving subgroups have got by a copy.
	byWrite map[statemachine.WriteID][]*loan
}

// find returns the place of a row's data in a borrowed piece, if there is one.
func (ls *loans) find(sub ids.Subgroup, row group.Row) (statemachine.DataRef, bool) {
	if len(ls.byWrite) == 0 || row.Deleted {
		return statemachine.DataRef{}, false
	}
	if id, ok := ls.lender.Identify(sub, row.Key, row.Value); ok {
		for _, l := range ls.byWrite[id.Write] {
			if l.piece != 0 && l.Contains(id) {
				return statemachine.DataRef{LSN: l.piece, Off: id.Off - l.Off, Len: id.Len}, true
			}
		}
	}
	return statemachine.DataRef{}, false
}

// offer returns a new loan if a row of the destination has data that the move wants, and otherwise nil.
func (ls *loans) offer(sub ids.Subgroup, row group.Row) *loan {
	id, ok := ls.lender.Identify(sub, row.Key, row.Value)
	known, wanted := ls.byWrite[id.Write]
	if !ok || !wanted || slices.ContainsFunc(known, func(l *loan) bool { return l.Contains(id) }) {
		return nil
	}
	l := &loan{DataID: id, sub: sub, row: group.Row{Key: bytes.Clone(row.Key), Value: bytes.Clone(row.Value)}}
	ls.byWrite[id.Write] = append(known, l)
	return l
}

// borrow fills m.loans. It sends no request unless a row of the moving subgroups shares its data as
// the result of a copy.
func (m *transfer) borrow(ctx context.Context) error {
	lender, ok := m.source.Application().(statemachine.Lender)
	// Borrowing needs the owner of subgroup 0 (dropErased). If an earlier attempt has sealed the
	// source, callers are waiting, and the move must not also wait for that third group.
	if !ok || m.sealed {
		return nil
	}
	m.loans = loans{lender: lender, byWrite: map[statemachine.WriteID][]*loan{}}
	var borrower *export // holds the pieces for all subgroups of the move
	for _, e := range m.exports {
		m.source.Index.Values(e.sub, nil, nil, func(key, value []byte) bool {
			if id, ok := lender.Identify(e.sub, key, value); ok && id.Copied {
				m.loans.byWrite[id.Write] = nil
				borrower = e
			}
			return len(m.loans.byWrite) < wire.MaxLoans && ctx.Err() == nil
		})
	}
	if borrower == nil {
		return nil
	}
	offered, err := m.scanDestination(ctx)
	if err != nil || len(offered) == 0 {
		return err
	}
	for batch := range slices.Chunk(offered, 1+m.mover.importBytes()/8/loanBytes) {
		if err := borrower.take(ctx, batch); err != nil {
			return err
		}
	}
	if err = m.dropErased(ctx, offered); errs.KindOf(err) == errs.Moved {
		// Subgroup 0 is moving too, and its move may have to wait for this move. So copy the data
		// instead of waiting.
		m.loans = loans{}
		err = nil
	}
	return err
}

// scanDestination offers the current rows of the destination's shards to m.loans.
func (m *transfer) scanDestination(ctx context.Context) (offered []*loan, _ error) {
	for sub := ids.Subgroup(1); int(sub) <= m.mover.Router.DataShards(); sub++ {
		q := wire.Request{Verb: wire.VerbScan, Sub: sub, At: hlc.Latest, Limit: scanPageRows}
		for len(offered) < wire.MaxLoans {
			p, err := m.mover.Router.Direct(m.To).Ask(ctx, q)
			if errs.KindOf(err) == errs.Moved {
				break // another group has this shard
			} else if err != nil {
				return nil, err
			}
			for _, row := range p.Rows {
				if l := m.loans.offer(sub, row); l != nil {
					offered = append(offered, l)
				}
			}
			if !p.More || len(p.Rows) == 0 {
				break
			}
			q.Key = append(bytes.Clone(p.Rows[len(p.Rows)-1].Key), 0)
		}
	}
	return offered, nil
}

// take makes the destination keep the data of the loans whose rows have not changed since the scan.
// It then sets loan.piece for each loan whose data the destination can read.
func (e *export) take(ctx context.Context, batch []*loan) error {
	step := e.step(group.Borrow)
	for i, l := range batch {
		step.Pieces = append(step.Pieces, group.Piece{LSN: firstLoan + e.seq*2*wire.MaxLoans + uint64(i), With: l.sub})
		step.Rows = append(step.Rows, l.row)
	}
	p, err := e.mover.Router.Direct(e.To).Control(ctx, e.sub, step.Encode(), nil, false)
	if err != nil {
		return err
	}
	e.seq++
	// The Borrow must be durable before dropErased looks for erasures. Otherwise a crash could undo
	// the Borrow, and a delayed repetition could take effect after that check.
	if err := e.mover.Router.Direct(e.To).Sync(ctx, p.Version); err != nil {
		return err
	}
	check := wire.LoanCheck{Sub: e.sub, First: step.Pieces[0].LSN}
	for _, l := range batch {
		ref, _ := e.source.Application().Reference(l.sub, l.row.Key, l.row.Value)
		check.Sums = append(check.Sums, ref.Sum)
	}
	readable, err := e.mover.Router.Call(ctx, e.To, gateway.CheckLoansMethod, check.Encode())
	for i, l := range batch {
		if i < len(readable) && readable[i] == wire.LoanIntact {
			l.piece = step.Pieces[i].LSN
			e.importers[l.piece] = e.sub
		}
	}
	return err
}

// dropErased gives up the loans whose data a replica may have erased although their rows exist. For
// example, a purge destroys the data of a file, but the rows remain while the file is open. A row
// of subgroup 0 records such a decision (ErasureKey). An erasure that is decided after this check
// is harmless: it finds the borrowed pieces, and spares them.
func (m *transfer) dropErased(ctx context.Context, taken []*loan) error {
	root, _ := m.mover.Router.Locate(ids.Namespace)
	latest, err := m.mover.Router.Direct(root).Ask(ctx, wire.Request{Verb: wire.VerbReadLatest, Sub: ids.Namespace})
	if err != nil {
		return err
	}
	erased := map[string]bool{}
	for _, l := range taken {
		key := m.loans.lender.ErasureKey(l.sub, l.row.Key)
		if _, known := erased[string(key)]; !known {
			q := wire.Request{Verb: wire.VerbGet, Sub: ids.Namespace, At: latest.At, Key: key}
			p, err := m.mover.Router.Direct(root).Ask(ctx, q)
			if err != nil {
				return err
			}
			erased[string(key)] = len(p.Rows) > 0
		}
		if erased[string(key)] {
			l.piece = 0
		}
	}
	return nil
}
