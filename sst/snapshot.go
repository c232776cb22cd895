package sst

import (
	"fmt"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// Upper bounds for the values in a peer's row. They are far beyond what a view can reach, but low
// enough that positions and sums computed from them cannot overflow.
const (
	MaxSlots = 1 << 48   // Sent, Received and Forwarded
	MaxWord  = 1<<63 - 1 // every word
)

// Snapshot is a private copy of a Table. Reuse one Snapshot for the table's lifetime, because rows
// are validated against its previous contents.
type Snapshot struct {
	layout  Layout
	row     int
	words   []uint64
	changed bool
}

// NewSnapshot returns a zeroed snapshot with layout l.
func NewSnapshot(l Layout) *Snapshot {
	return &Snapshot{layout: l, row: l.RowWords(), words: make([]uint64, l.Words())}
}

// Get returns a word of member m's row.
func (s *Snapshot) Get(m ids.Rank, c Column) uint64 { return s.words[int(m)*s.row+int(c)] }

// Changed reports whether the last Table.Snapshot call updated any peer's row.
func (s *Snapshot) Changed() bool { return s.changed }

// RowError reports an invalid row. The caller should treat the member at Rank as faulty.
type RowError struct {
	Rank ids.Rank
	Err  error // of kind errs.Corrupt
}

func (e *RowError) Error() string { return fmt.Sprintf("row of member %d: %v", e.Rank, e.Err) }

// Unwrap returns the cause.
func (e *RowError) Unwrap() error { return e.Err }

// Snapshot copies the table into s (S3, S4). If a peer's row is invalid, Snapshot freezes it at its
// previous contents, still copies the other rows, and returns a *RowError (S6). Each call reports
// at most one invalid row.
func (t *Table) Snapshot(s *Snapshot) error {
	var bad error
	s.changed = false
	for m := range t.layout.Members {
		prev := s.words[m*s.row : (m+1)*s.row]
		src := t.mem[m*s.row : (m+1)*s.row]
		if m == int(t.self) {
			copy(prev, src)
			continue
		}
		if t.frozen[m] || !load(t.buf, src, prev) {
			continue
		}
		if err := t.layout.Validate(t.self, ids.Rank(m), prev, t.buf, t.own); err != nil {
			if bad == nil {
				bad = &RowError{Rank: ids.Rank(m), Err: err}
				t.frozen[m] = true
			}
			continue
		}
		copy(prev, t.buf)
		s.changed = true
	}
	return bad
}

// Validate checks cur, the row that member self received from member m, against m's previous row
// prev and self's row own (S6). It returns errs.Corrupt if cur is invalid.
func (l Layout) Validate(self, m ids.Rank, prev, cur, own []uint64) error {
	wedged := l.Wedged()
	for i, v := range cur {
		if v < prev[i] || v > MaxWord {
			return errs.New(errs.Corrupt, "word %d changed from %d to invalid value %d", i, prev[i], v)
		}
	}
	if cur[wedged] > 1 {
		return errs.New(errs.Corrupt, "wedged is %d, want 0 or 1", cur[wedged])
	}
	if v, limit := cur[l.Echo(self)], own[l.Heartbeat()]; v > limit {
		return errs.New(errs.Corrupt, "echoes heartbeat %d, but the latest sent is %d", v, limit)
	}
	if err := l.validateOrder(self, m, cur, own); err != nil || prev[wedged] == 0 {
		return err
	}
	// Wedged guards these words, so their previous values were final.
	for c := l.Tail(); c <= l.Frontier(); c++ {
		if cur[c] != prev[c] && c != l.Delivered() && c != l.Persisted() {
			return errs.New(errs.Corrupt, "word %d changed from %d to %d after the member wedged", c, prev[c], cur[c])
		}
	}
	return nil
}

// validateOrder checks that the columns of the total order are consistent with each other and with
// self's row.
func (l Layout) validateOrder(self, m ids.Rank, cur, own []uint64) error {
	sent := cur[l.Sent()]
	if sent > MaxSlots {
		return errs.New(errs.Corrupt, "sent count %d is out of range", sent)
	}
	for s := range l.Members {
		if v := cur[l.Received(ids.Rank(s))]; v > MaxSlots {
			return errs.New(errs.Corrupt, "received count %d for member %d is out of range", v, s)
		}
		if v := cur[l.Forwarded(ids.Rank(s))]; v > MaxSlots {
			return errs.New(errs.Corrupt, "forwarded count %d for member %d is out of range", v, s)
		}
	}
	if v, limit := cur[l.Received(self)], own[l.Sent()]; v > limit {
		return errs.New(errs.Corrupt, "received %d slots, but this node sent only %d", v, limit)
	}
	if v, limit := cur[l.Forwarded(self)], own[l.Sent()]; v > limit {
		return errs.New(errs.Corrupt, "forwarded %d slots, but this node sent only %d", v, limit)
	}
	// Sent is below Received, so it is at least as fresh (S3).
	if v := cur[l.Received(m)]; v > sent {
		return errs.New(errs.Corrupt, "received %d of its own slots, but sent only %d", v, sent)
	}
	delivered := cur[l.Delivered()]
	for _, c := range [...]Column{l.Persisted(), l.WantPersisted()} {
		if v := cur[c]; v > ids.MaxSeq {
			return errs.New(errs.Corrupt, "word %d: sequence number %d is out of range", c, v)
		}
	}
	// Every message takes a position, so there are at least as many positions as messages.
	if v := cur[l.Persisted()]; v > delivered {
		return errs.New(errs.Corrupt, "persisted %d messages, but delivered only %d positions", v, delivered)
	}
	return nil
}
