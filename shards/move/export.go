package move

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sort"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/statemachine"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// An export copies one subgroup to the destination of a move, in rounds. The source's garbage
// collection may continue meanwhile, because it removes only versions that no read at a retained
// timestamp can see (RT6).
type export struct {
	*transfer
	sub   ids.Subgroup
	dirty *group.DirtySet

	upTo        hlc.Timestamp   // the destination has all versions up to here; 0 before the first round
	records     map[uint64]bool // the records to which rows of this subgroup may refer in the destination
	unversioned map[string]bool // keys without history, such as locks; the last round copies them
	seq         uint64          // imports so far

	// The next Import.
	pieces   []group.Piece
	data     []byte
	rows     []group.Row
	rowBytes int
}

func (e *export) step(action group.Action) group.Step {
	return group.Step{Action: action, Move: e.ID, Attempt: e.attempt, Seq: e.seq}
}

// copyUpTo copies the versions up to a timestamp that the destination lacks.
func (e *export) copyUpTo(ctx context.Context, upTo hlc.Timestamp, last bool) error {
	keys := group.AllKeys(e.source.Index, e.sub, nil, nil)
	if changed, complete := e.dirty.Keys(e.upTo); complete && e.upTo != 0 {
		keys = slices.Values(changed)
	}
	for key := range keys {
		if err := e.copyKey(ctx, key, upTo); err != nil {
			return err
		}
	}
	e.dirty.Forget(upTo)
	e.upTo = upTo
	if last {
		if err := e.copyUnversioned(ctx); err != nil {
			return err
		}
	}
	return e.flush(ctx)
}

// copyKey copies the versions of a key in (e.upTo, upTo].
func (e *export) copyKey(ctx context.Context, key []byte, upTo hlc.Timestamp) error {
	if e.source.Application().Unversioned(e.sub, key) {
		e.unversioned[string(key)] = true
		return nil
	}
	for row := range group.Versions(e.source.Index, e.sub, key, e.upTo, upTo) {
		if err := e.addRow(ctx, row); err != nil {
			return err
		}
	}
	return nil
}

func (e *export) copyUnversioned(ctx context.Context) error {
	for _, key := range slices.Sorted(maps.Keys(e.unversioned)) {
		if value, ok := e.source.Index.At(e.sub, hlc.Latest).Get([]byte(key)); ok {
			if err := e.addRow(ctx, group.Row{Key: []byte(key), Value: value, Since: e.upTo}); err != nil {
				return err
			}
		}
	}
	return nil
}

// addRow adds a row to the next Import, after the data that it refers to.
func (e *export) addRow(ctx context.Context, row group.Row) error {
	app := e.source.Application()
	if ref, ok := app.Reference(e.sub, row.Key, row.Value); ok && ref.Len > 0 && !row.Deleted {
		moved, err := e.addData(ctx, row, ref)
		if errors.Is(err, errErased) {
			// The row is garbage, or belongs to a file that was purged while it was open. Keep the
			// row, with a reference that cannot be read. Without the row, the file would have a
			// hole, and a read would return zeros instead of an error.
			moved = statemachine.DataRef{LSN: record.Nowhere, Len: ref.Len}
		} else if err != nil {
			return err
		}
		if moved != ref {
			row.Value = app.Relocate(e.sub, row.Key, row.Value, moved)
		}
	}
	e.rows = append(e.rows, row)
	e.rowBytes = e.rowBytes + 16 + len(row.Key) + len(row.Value)
	if e.rowBytes >= e.mover.importBytes()/8 {
		return e.flush(ctx)
	}
	return nil
}

// errErased means that the source no longer has the data of a row. The log reports erased data as
// errs.Stale. But addData may also flush an Import, which can fail with errs.Stale too, and that
// failure must end the attempt.
var errErased = errors.New("the data is erased")

// asErased converts the error of a read of the log. It returns errErased if the data is erased, and
// otherwise err.
func asErased(err error) error {
	if errs.KindOf(err) == errs.Stale {
		return errErased
	}
	return err
}

