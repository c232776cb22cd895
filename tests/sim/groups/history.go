package groups

import (
	"encoding/binary"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/streams"
	"dfs/namespace"
	"dfs/shards/statemachine"
)

// A moment orders the events of a run in real time. 0 means never.
type moment int

// history is all that the applications and the state machines have seen in a run. The checkers
// examine it at the end, when it is known which effects have survived.
type history struct {
	clock      moment
	operations []*operation // by ID
	effects    []*effect    // by ID; the first ones stand for the empty subgroups
	mounts     []*mount
	crashes    []moment
	fences     []fenceCall
}

func newHistory(subgroups int) *history {
	h := &history{}
	for id := range subgroups {
		h.effects = append(h.effects, &effect{id: id})
	}
	return h
}

func (h *history) tick() moment {
	h.clock++
	return h.clock
}

// An operation is what an application has submitted.
type operation struct {
	id         int
	mount      *mount
	background bool
	sub        ids.Subgroup
	op, data   []byte
	format     dataformat.Format // that its mount used

	called, submitted moment // the beginning and the end of Submit; only an Outbox tells them apart
	finished          moment
	effects           []*effect // more than one only if a crash has lost some
	result            *effect   // as reported to the application, or nil
}

// refusable reports whether a group may refuse the operation without an effect, because it does not
// own the source of a copy or cannot tell that it is retained, or because it is full.
func (o *operation) refusable() bool {
	source, ok := fsmachine.Machine{}.Source(o.sub, o.op)
	return ok && (source.Sub != o.sub || source.At != 0 && source.Checked == 0) || o.mount.s.striping.mayLackSpace()
}

// An effect is one execution of an operation. Those of a subgroup form a tree, which branches only
// where a group has lost operations. A failed operation is a leaf.
type effect struct {
	id       int
	group    ids.Group
	prev     *effect // the last successful one before it
	depth    int     // successful operations up to and including this one
	op       *operation
	at       hlc.Timestamp
	kind     errs.Kind
	format   dataformat.Format    // by whose rules it was applied
	executed moment               // first on any replica
	files    files                // the model of the shard afterwards, in a run with striping
	remote   []contents.FileRange // the shard's remote extents afterwards, likewise

	survived bool   // it is in the final state, or failed in a state that is
	visible  moment // when an application first saw it or one of its consequences
}

// isAfter reports whether an operation had succeeded in the state on which e was executed.
func (e *effect) isAfter(o *operation) bool {
	for earlier := e.prev; earlier != nil; earlier = earlier.prev {
		if earlier.op == o {
			return true
		}
	}
	return false
}

// headKey is the row in which the recorder keeps the ID of a subgroup's last successful effect.
var headKey = []byte{0xfe}

// tagLen is the size of the ID that follows each operation, and that precedes each result.
const tagLen = 4

func tag(id int) []byte { return binary.LittleEndian.AppendUint32(nil, uint32(id)) }

// operation returns the operation that a tag names, or else the author; see striping.label.
func (s *scenario) operation(sub ids.Subgroup, op []byte) *operation {
	if s.striping.isPlain(sub, op) {
		return s.operations[contents.AuthorOf(op).UID]
	}
	return s.operations[binary.LittleEndian.Uint32(op[len(op)-tagLen:])]
}

func (h *history) effect(b []byte) *effect { return h.effects[binary.LittleEndian.Uint32(b)] }

// head returns the last successful effect that a state of sub shows.
func (h *history) head(r index.Reader, sub ids.Subgroup) *effect {
	if value, ok := r.Get(headKey); ok {
		return h.effect(value)
	}
	return h.effects[sub]
}

// recorder is the filesystem's state machine, extended so that states and results name their
// effects.
type recorder struct {
	fsmachine.Machine
	s *scenario
}

// Apply implements statemachine.Machine.
func (r recorder) Apply(
	f dataformat.Format, w index.Writer, sub ids.Subgroup, at hlc.Timestamp, op []byte, data statemachine.DataRef,
) (errs.Kind, []byte) {
	r.s.upgrades.checkFormat(f)
	if sub == ids.Namespace && namespace.IsLeaseOp(op) { // it has no tag
		defer r.s.tenancy.noteLeaseOp(w, op)
		return r.Machine.Apply(f, w, sub, at, op, data)
	}
	y := r.s.tenancy
	if y != nil && y.writesBack && isQueued(sub, op) {
		return r.applyQueued(f, w, sub, at, op, data)
	}
	if y != nil && (y.writesBack || y.confinement != nil) && sub == ids.Namespace && namespace.LastInode(w) == 0 {
		defer namespace.SkipForgottenInodes(w, 0) // after Init: other workers use the lowest numbers
	}
	if streams.IsOp(op) {
		kind, body := r.Machine.Apply(f, w, sub, at, op, data)
		if kind == errs.OK && r.s.world.recordEntry(op, body) {
			r.s.active = r.s.applying
		}
		return kind, body
	}
	apply := func(op []byte) (errs.Kind, []byte) { return r.Machine.Apply(f, w, sub, at, op, data) }
	if r.s.striping.isOnChunks(sub, op) {
		r.s.striping.noteChunkOp(op, at, data)
		return apply(op)
	}
	return r.record(f, w, sub, at, op, nil, apply)
}

