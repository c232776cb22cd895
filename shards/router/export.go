package router

import (
	"context"
	"maps"
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/statemachine"
	"dfs/versionlog/record"
)

// An export copies one subgroup to the destination of a move, in rounds. Garbage collection of the
// source continues meanwhile: it removes only what no retained timestamp shows.
type export struct {
	*mover
	sub   ids.Subgroup
	dirty *group.DirtySet

	upTo        hlc.Timestamp   // the destination has all versions up to here; 0 before the first round
	records     map[uint64]bool // the records to which rows of this subgroup may refer in the destination
	unversioned map[string]bool // keys that only the last round copies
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
	if borrowed, ok := e.loans.find(e.sub, row); ok {
		row.Value = app.Relocate(e.sub, row.Key, row.Value, borrowed)
	}
	ref, ok := app.Reference(e.sub, row.Key, row.Value)
	if ok && ref.Len > 0 && !row.Deleted && !e.records[ref.LSN] {
		if exists, err := e.addRecord(ctx, ref); !exists {
			return err
		}
	}
	e.rows, e.rowBytes = append(e.rows, row), e.rowBytes+16+len(row.Key)+len(row.Value)
	if e.rowBytes >= e.router.cfg.ImportBytes/8 {
		return e.flush(ctx)
	}
	return nil
}

// addRecord adds all data of a record, so that the rows which share it do so in the destination
// too, in whichever subgroups of the move they are. It returns false if it fails, or if the record is
// gone because only garbage refers to it.
func (e *export) addRecord(ctx context.Context, ref statemachine.DataRef) (exists bool, err error) {
	if first, ok := e.importers[ref.LSN]; ok { // its Import was flushed at the end of its turn
		e.addPiece(group.Piece{LSN: ref.LSN, With: first})
		return true, nil
	}
	read := func(lsn uint64, off int, p []byte) error {
		return e.router.dataReader(ctx, e.source)([]shards.DataRange{{LSN: lsn, Off: off, P: p}})
	}
	size := int(e.source.Engine.Data().DataLen(ref.LSN))
	if size == 0 { // reading repairs corrupt metadata
		if err := read(ref.LSN, ref.Off, make([]byte, 1)); err != nil {
			return false, unlessCollected(err)
		}
		size = int(e.source.Engine.Data().DataLen(ref.LSN))
	}
	if len(e.data)+size > e.router.cfg.ImportBytes {
		if err := e.flush(ctx); err != nil {
			return false, err
		}
	}
	buf := make([]byte, size)
	if err = read(ref.LSN, 0, buf); errs.KindOf(err) == errs.Stale { // some blocks were collected
		clear(buf)
		err = nil
		for off := 0; off < size && err == nil; off += record.BlockSize {
			err = unlessCollected(read(ref.LSN, off, buf[off:min(off+record.BlockSize, size)]))
		}
	}
	if err != nil {
		return false, err
	}
	// With this padding, a piece can be erased completely while its neighbours are in use.
	buf = append(buf, make([]byte, (record.MinErase-size%record.MinErase)%record.MinErase)...)
	e.addPiece(group.Piece{LSN: ref.LSN, Len: len(buf)})
	e.data, e.importers[ref.LSN] = append(e.data, buf...), e.sub
	return true, nil
}

func (e *export) addPiece(p group.Piece) {
	e.pieces, e.records[p.LSN], e.rowBytes = append(e.pieces, p), true, e.rowBytes+16
}

// unlessCollected returns nil if err means that the data was garbage-collected.
func unlessCollected(err error) error {
	if errs.KindOf(err) == errs.Stale {
		return nil
	}
	return err
}

// flush submits the next Import, unless it is empty.
func (e *export) flush(ctx context.Context) error {
	if len(e.rows)+len(e.pieces) == 0 {
		return nil
	}
	step := e.step(group.Import)
	step.Pieces, step.Rows = e.pieces, e.rows
	if _, err := e.router.control(ctx, e.To, e.sub, step.Encode(), e.data, e.sealed); err != nil {
		return err
	}
	e.seq++
	e.copied += int64(len(e.data) + e.rowBytes)
	e.pieces, e.data, e.rows, e.rowBytes = nil, nil, nil, 0
	e.progress(e.copied)
	return nil
}
