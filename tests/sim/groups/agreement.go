package groups

import (
	"bytes"
	"fmt"
	"hash/crc32"
	"maps"
	"math"
	"slices"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/streams"
	"dfs/shards/group"
	"dfs/shards/statemachine"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// compareGroups checks that the replicas of each group have the same log and the same state (GS19).
func (s *scenario) compareGroups() {
	groups := []ids.Group{group.Root}
	for _, g := range s.registry.layout.Groups {
		groups = append(groups, g.ID)
	}
	for _, g := range groups {
		replicas := s.level(g)
		logs := make([]map[ids.Version]logEntry, len(replicas))
		for i, r := range replicas {
			logs[i] = r.entries()
			for j, other := range replicas[:i] {
				compareLogs(r, other, logs[i], logs[j])
				compareLogs(other, r, logs[j], logs[i])
			}
		}
		for _, r := range replicas[1:] {
			compareStates(replicas[0], r)
		}
		s.checkOwners(replicas[0])
	}
}

// level waits until all replicas of a group have applied the same version, and returns them.
func (s *scenario) level(g ids.Group) (replicas []*replica) {
	level := func() bool {
		replicas = replicas[:0]
		for _, id := range s.replicasOf(g) {
			p := s.node(id).process
			if p == nil || p.replica(g) == nil {
				return false
			}
			replicas = append(replicas, p.replica(g))
		}
		return !slices.ContainsFunc(replicas, func(r *replica) bool {
			return r.stepping || r.Engine.Progress().Version != replicas[0].Engine.Progress().Version
		})
	}
	if !level() && !s.runFor(settleTime, level) {
		fail("GS19: the replicas of group %d do not reach the same version", g)
	}
	return replicas
}

// A logEntry is the part of a record that is the same in all logs.
type logEntry struct {
	at          hlc.Timestamp
	origin      ids.NodeID
	incarnation uint32
	counter     uint64
	sub         ids.Subgroup
	op          uint32 // a checksum
	dataLen     uint32
}

func (e logEntry) String() string {
	return fmt.Sprintf("record %d.%d of %s (subgroup %d, at %v, operation %08x, %d bytes of data)",
		e.incarnation, e.counter, name(e.origin), e.sub, time.Duration(e.at-epoch), e.op, e.dataLen)
}

// entries returns the operations in the log.
func (r *replica) entries() map[ids.Version]logEntry {
	entries := map[ids.Version]logEntry{}
	var last ids.Version
	err := r.log.Scan(0, func(_ versionlog.LSN, rec record.Record) error {
		h := rec.Header()
		if h.Kind != record.Op {
			return nil
		}
		if h.Version <= last {
			return fmt.Errorf("version %v follows %v", h.Version, last)
		}
		last = h.Version
		op := crc32.ChecksumIEEE(rec.Op())
		entries[h.Version] = logEntry{h.Timestamp, h.Origin, h.Incarnation, h.Counter, h.Subgroup, op, h.DataLen}
		return nil
	})
	if err != nil {
		fail("GS19: the log of group %d on %s: %v", r.ID, name(r.p.id), err)
	}
	return entries
}

// compareLogs checks that b has each record of a, unless compaction has dropped it.
func compareLogs(a, b *replica, inA, inB map[ids.Version]logEntry) {
	_, horizon := b.log.CompactionHorizon()
	for _, v := range slices.Sorted(maps.Keys(inA)) {
		switch other, ok := inB[v]; {
		case ok && other != inA[v]:
			fail("GS19: version %v of group %d is %v on %s, and %v on %s",
				v, a.ID, inA[v], name(a.p.id), other, name(b.p.id))
		case !ok && v > horizon && v <= b.Engine.Progress().Version:
			fail("GS19: version %v of group %d is %v on %s, and missing on %s",
				v, a.ID, inA[v], name(a.p.id), name(b.p.id))
		}
	}
}

// compareStates compares the current rows of two replicas. compareReplica checks their history.
func compareStates(a, b *replica) {
	subs := []ids.Subgroup{statemachine.Private}
	for sub := range ids.Subgroup(dataShards + 1) {
		if a.State(sub).Readable() {
			subs = append(subs, sub)
		}
	}
	for _, sub := range subs {
		for _, key := range slices.Concat(a.Index.Keys(sub, nil, math.MaxInt), b.Index.Keys(sub, nil, math.MaxInt)) {
			x, inA := a.Index.At(sub, hlc.Latest).Get(key)
			y, inB := b.Index.At(sub, hlc.Latest).Get(key)
			if inA != inB || !bytes.Equal(x, y) && !hasLogPositions(sub, key) {
				fail("GS19: key %x of subgroup %d in group %d is %x (present: %v) on %s, and %x (present: %v) on %s",
					key, sub, a.ID, x, inA, name(a.p.id), y, inB, name(b.p.id))
			}
		}
	}
}

// hasLogPositions reports whether the value of a row refers to the local log.
func hasLogPositions(sub ids.Subgroup, key []byte) bool {
	if sub == statemachine.Private {
		return key[0] == 'p' // the pieces of a move; see package group
	}
	return sub != ids.Namespace && (contents.IsExtentKey(key) || streams.IsKey(key))
}