// addData adds the piece that has the data of a row, and returns the reference that the destination gets in place of
// ref. It fails with errErased if the source has erased any of that data.
func (e *export) addData(ctx context.Context, row group.Row, ref statemachine.DataRef) (statemachine.DataRef, error) {
	read := func(lsn uint64, off int, p []byte) error {
		return e.mover.Router.Gateway().DataReader(ctx, e.source)([]shards.DataRange{{LSN: lsn, Off: off, P: p}})
	}
	moved, isBorrowed := e.loans.find(e.sub, row)
	if !isBorrowed {
		moved = ref
	}
	if ref.LSN == record.Nowhere {
		return moved, errErased
	}
	err := e.addRecord(ctx, moved, read)
	if err != nil {
		return moved, err
	}
	erased := e.erased[moved.LSN]
	if overlaps(erased, moved.Off, moved.Off+moved.Len) {
		return moved, errErased
	}
	// A row's checksum may also cover margins: bytes of the same write before and after the row's
	// data. A borrowed or partly erased piece may lack the margins, and the destination would then
	// find the data corrupt. So the row gets a checksum of exactly its data.
	if from, to := moved.Summed(); isBorrowed || overlaps(erased, from, to) {
		moved.Sum, err = e.source.ExactSum(ref, read)
	}
	return moved, asErased(err)
}

// overlaps reports whether any of some ascending ranges has a byte of [from, to).
func overlaps(ranges []record.Range, from, to int) bool {
	i := sort.Search(len(ranges), func(i int) bool { return ranges[i].To > from })
	return i < len(ranges) && ranges[i].From < to
}

// addRecord adds all data of a record as one piece, once for the whole move. Rows that share the
// record in the source thus share the piece in the destination, even if they are in different
// subgroups. addRecord fails with errErased if the record is gone.
func (e *export) addRecord(ctx context.Context, ref statemachine.DataRef, read group.ReadFunc) error {
	if e.records[ref.LSN] {
		return nil
	}
	// Another subgroup may have brought the piece. The destination then has it already, because
	// each export flushes its Import before the next export runs.
	if first, ok := e.importers[ref.LSN]; ok {
		e.addPiece(group.Piece{LSN: ref.LSN, With: first})
		return nil
	}
	info, err := e.source.DataInfo(ref, read)
	if err != nil {
		return asErased(err)
	}
	if len(e.data)+info.Len > e.mover.importBytes() {
		if err := e.flush(ctx); err != nil {
			return err
		}
	}
	buf := make([]byte, info.Len)
	err = read(ref.LSN, 0, buf)
	if errors.Is(err, versionlog.ErrErased) {
		// The log has overwritten the erased ranges with tombstones, which have the same checksum
		// as the data that they replace. The destination would take a tombstone for valid data. So
		// send zeros, and remember the ranges, to which addData lets no row refer.
		e.erased[ref.LSN] = info.Tombstone.Ranges(buf)
		for _, r := range e.erased[ref.LSN] {
			clear(buf[r.From:r.To])
		}
	} else if err != nil {
		return asErased(err)
	}
	// The log cannot erase less than record.MinErase bytes. With this padding, the destination can
	// erase a piece completely while its neighbours are in use.
	buf = append(buf, make([]byte, (record.MinErase-info.Len%record.MinErase)%record.MinErase)...)
	e.addPiece(group.Piece{LSN: ref.LSN, Len: len(buf)})
	e.data = append(e.data, buf...)
	e.importers[ref.LSN] = e.sub
	return nil
}

func (e *export) addPiece(p group.Piece) {
	e.pieces = append(e.pieces, p)
	e.records[p.LSN] = true
	e.rowBytes += 16
}

// flush submits the next Import, unless it is empty.
func (e *export) flush(ctx context.Context) error {
	if len(e.rows)+len(e.pieces) == 0 {
		return nil
	}
	step := e.step(group.Import)
	step.Pieces = e.pieces
	step.Rows = e.rows
	if _, err := e.mover.Router.Direct(e.To).Control(ctx, e.sub, step.Encode(), e.data, e.sealed); err != nil {
		return err
	}
	e.seq++
	e.copied += int64(len(e.data) + e.rowBytes)
	e.pieces = nil
	e.data = nil
	e.rows = nil
	e.rowBytes = 0
	e.progress(e.copied)
	return nil
}
