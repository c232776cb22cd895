package orphans

import (
	"context"
	"maps"
	"slices"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

const (
	// minLookups is the number of inodes in use up to which a mount never scans the orphans. A remote
	// namespace answers the lookups from the cache after the first round.
	minLookups = 64
	// maxLookups bounds the orphans that a survey looks up one by one. On a client each lookup may be a
	// round trip, and no file is deleted until the round is over.
	maxLookups = 1024
	// rowsPerLookup is about how many rows of a scan cost as much as one lookup.
	rowsPerLookup = 16
)

// waive answers a new announcement, and frees the kept orphans that are no longer in use. It reports
// whether there was any such work.
func (m *Mount) waive(ctx context.Context) (worked bool, _ error) {
	due, err := index.ReadValue(ctx, m.isDue)
	if err != nil || !due {
		return false, err
	}
	self := m.cfg.Cluster.Self()
	wasInSync := m.inSync
	m.inSync = false
	if !wasInSync {
		// A Waive of a failed round, or of a dead process, may still be on its way. It could add an
		// exception that this round misses, and that nobody would free. An operation without an effect
		// makes sure that the earlier Waive has taken effect, or never will.
		if _, err := m.cfg.Cluster.Do(ctx, namespace.Waive{Node: self}.Encode()); err != nil {
			return true, err
		}
	}
	var s survey
	err = index.Read(ctx, func(ctx index.Scope) error { return m.survey(ctx, &s, wasInSync) })
	if err != nil {
		return true, err
	}
	keep, free := m.promise(&s)
	// The exceptions must be complete before the waiver time advances.
	for batch := range slices.Chunk(keep, m.cfg.Batch) {
		if _, err := m.cfg.Cluster.Do(ctx, namespace.Waive{Node: self, Keep: batch}.Encode()); err != nil {
			return true, err
		}
	}
	for advances := s.before > s.declared; advances || len(free) > 0; advances = false {
		op := namespace.Waive{Node: self, Before: s.before, Free: free[:min(len(free), m.cfg.Batch)]}
		if _, err := m.cfg.Cluster.Do(ctx, op.Encode()); err != nil {
			return true, err
		}
		free = free[len(op.Free):]
	}
	m.inSync = true
	if m.keepsUnused() { // a file that was closed before the promise has not called Wake
		m.cfg.Wake()
	}
	return true, nil
}

// isDue reports whether waive has work. It reads only rows that a remote namespace caches.
func (m *Mount) isDue(ctx index.Scope) bool {
	names := m.cfg.Cluster.Applied(ctx, ids.Namespace)
	announced := namespace.GetAnnouncement(names).At
	if announced == 0 {
		return false
	}
	return !m.inSync || announced > namespace.WaiverTime(names, m.cfg.Cluster.Self()) || m.keepsUnused()
}

func (m *Mount) keepsUnused() bool {
	kept := m.keptSince()
	for ino := range kept {
		if !m.uses(ino, kept) {
			return true
		}
	}
	return false
}

// uses reports whether an inode is open, or has a kernel reference that still counts.
func (m *Mount) uses(ino ids.Ino, kept map[ids.Ino]time.Duration) bool {
	since, isKept := kept[ino]
	expired := isKept && m.cfg.Monotonic()-since > MaxKernelHold
	// An open turns a reference into an open file, so the reference comes first.
	return !expired && m.cfg.Users.References(ino) || m.cfg.Users.IsOpen(ino)
}

// A survey is what a round has found out before its promise.
type survey struct {
	declared hlc.Timestamp // the mount's waiver time in the namespace
	before   hlc.Timestamp // the waiver time that the round is to set
	found    map[ids.Ino]finding
}

// A finding describes an orphan that the mount uses, or for which it has made an exception.
type finding struct {
	since    hlc.Timestamp
	used     bool
	excepted bool // the orphan's record names the mount
}

// survey fills s. Unless inSync is set, any orphan may have an exception of this mount.
func (m *Mount) survey(ctx index.Scope, s *survey, inSync bool) error {
	self := m.cfg.Cluster.Self()
	names, err := m.cfg.Cluster.ReadLatest(ctx, ids.Namespace)
	if err != nil {
		return err
	}
	announced := namespace.GetAnnouncement(names)
	s.declared = namespace.WaiverTime(m.cfg.Cluster.Applied(ctx, ids.Namespace), self)
	s.before = m.begin(announced.At, s.declared)
	s.found = map[ids.Ino]finding{}

	kept := m.keptSince()
	examine := func(ino ids.Ino, o namespace.Orphan) bool {
		f := finding{since: o.Since, used: m.uses(ino, kept), excepted: slices.Contains(o.KeptBy, self)}
		if !o.Gone && (f.used || f.excepted) {
			s.found[ino] = f
		}
		return true
	}
	limit := min(max(minLookups, int(announced.Orphans/rowsPerLookup)), maxLookups)
	inUse, few := m.cfg.Users.InUse(limit)
	if !inSync || !few || len(kept) > limit {
		namespace.Orphans(names, 0, examine)
		return nil
	}
	inUse = slices.AppendSeq(inUse, maps.Keys(kept))
	slices.Sort(inUse)
	for _, ino := range slices.Compact(inUse) {
		if o, ok := namespace.GetOrphan(names, ino); ok {
			examine(ino, o)
		}
	}
	return nil
}

// begin makes MayOpen note the orphans that it admits, and returns the waiver time that the round may
// set. That time is the announcement's, unless a create in progress may have made an earlier orphan.
//
// On a busy mount, some create is always in progress. So begin remembers one delayed announcement, and
// a later round waives up to that announcement, although newer ones are delayed in turn.
func (m *Mount) begin(announced, declared hlc.Timestamp) hlc.Timestamp {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.reopened = map[ids.Ino]hlc.Timestamp{}
	m.before = max(m.before, declared)
	newest := candidate{announced, m.lastCreate}
	if announced <= m.before || !m.awaitsCreateLocked(newest) {
		m.waiting = candidate{}
		return max(m.before, announced)
	}
	m.delayed = true
	if m.awaitsCreateLocked(m.waiting) {
		return m.before
	}
	ready := m.waiting
	m.waiting = newest
	return max(m.before, ready.at)
}

func (m *Mount) awaitsCreateLocked(c candidate) bool {
	for number := range m.creates {
		if number <= c.lastCreate {
			return true
		}
	}
	return false
}

// promise decides which orphans the mount keeps. MayOpen then refuses all other orphans from before
// s.before. The results are the changes to the exceptions in the namespace, in ascending order.
func (m *Mount) promise(s *survey) (keep, free []ids.Ino) {
	now := m.cfg.Monotonic()
	m.mu.Lock()
	defer m.mu.Unlock()
	for ino, since := range m.reopened {
		f, ok := s.found[ino]
		if !ok {
			f.since = since
		}
		f.used = true
		s.found[ino] = f
	}
	kept := map[ids.Ino]time.Duration{}
	for _, ino := range slices.Sorted(maps.Keys(s.found)) {
		f := s.found[ino]
		keeps := f.used && !m.hasWaivedLocked(ino, f.since)
		if f.since >= s.before {
			// The orphan needs no exception yet. It may have one all the same, if it was linked and unlinked
			// again during the last round. The namespace would not free the orphan now, so a later round must.
			keeps = f.excepted
		}
		switch {
		case keeps && !f.excepted:
			keep = append(keep, ino)
		case !keeps && f.excepted:
			free = append(free, ino)
		}
		if since, ok := m.kept[ino]; keeps && ok {
			kept[ino] = since
		} else if keeps {
			kept[ino] = now
		}
	}
	m.before = max(m.before, s.before)
	m.kept = kept
	m.reopened = nil
	return keep, free
}
