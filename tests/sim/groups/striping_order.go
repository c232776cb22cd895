package groups

import (
	"math"
	"slices"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/statemachine"
)

// Each step in the life of a chunk's byte happens in another group than the step before:
//
//	opened (home) --> stored (chunk) --> attached, detached (home) --> punched (chunk) --> forgotten (home)
//
// This file checks that no crash could keep one of those steps and lose the previous one (GS51). The other
// checkers notice such a fault only if a crash happens to follow at once.

// chunkOf names a chunk.
type chunkOf struct {
	ino   ids.Ino
	chunk contents.Chunk
}

// A chunkHistory has the steps that groups have applied to a chunk, including those that crashes have undone.
type chunkHistory struct{ opened, stored, detached, punched []rangeStep }

// A rangeStep is the execution of an operation on a range of a chunk.
type rangeStep struct {
	contents.FileRange
	group    ids.Group
	at       hlc.Timestamp
	executed moment
	data     statemachine.DataRef // of a WriteChunk, without its position
}

func (y *striping) historyOf(r contents.FileRange) *chunkHistory {
	name := chunkOf{r.Ino, r.Chunk}
	if y.chunks[name] == nil {
		y.chunks[name] = &chunkHistory{}
	}
	return y.chunks[name]
}

func overlaps(a, b contents.FileRange) bool {
	return a.Ino == b.Ino && a.Chunk == b.Chunk && a.Off < b.End() && b.Off < a.End()
}

func (y *striping) isDurable(s rangeStep) bool { return s.at <= y.synced[s.group] }

// checkFollows checks that one of some steps has concerned a range, and is durable.
func (y *striping) checkFollows(steps []rangeStep, r contents.FileRange, what string) {
	if !slices.ContainsFunc(steps, func(s rangeStep) bool { return overlaps(s.FileRange, r) && y.isDurable(s) }) {
		fail("GS51: %+v is %s", r, what)
	}
}

// addStep adds the step that a replica is applying to a list. It reports false if the list has the step
// already, from another replica.
func (y *striping) addStep(steps *[]rangeStep, r contents.FileRange, at hlc.Timestamp, data statemachine.DataRef) bool {
	if slices.ContainsFunc(*steps, func(s rangeStep) bool { return s.FileRange == r && s.at == at }) {
		return false
	}
	*steps = append(*steps, rangeStep{r, y.applying, at, y.tick(), statemachine.DataRef{Len: data.Len, Sum: data.Sum}})
	return true
}

// noteChunkOp is called whenever a replica applies an operation on chunks.
func (y *striping) noteChunkOp(encoded []byte, at hlc.Timestamp, data statemachine.DataRef) {
	switch op, _ := contents.Decode(encoded); op := op.(type) {
	case contents.OpenChunk:
		r := contents.FileRange{Ino: op.Ino}
		r.ChunkRange = contents.ChunkRange{Chunk: contents.Chunk{Shard: op.Shard, Opened: at}, Len: op.Size}
		if y.addStep(&y.historyOf(r).opened, r, at, data) {
			y.disturb(r, at, 16)
		}
	case contents.WriteChunk:
		r := contents.ChunkRange{Chunk: op.Chunk, Off: op.Off, Len: int64(data.Len)}
		y.noteStored(contents.FileRange{Ino: op.Ino, ChunkRange: r}, at, data, 8)
	case contents.CopyChunks:
		y.noteStored(op.To, at, data, 2)
	case contents.PunchChunks:
		for _, r := range op.Ranges {
			y.notePunched(r, at)
		}
	case contents.ForgetRanges:
		for _, r := range op.Ranges {
			y.checkFollows(y.historyOf(r).punched, r, "forgotten before its deletion is durable")
		}
	}
}

// noteStored also checks that no other data was meant for the same bytes (SP3). oneIn is as for disturb.
func (y *striping) noteStored(r contents.FileRange, at hlc.Timestamp, data statemachine.DataRef, oneIn int) {
	h := y.historyOf(r)
	if !y.addStep(&h.stored, r, at, data) {
		return
	}
	added := h.stored[len(h.stored)-1]
	for _, s := range h.stored {
		if overlaps(s.FileRange, r) && (s.FileRange != r || s.data != added.data) {
			fail("GS49: SP3: both %+v and %+v are written", s.FileRange, r)
		}
	}
	y.checkFollows(h.opened, r, "written before its opening is durable")
	y.disturb(r, at, oneIn)
}

func (y *striping) notePunched(r contents.FileRange, at hlc.Timestamp) {
	h := y.historyOf(r)
	if !y.addStep(&h.punched, r, at, statemachine.DataRef{}) {
		return
	}
	y.punched++
	for _, s := range h.detached {
		if overlaps(s.FileRange, r) && !y.isDurable(s) && !y.crashed(s.executed, y.clock) {
			fail("GS51: %+v is deleted before its detachment is durable", r)
		}
	}
	y.disturb(r, at, 64)
}

// noteAttachments finds the ranges that an effect has attached and detached. state is the shard afterwards.
func (y *striping) noteAttachments(e *effect, state index.Reader) {
	contents.Extents(state, 0, math.MaxUint64, func(x contents.Extent, current bool) bool {
		if current && x.IsRemote() {
			e.remote = append(e.remote, contents.FileRange{Ino: x.Ino, ChunkRange: x.Remote()})
		}
		return true
	})
	for _, r := range subtract(e.prev.remote, e.remote) {
		y.addStep(&y.historyOf(r).detached, r, e.at, statemachine.DataRef{})
	}
	for _, r := range subtract(e.remote, e.prev.remote) {
		y.checkFollows(y.historyOf(r).stored, r, "attached before its bytes are durable")
		if e.at > r.Chunk.Expires() {
			fail("GS51: %v attaches %+v, which a collector may be deleting", e, r)
		}
		y.attached++
		if len(e.op.data) == 0 {
			y.copied++
		}
	}
}

// subtract returns the parts of some ranges that are in none of others.
func subtract(ranges, others []contents.FileRange) (rest []contents.FileRange) {
	others = slices.SortedFunc(slices.Values(others), contents.FileRange.Compare)
	for _, r := range ranges {
		for _, other := range others {
			if r.Len > 0 && overlaps(r, other) {
				before := r
				before.Len = other.Off - r.Off
				rest = append(rest, before)
				r.Len = r.End() - other.End()
				r.Off = other.End()
			}
		}
		rest = append(rest, r)
	}
	return slices.DeleteFunc(rest, func(r contents.FileRange) bool { return r.Len <= 0 })
}
