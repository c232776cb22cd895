package group

import (
	"bytes"
	"slices"
	"sync/atomic"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// A Capture keeps one replica's history up to a timestamp readable while a backup copies that
// history. It is safe for concurrent use.
//
// Suppose that a backup copies the state of 10:01, and a file that retains no history is
// overwritten a second later. Garbage collection could delete the version of 10:01 before the
// backup has reached the file. A move has no such problem, because it seals its source before the
// last round. A backup never stops a writer.
//
// A capture is not replicated, and keeps nothing that is written after its timestamp. So a backup
// that hangs cannot make a replica grow, and only delays the reuse of space.
type Capture struct {
	journal     *Journal
	after, upTo hlc.Timestamp
	wanted      func(ids.Subgroup, []byte) bool
	ended       atomic.Bool

	// These are guarded by journal.mu.
	saved map[ids.Subgroup]map[string]Row // the unversioned rows that have changed, as they were at upTo
	err   error
}

// ErrTooLate is the error of a Capture whose timestamp has passed.
var ErrTooLate = errs.New(errs.Stale, "the moment to capture has passed")

// Capture makes the garbage collections that begin from now on keep the versions that were current
// at some time in (after, upTo]. The caller must close the result, or else those versions keep
// their space.
//
// A collection that is already running ignores the capture. If that collection has read the
// retention rules after upTo, it may delete versions that the backup needs. Capture cannot rule
// that out on an idle replica, whose latest timestamp may be far in the past. So the caller must
// check afterwards that upTo is still in the future.
//
// An unversioned key has no history. So for the keys that wanted selects, the capture copies the
// value before its first change after upTo. wanted runs on the event loop. If the replica has
// already reached upTo, such a value may be gone, and Capture fails with ErrTooLate.
func (r *Replica) Capture(after, upTo hlc.Timestamp, wanted func(ids.Subgroup, []byte) bool) (*Capture, error) {
	j := r.Journal()
	c := &Capture{journal: j, after: after, upTo: upTo, wanted: wanted, saved: map[ids.Subgroup]map[string]Row{}}
	j.mu.Lock()
	j.captures = append(j.captures, c)
	last := j.last
	j.mu.Unlock()
	if max(last, r.Engine.Progress().Time) >= upTo {
		c.Close()
		return nil, ErrTooLate
	}
	return c, nil
}

// Unversioned sets rows back to their values at the capture's timestamp. rows must have the
// selected unversioned rows of a subgroup, as the caller has read them at any time after that
// timestamp.
func (c *Capture) Unversioned(sub ids.Subgroup, rows map[string][]byte) {
	c.journal.mu.Lock()
	defer c.journal.mu.Unlock()
	for key, row := range c.saved[sub] {
		rows[key] = row.Value
		if row.Deleted {
			delete(rows, key)
		}
	}
}

// Err returns the cause that BreakCaptures has given, or nil. The caller must check Err after it
// has read the rows, because the capture may have been broken in the middle.
func (c *Capture) Err() error {
	c.journal.mu.Lock()
	defer c.journal.mu.Unlock()
	return c.err
}

// Close ends the capture.
func (c *Capture) Close() {
	j := c.journal
	j.mu.Lock()
	j.captures = slices.DeleteFunc(j.captures, func(o *Capture) bool { return o == c })
	j.mu.Unlock()
	c.ended.Store(true)
}

// BreakCaptures ends the captures of timestamps before t, for example because the disk needs the
// space. A garbage collection that is already running stops respecting them too.
func (r *Replica) BreakCaptures(t hlc.Timestamp, cause error) {
	j := r.Journal()
	j.mu.Lock()
	defer j.mu.Unlock()
	j.captures = slices.DeleteFunc(j.captures, func(c *Capture) bool {
		if c.upTo < t {
			c.err = cause
			c.ended.Store(true)
		}
		return c.upTo < t
	})
}

// Captured returns the timestamp of the oldest capture, or 0 if there is none.
func (r *Replica) Captured() (oldest hlc.Timestamp) {
	for _, c := range r.Journal().currentCaptures() {
		if oldest == 0 || c.upTo < oldest {
			oldest = c.upTo
		}
	}
	return oldest
}

func (j *Journal) currentCaptures() []*Capture {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.Clone(j.captures)
}

// keeps reports whether the capture needs a version that was current during [since, until).
func (c *Capture) keeps(since, until hlc.Timestamp) bool {
	return since <= c.upTo && until > c.after && !c.ended.Load()
}

// saveUnversioned must be called before the operation with the timestamp at changes an unversioned
// key.
func (j *Journal) saveUnversioned(r index.Reader, sub ids.Subgroup, key []byte, at hlc.Timestamp) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, c := range j.captures {
		if _, saved := c.saved[sub][string(key)]; saved || at <= c.upTo || !c.wanted(sub, key) {
			continue
		}
		if c.saved[sub] == nil {
			c.saved[sub] = map[string]Row{}
		}
		value, exists := r.Get(key)
		c.saved[sub][string(key)] = Row{Value: bytes.Clone(value), Deleted: !exists}
	}
}
