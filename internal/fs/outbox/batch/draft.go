package batch

import (
	"bytes"
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// A draftRow is a row as the queued steps have left it.
type draftRow struct {
	namespace.Row
	batch *Batch // the latest batch that writes the row
}

func (q *Queue) putRowsLocked(b *Batch, rows []namespace.Row) {
	for _, row := range rows {
		key := string(row.Key)
		if q.rows[key].batch != b {
			b.keys = append(b.keys, key)
		}
		q.rows[key] = draftRow{row, b}
	}
}

// A State gives the applied state of subgroups. It is a router.Router.
type State interface {
	Applied(ctx index.Scope, sub ids.Subgroup) index.Reader
}

// Draft returns the applied state of the namespace with the queued changes on top.
func (q *Queue) Draft(ctx index.Scope, state State) index.Reader { return &draft{ctx, q, state} }

// A draft looks at the queue first, and then at the applied state. A row leaves the queue only
// after the applied state has the row. In the other order, a round could finish between the two
// reads, and the draft would find a new file in neither place.
type draft struct {
	scope index.Scope
	queue *Queue
	state State
}

// applied returns a new reader each time. A reader stays with its replica, and would miss all later
// changes if the namespace moved to another group.
func (d *draft) applied() index.Reader { return d.state.Applied(d.scope, ids.Namespace) }

// Err implements index.Reader.
func (d *draft) Err() error { return d.scope.ReadErr() }

// Timestamp implements the method that index.TimestampOf uses.
func (d *draft) Timestamp() hlc.Timestamp { return hlc.Latest }

// Bind implements the method that index.Bind uses.
func (d *draft) Bind(s index.Scope) index.Reader { return d.queue.Draft(s, d.state) }

// hasAllOfLocked reports whether a key belongs to an inode that exists only in the queue, so that no
// replica need be asked.
func (q *Queue) hasAllOfLocked(key []byte) bool {
	return len(q.created) > 0 && len(key) > 8 && q.created[namespace.Owner(key)] != nil
}

// Get implements index.Reader.
func (d *draft) Get(key []byte) ([]byte, bool) {
	q := d.queue
	q.mu.Lock()
	row, queued := q.rows[string(key)]
	known := queued || q.hasAllOfLocked(key)
	q.mu.Unlock()
	if known {
		return row.Value, queued && !row.Deleted
	}
	return d.applied().Get(key)
}

// Scan implements index.Reader, for the keys of one inode.
func (d *draft) Scan(from, to []byte, fn func(key, value []byte) bool) {
	rows, complete := d.queuedRows(from, to)
	more := true
	next := func() {
		more = rows[0].Deleted || fn(rows[0].Key, rows[0].Value)
		rows = rows[1:]
	}
	if !complete {
		d.applied().Scan(from, to, func(key, value []byte) bool {
			for more && len(rows) > 0 && bytes.Compare(rows[0].Key, key) < 0 {
				next()
			}
			if replaced := len(rows) > 0 && bytes.Equal(rows[0].Key, key); more && !replaced {
				more = fn(key, value)
			}
			return more
		})
	}
	for more && len(rows) > 0 {
		next()
	}
}

func (d *draft) queuedRows(from, to []byte) (rows []namespace.Row, complete bool) {
	d.queue.mu.Lock()
	defer d.queue.mu.Unlock()
	for key, row := range d.queue.rows {
		if string(from) <= key && key < string(to) {
			rows = append(rows, row.Row)
		}
	}
	slices.SortFunc(rows, func(a, b namespace.Row) int { return bytes.Compare(a.Key, b.Key) })
	return rows, d.queue.hasAllOfLocked(from)
}

// Last implements index.Reader, like Scan.
func (d *draft) Last(from, to []byte) (key, value []byte, ok bool) {
	d.Scan(from, to, func(k, v []byte) bool {
		key = bytes.Clone(k)
		value = bytes.Clone(v)
		ok = true
		return true
	})
	return key, value, ok
}
