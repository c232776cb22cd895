package history

import (
	"bytes"
	"slices"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
)

// version is a state of a name that @history lists.
type version struct {
	at hlc.Timestamp
	Binding
}

// versions returns the versions of a name, oldest first. Only retained timestamps count, so every
// node lists the same versions however far its garbage collection has come.
func (h *History) versions(ctx index.Scope, retained retention.Retained, bindings []Binding) ([]version,
	error) {
	var all []version
	for _, t := range bindings {
		var found []hlc.Timestamp // newest first
		switch t.Type {
		case namespace.Regular:
			if _, err := h.reads.Latest(ctx, h.store.DataShard(t.Ino)); err != nil {
				return nil, err
			}
			found = h.fileVersions(ctx, t.Readable(ctx, h.store, retained), t)
		case namespace.Directory:
			changes, err := h.changesBelow(ctx, retained, t)
			if err != nil {
				return nil, err
			}
			found = changes.versions(t.Readable(ctx, h.store, retained), t.Until)
		}
		if len(found) == 0 {
			found = []hlc.Timestamp{t.Since}
		}
		for _, at := range found {
			all = append(all, version{at, t})
		}
	}
	slices.Reverse(all)
	return all, nil
}

// fileVersions returns the timestamps at which a file's write runs ended, newest first (HI1). Its
// attribute history has a record for each write, truncation or change of times, flagged if it
// starts a run. Before the window of full retention, each record visible at a retained timestamp is
// a version.
func (h *History) fileVersions(ctx index.Scope, retained retention.Retained, t Binding) []hlc.Timestamp {
	var run runFinder
	until := t.Until
	key := contents.AttrKey(t.Ino)
	h.store.History(ctx, h.store.DataShard(t.Ino), key, func(since hlc.Timestamp, value []byte, deleted bool) bool {
		begins := max(since, t.Since)
		ends := until
		until = min(until, since)
		switch {
		case since >= t.Until || deleted && since >= t.Since:
			return true
		case begins <= retained.From && !deleted:
			if retained.Any(begins, ends) {
				run.addVersion(begins, value)
			}
			return since > t.Since
		case since >= t.Since:
			run.add(since, value)
			return true
		case !deleted: // the state in which the file got this name is the first version
			run.add(since, value)
			run.newer.value = nil
			if a, _ := contents.DecodeAttr(value); a.Called != 0 && run.at != 0 {
				run.written = true // unless that is a contents.Fill whose writer went on
				break
			}
			run.endRun()
			run.found = append(run.found, t.Since)
		}
		return false
	})
	run.consume()
	run.endRun()
	return run.found
}

// runFinder groups a file's attribute records, given newest first, into write runs.
type runFinder struct {
	found   []hlc.Timestamp
	at      hlc.Timestamp // time of the current run's newest record
	written bool          // the current run changed the contents
	last    []byte        // the record last passed to addVersion
	newer   struct {      // the previous record, held back to compare it with the next
		since hlc.Timestamp
		value []byte
	}
}

// add processes the next older record.
func (r *runFinder) add(since hlc.Timestamp, value []byte) {
	if !onlyAtimeChanged(value, r.newer.value) {
		r.consume()
	}
	r.newer.since = since
	r.newer.value = append(r.newer.value[:0], value...)
}

// addVersion processes a record that is a version by itself. It replaces the next newer version if
// that has the same contents.
func (r *runFinder) addVersion(since hlc.Timestamp, value []byte) {
	r.add(since, value)
	r.endRun()
	if n := len(r.found); r.last != nil && sameContents(value, r.last) {
		r.found = r.found[:n-1]
	}
	r.found = append(r.found, since)
	r.last = bytes.Clone(value)
	r.newer.value = nil
}

// onlyAtimeChanged reports whether two records differ only in the atime, the quota ID, and the
// fields that describe a single version.
func onlyAtimeChanged(before, after []byte) bool {
	b, err := contents.DecodeAttr(before)
	a, err2 := contents.DecodeAttr(after)
	b.Atime = a.Atime
	b.First = a.First
	b.Returned = a.Returned
	b.Quota = a.Quota
	return err == nil && err2 == nil && a == b
}

// sameContents reports whether the file was not written between two records.
func sameContents(before, after []byte) bool {
	b, err := contents.DecodeAttr(before)
	a, err2 := contents.DecodeAttr(after)
	return err == nil && err2 == nil && a.Written == b.Written && a.Size == b.Size && a.Bytes == b.Bytes
}

// consume adds the held-back record to the current run.
func (r *runFinder) consume() {
	if r.newer.value == nil {
		return
	}
	r.at = max(r.at, r.newer.since)
	a, err := contents.DecodeAttr(r.newer.value)
	if err == nil && a.Written == int64(r.newer.since) {
		r.written = true
	}
	if a.First {
		r.endRun()
	}
	r.newer.value = nil
}

// endRun completes the current run. Further records belong to an older one.
func (r *runFinder) endRun() {
	if r.written {
		r.found = append(r.found, r.at)
	}
	r.at = 0
	r.written = false
}
