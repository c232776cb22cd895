package group

import (
	"math"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/statemachine"
	"dfs/versionlog/record"
)

// dropRows is the number of rows that one Drop deletes. The group applies no other operation
// meanwhile, so a large subgroup takes many Drops.
const dropRows = 2048

// applyStep executes one step of a move.
func (m *Machine) applyStep(
	tx *index.Tx, sub ids.Subgroup, at hlc.Timestamp, step *Step, data statemachine.DataRef,
) (errs.Kind, []byte) {
	w := tx.Writer(system, at)
	s := getShard(w, m.id, sub)
	if step.Action == Revive {
		return m.revive(tx, sub, at, step, &s), nil
	}
	if step.Move < s.move {
		return errs.Stale, nil
	}
	kind := errs.Invalid
	body := []byte(nil)
	before := s
	switch step.Action {
	case Begin:
		kind = m.begin(tx, sub, at, step, &s)
	case Import, Borrow, Complete:
		kind = m.receive(tx, sub, at, step, &s, data)
	case Seal:
		kind = m.seal(w, step, &s)
	case Activate:
		kind = m.activate(tx, sub, at, step, &s)
	case Unseal:
		kind = m.unseal(tx, sub, at, step, &s)
	case Rewind:
		kind = m.rewind(tx, sub, at, step, &s)
	case Drop, Discard:
		kind, body = m.drop(tx, sub, at, step, &s)
	}
	// A repeated Seal does not write the row again, because rewind needs the timestamp of the first
	// Seal.
	if kind == errs.OK && (s != before || s.state != Sealed) {
		putNumbers(w, subKey(tableShard, sub), uint64(s.state), s.move, s.attempt, s.seq)
		if s.state != Owned {
			m.publish(sub, s.state)
		}
	}
	return kind, body
}

// publish makes a state visible to readers. While the engine replays its log there are no readers,
// and NewReplica publishes the final states.
func (m *Machine) publish(sub ids.Subgroup, s ShardState) {
	if m.states == nil {
		return
	}
	if old := ShardState(m.states[sub].Swap(uint32(s))); old != Owned && s == Owned {
		m.owned.Add(1)
	} else if old == Owned && s != Owned {
		m.owned.Add(-1)
	}
}

func (m *Machine) begin(tx *index.Tx, sub ids.Subgroup, at hlc.Timestamp, step *Step, s *shard) errs.Kind {
	same := step.Move == s.move
	switch {
	case same && (s.state == Received || s.state == Owned):
		return errs.Exists
	case same && s.state == Incoming && step.Attempt == s.attempt:
		return errs.OK
	case s.state == Owned, same && step.Attempt < s.attempt:
		return errs.Stale
	case s.state != Absent:
		return errs.NotEmpty
	}
	// The mover repeats Drop until one replica reports that nothing is left. Another replica may
	// have collected less garbage, and still have rows. Those rows must not become part of the new
	// copy.
	m.clear(tx, sub, at, math.MaxInt)
	*s = shard{state: Incoming, move: step.Move, attempt: step.Attempt}
	return errs.OK
}

// receive executes Import, Borrow and Complete (GR4).
func (m *Machine) receive(
	tx *index.Tx, sub ids.Subgroup, at hlc.Timestamp, step *Step, s *shard, data statemachine.DataRef,
) errs.Kind {
	switch {
	case step.Action == Complete && step.Move == s.move && (s.state == Received || s.state == Owned):
		return errs.OK // a complete copy from any attempt will do
	case step.Move != s.move || step.Attempt != s.attempt || step.Seq > s.seq:
		return errs.Stale
	case step.Seq < s.seq:
		return errs.OK // a repetition
	case s.state != Incoming:
		return errs.Stale
	}
	switch step.Action {
	case Complete:
		s.state = Received
	case Borrow:
		m.borrow(tx, sub, at, step)
	case Import:
		if !m.importRows(tx, sub, at, step, data) {
			return errs.Stale
		}
	}
	s.seq++
	return errs.OK
}

// borrow executes Borrow. It reads only current rows. The replicas may have collected different
// parts of history, so a read of history could make them diverge.
func (m *Machine) borrow(tx *index.Tx, sub ids.Subgroup, at hlc.Timestamp, step *Step) {
	lender, lends := m.Application.(statemachine.Lender)
	own := tx.Writer(system, at)
	for i, row := range step.Rows {
		p := step.Pieces[i]
		if !lends || getShard(own, m.id, p.With).state != Owned {
			continue
		}
		value, _ := tx.Reader(p.With).Get(row.Key)
		wanted, _ := lender.Identify(p.With, row.Key, row.Value)
		if found, ok := lender.Identify(p.With, row.Key, value); ok && found == wanted {
			ref, _ := m.Reference(p.With, row.Key, value)
			putPiece(own, sub, p.LSN, ref)
		}
	}
}