// Source implements statemachine.Sharer.
func (r recorder) Source(sub ids.Subgroup, op []byte) (statemachine.Source, bool) {
	if r.s.striping.isPlain(sub, op) {
		return r.Machine.Source(sub, op)
	}
	return r.Machine.Source(sub, op[:max(0, len(op)-tagLen)])
}

// Share implements statemachine.Sharer.
func (r recorder) Share(
	f dataformat.Format, w index.Writer, at hlc.Timestamp, op []byte, source, root index.Reader,
) (errs.Kind, []byte) {
	const sub = 1 // any data shard
	apply := func(op []byte) (errs.Kind, []byte) { return r.Machine.Share(f, w, at, op, source, root) }
	if r.s.striping.isOnChunks(sub, op) {
		r.s.striping.noteChunkOp(op, at, statemachine.DataRef{})
		return apply(op)
	}
	return r.record(f, w, sub, at, op, source, apply)
}

// ErasureKey implements statemachine.Lender. A move calls it once for each loan.
func (r recorder) ErasureKey(sub ids.Subgroup, key []byte) []byte {
	r.s.loans++
	return r.Machine.ErasureKey(sub, key)
}

// record applies a tagged operation, and tags its result. source is nil unless the operation is a copy.
func (r recorder) record(
	f dataformat.Format, w index.Writer, sub ids.Subgroup, at hlc.Timestamp, op []byte, source index.Reader,
	apply func([]byte) (errs.Kind, []byte),
) (errs.Kind, []byte) {
	o := r.s.operation(sub, op)
	prev := r.s.head(w, o.sub)
	if !r.s.striping.isPlain(sub, op) {
		op = o.op
	}
	kind, body := apply(op)
	if kind == errs.Expired && r.s.striping != nil { // no execution, since the Outbox must repeat the write
		r.s.striping.expired++
		return kind, body
	}
	known := len(o.effects)
	e := r.execute(f, prev, o, at, kind)
	e.checkRules(f)
	if r.s.tenancy != nil && kind == errs.OK && len(o.effects) > known {
		r.s.tenancy.checkPromises(w, e)
	}
	if r.s.reaping != nil && kind == errs.OK && len(o.effects) > known {
		r.s.reaping.checkOpenFiles(w, e)
	}
	if r.s.striping != nil && len(o.effects) > known {
		r.s.striping.noteEffect(e, op, body, w, source)
	}
	if kind == errs.OK {
		w.Put(headKey, tag(e.id))
	}
	return kind, append(tag(e.id), body...)
}

// execute returns the effect of an execution, which is the same on all replicas. A replica that applied the
// operation by other rules gets another effect, and so ends with other rows than its peers (GS19).
func (r recorder) execute(f dataformat.Format, prev *effect, o *operation, at hlc.Timestamp, kind errs.Kind) *effect {
	for _, e := range o.effects {
		if e.prev == prev && e.at == at && e.kind == kind && e.format == f {
			return e
		}
	}
	h := r.s.history
	e := &effect{
		id: len(h.effects), group: r.s.applying, prev: prev, depth: prev.depth, op: o, at: at, kind: kind,
		executed: h.tick(), format: f,
	}
	if kind == errs.OK {
		e.depth++
	}
	h.effects, o.effects = append(h.effects, e), append(o.effects, e)
	r.s.active = r.s.applying
	r.s.checkCauses(e)
	return e
}

// A read is a state that ReadLatest or ReadAt has returned.
type read struct {
	sub          ids.Subgroup
	at           hlc.Timestamp
	historical   bool
	began, ended moment
	head         *effect // nil if the application did not look
	headSeen     moment
	samples      []sample
}

// A sample is what a probe has found in a read.
type sample struct {
	probe
	found uint32 // a checksum
	taken moment
}

// A syncCall is a call of Sync that has succeeded.
type syncCall struct {
	subs         []ids.Subgroup
	began, ended moment
}