// importRows executes an Import. If the step shares a piece that the other subgroup no longer has,
// importRows changes nothing and returns false.
func (m *Machine) importRows(
	tx *index.Tx, sub ids.Subgroup, at hlc.Timestamp, step *Step, data statemachine.DataRef,
) bool {
	pieces := tx.Writer(system, at)
	off := 0
	places := make([]statemachine.DataRef, len(step.Pieces))
	for i, p := range step.Pieces {
		places[i] = statemachine.DataRef{LSN: data.LSN, Off: off, Len: p.Len}
		off += p.Len
		if p.With != 0 {
			value, ok := pieces.Get(pieceKey(p.With, p.LSN))
			// An LSN is a position in the log of one replica. Another attempt may have read another
			// replica of the source, where the same LSN means other data.
			other := getShard(pieces, m.id, p.With)
			if !ok || other.move != step.Move || other.attempt != step.Attempt {
				return false
			}
			places[i] = decodePiece(value)
		}
	}
	for i, place := range places {
		putPiece(pieces, sub, step.Pieces[i].LSN, place)
	}
	for _, row := range step.Rows {
		m.importRow(tx.Backdated(sub, at, row.Since), pieces, sub, row)
	}
	return true
}

func (m *Machine) importRow(w index.Writer, pieces index.Reader, sub ids.Subgroup, row Row) {
	if row.Deleted {
		w.Delete(row.Key)
		return
	}
	if ref, ok := m.Reference(sub, row.Key, row.Value); ok && ref.Len > 0 && ref.LSN != record.Nowhere {
		value, _ := pieces.Get(pieceKey(sub, ref.LSN))
		piece := decodePiece(value)
		ref.LSN = piece.LSN
		ref.Off = piece.Off + ref.Off
		row.Value = m.Relocate(sub, row.Key, row.Value, ref)
	}
	if m.Unversioned(sub, row.Key) {
		w.PutUnversioned(row.Key, row.Value)
	} else {
		w.Put(row.Key, row.Value)
	}
}

func (m *Machine) seal(w index.Writer, step *Step, s *shard) errs.Kind {
	switch {
	case s.state == Sealed && step.Move == s.move:
		return errs.OK
	case s.state != Owned || step.Move == s.move:
		return errs.Stale
	}
	*s = shard{state: Sealed, move: step.Move}
	m.seals++
	putNumbers(w, []byte{tableSeals}, m.seals)
	return errs.OK
}

func (m *Machine) activate(tx *index.Tx, sub ids.Subgroup, at hlc.Timestamp, step *Step, s *shard) errs.Kind {
	if step.Move != s.move || s.state != Received && s.state != Owned {
		return errs.Stale
	}
	m.own(tx, sub, at, s)
	return errs.OK
}

func (m *Machine) unseal(tx *index.Tx, sub ids.Subgroup, at hlc.Timestamp, step *Step, s *shard) errs.Kind {
	if s.state != Owned && (s.state != Sealed || step.Move != s.move) {
		return errs.Stale
	}
	s.move = step.Move
	m.own(tx, sub, at, s)
	return errs.OK
}

// own makes the group the owner of a subgroup. It does nothing if the group is the owner already.
func (m *Machine) own(tx *index.Tx, sub ids.Subgroup, at hlc.Timestamp, s *shard) {
	if s.state == Owned {
		return
	}
	s.state = Owned
	tx.Writer(sub, at) // advances the subgroup past the imported rows
	if m.journal.begin(at) {
		m.journal.add(Change{At: at, Sub: sub}, nil)
	}
}

func (m *Machine) drop(tx *index.Tx, sub ids.Subgroup, at hlc.Timestamp, step *Step, s *shard) (errs.Kind, []byte) {
	switch same := step.Move == s.move; {
	case s.state == Owned:
		return errs.OK, codec.AppendBool(nil, m.forgetPieces(tx.Writer(system, at), sub, dropRows))
	case step.Action == Discard:
		s.move = step.Move
		s.attempt = math.MaxUint64
	case same && s.state == Received, same && s.state == Incoming && step.Attempt <= s.attempt:
		// An attempt sends Drop before its Begin. A delayed copy of that Drop must not delete what
		// the same or a later attempt has imported since.
		return errs.Stale, nil
	}
	s.state = Absent
	m.publish(sub, Absent)
	return errs.OK, codec.AppendBool(nil, m.clear(tx, sub, at, dropRows))
}

// clear deletes up to limit rows of each kind, and reports whether more may remain.
func (m *Machine) clear(tx *index.Tx, sub ids.Subgroup, at hlc.Timestamp, limit int) (more bool) {
	more = m.forgetPieces(tx.Writer(system, at), sub, limit)
	return tx.Clear(sub, at, limit) || more
}

// forgetPieces deletes up to limit pieces of a subgroup, and reports whether more may remain.
//
// It counts as a clearing, which tells a running garbage collection not to trust its scan. Suppose
// that the collection has scanned subgroup 1, and subgroup 1 then imports a row that shares a piece
// of subgroup 2. If subgroup 2 forgets the piece before the collection scans subgroup 2, the
// collection finds no reference to that data.
func (m *Machine) forgetPieces(w index.Writer, sub ids.Subgroup, limit int) (more bool) {
	m.clearings.Add(1)
	scanPieces(w, sub, func(key, _ []byte) bool {
		w.DeleteUnversioned(key)
		limit--
		return limit > 0
	})
	return limit == 0
}
