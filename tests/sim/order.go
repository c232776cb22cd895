package sim

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/versionlog/record"
	"dfs/views"
)

// opID identifies an operation by its submitter.
type opID struct {
	node        ids.NodeID
	incarnation uint32
	counter     uint64
}

func (o opID) String() string {
	return fmt.Sprintf("operation %d of node %d.%d", o.counter, o.node, o.incarnation)
}

// entry is an operation in the total order, as first appended by any replica.
type entry struct {
	id      opID
	version ids.Version
	time    hlc.Timestamp
	sub     ids.Subgroup
	op      []byte
	data    []byte
	kind    errs.Kind // kind and body are the model's result
	body    []byte
}

// matches reports whether r is the record of e.
func (e *entry) matches(r record.Record) bool {
	h := r.Header()
	return e.version == h.Version && e.time == h.Timestamp && e.id == opID{h.Origin, h.Incarnation, h.Counter} &&
		e.sub == h.Subgroup && bytes.Equal(e.op, r.Op()) && hasData(r, e.data)
}

// hasData reports whether r matches data. For a metadata-only record it compares checksums.
func hasData(r record.Record, data []byte) bool {
	if r.MetadataOnly() {
		return r.DataLen() == len(data) && r.VerifyPart(0, data)
	}
	return sameBlocks(r, data)
}

// sameBlocks reports whether r holds data, ignoring erased blocks. The read checks detect blocks
// that were wrongly erased.
func sameBlocks(r record.Record, data []byte) bool {
	erased := r.Tombstone()
	blocks := func(b []byte) [][]byte { return slices.Collect(slices.Chunk(b, record.BlockSize)) }
	return slices.EqualFunc(blocks(r.Data()), blocks(data), func(got, want []byte) bool {
		return bytes.Equal(got, want) || erased.In(got, 0, len(got))
	})
}

// order checks W1, W2, W4 and W6. It holds the total order, of which every log must be a prefix. A
// position is an index into entries or, equivalently, the length of a prefix.
type order struct {
	w           *world
	entries     []entry
	position    map[opID]int
	data        map[opID][]byte // data as submitted
	last        map[ids.NodeID]opID
	model       *model
	modeled     int        // prefix that the model has applied
	durable     int        // prefix reported durable everywhere, which must never be lost
	visible     int        // prefix delivered in open views; a trim is visible only in the next view
	minView     ids.ViewID // views before this one can no longer extend the order
	truncations []int      // length of the order after each loss of a suffix
}

func newOrder(w *world) *order {
	return &order{
		w: w, position: map[opID]int{}, data: map[opID][]byte{}, last: map[ids.NodeID]opID{}, model: newModel(),
	}
}

// appended records that m appended r to its log.
func (o *order) appended(m *machine, r record.Record) {
	if v := r.Header().Version.View(); o.lost(m.pos, r) {
		if !m.wedged {
			o.checkLossAllowed(m, v)
		}
		m.diverged = true // the cluster has continued without r
	}
	if m.diverged {
		return
	}
	o.found(m, m.pos, r)
	if v := r.Header().Version.View(); v == m.ringView && m.pos > 0 && o.entries[m.pos-1].version.View() < v {
		o.durable = max(o.durable, m.pos) // all members had synced this before the view opened
	}
	m.pos++
	if !m.wedged {
		o.visible = max(o.visible, m.pos)
		if v := r.Header().Version.View(); v == m.ringView {
			o.w.serving = max(o.w.serving, v)
		}
	}
}

// checkLossAllowed checks that W4 permits losing operations delivered in view v: either its
// witnesses are not a quorum, or the available ones do not replicate every shard.
func (o *order) checkLossAllowed(m *machine, v ids.ViewID) {
	view := o.w.views[v]
	if witnesses := o.w.witnesses(v); 2*len(witnesses) >= len(view.Nodes) && !o.w.dataUnavailable(m, v, witnesses) {
		o.w.fail("W4: operations of view %d are lost (seen on node %d) although nodes %v of %d are witnesses",
			v, m.id, witnesses, len(view.Nodes))
	}
}

// found checks record r, at position pos of m's log, against the order, or extends the order with
// it.
func (o *order) found(m *machine, pos int, r record.Record) {
	h := r.Header()
	id := opID{h.Origin, h.Incarnation, h.Counter}
	if pos < len(o.entries) && o.superseded(m, pos, h.Version) {
		o.minView = max(o.minView, h.Version.View())
		o.lose(m, pos)
	}
	if pos < len(o.entries) {
		if e := &o.entries[pos]; !e.matches(r) {
			o.w.fail("W1: at position %d node %d has %v at %v, %v; another node has %v at %v, %v",
				pos, m.id, id, h.Version, int64(h.Timestamp), e.id, e.version, int64(e.time))
		}
		return
	}
	if n := len(o.entries); n > 0 {
		if prev := &o.entries[n-1]; h.Version <= prev.version || h.Timestamp <= prev.time {
			o.w.fail("W1: node %d appends %v at %v, %d after %v at %v, %d",
				m.id, id, h.Version, h.Timestamp, prev.id, prev.version, prev.time)
		}
	}
	if last, ok := o.last[id.node]; id.incarnation < last.incarnation ||
		id.incarnation == last.incarnation && id.counter != last.counter+1 ||
		id.incarnation > last.incarnation && id.counter != 1 {
		o.w.fail("W2: node %d appends %v after %v (%v)", m.id, id, last, ok)
	}
	if t := o.w.reads.answered; h.Timestamp <= t {
		o.w.fail("W8: node %d appends %v, version %v, at %d, but %d was already read; min view %d, ring view %d",
			m.id, id, h.Version, h.Timestamp, t, o.minView, m.ringView)
	}
	if !hasData(r, o.data[id]) {
		o.w.fail("W1: node %d appends %v with data that was not submitted", m.id, id)
	}
	o.last[id.node] = id
	o.position[id] = len(o.entries)
	o.entries = append(o.entries, entry{
		id: id, version: h.Version, time: h.Timestamp, sub: h.Subgroup,
		op: bytes.Clone(r.Op()), data: o.data[id],
	})
}

// timeAt returns the timestamp of the last entry before pos.
func (o *order) timeAt(pos int) hlc.Timestamp {
	if pos == 0 {
		return 0
	}
	return o.entries[pos-1].time
}

// upTo returns how many entries are at or before t.
func (o *order) upTo(t hlc.Timestamp) int {
	n := len(o.entries)
	for n > 0 && o.entries[n-1].time > t {
		n--
	}
	return n
}

// ofVersion returns how many entries are at or before version v.
func (o *order) ofVersion(v ids.Version) int {
	n := len(o.entries)
	for n > 0 && o.entries[n-1].version > v {
		n--
	}
	return n
}

// run applies the entries before pos to the model.
func (o *order) run(pos int) {
	for ; o.modeled < pos; o.modeled++ {
		e := &o.entries[o.modeled]
		w := o.model.writer(e.sub, e.time)
		if e.sub == ids.Namespace {
			e.kind, e.body = namespace.Apply(dataformat.Current, w, e.time, e.op)
		} else if source, ok := (fsmachine.Machine{}).Source(e.sub, e.op); ok {
			rows, names := o.model.at(source.Sub, cmp.Or(source.At, hlc.Latest)), o.model.at(ids.Namespace, hlc.Latest)
			e.kind, e.body = fsmachine.Machine{}.Share(dataformat.Current, w, e.time, e.op, rows, names)
		} else {
			e.kind, e.body = contents.Apply(dataformat.Current, w, e.time, e.op,
				contents.DataRef{LSN: uint64(o.modeled + 1), Len: len(e.data)})
		}
	}
}

// crashed drops the suffix of the order that no machine holds after m's crash (W4).
func (o *order) crashed(m *machine) {
	if m.pos < m.claimed {
		o.w.fail("W4: node %d has %d operations after a crash, but reported %d as persisted", m.id, m.pos, m.claimed)
	}
	held := 0
	for _, m := range o.w.machines {
		has := m.pos
		// An operation delivered in a view is in the rings of all its members (W3). For earlier
		// views a member has only its log, which was complete when it entered the view (V1).
		for m.node != nil && has < len(o.entries) && o.entries[has].version.View() == m.ringView {
			has++
		}
		held = max(held, has)
	}
	o.lose(m, held)
}

// superseded reports whether version v replaces the entry at pos, because a later view started
// without that entry. Either m is appending v now, or it crashed while doing so and its log is
// being scanned.
func (o *order) superseded(m *machine, pos int, v ids.Version) bool {
	return (m.node == nil || v.View() == m.ringView) && o.entries[pos].version.View() < v.View()
}

// checkTruncate checks that m may truncate its log at pos. The order is unchanged, since other
// nodes may still return with the suffix.
func (o *order) checkTruncate(m *machine, pos int) {
	if pos < o.durable {
		o.w.fail("W4: node %d truncates its log at %d, but %d operations were persisted everywhere",
			m.id, pos, o.durable)
	}
	for i := pos; i < min(m.pos, o.visible); i++ {
		o.checkLossAllowed(m, o.entries[i].version.View())
	}
}

// served is called when m serves a read. It drops the entries of earlier views that m lacks, since
// m's view started without them. That does not apply if the view's member was a previous
// incarnation of m, because m will still fetch them.
func (o *order) served(m *machine) {
	view := o.w.views[m.ringView]
	if m.pos < len(o.entries) && o.entries[m.pos].version.View() < m.ringView && !m.diverged &&
		slices.Contains(view.Members, views.Member{Node: m.id, Incarnation: m.incarnation}) {
		o.minView = max(o.minView, m.ringView)
		o.lose(m, m.pos)
	}
}

// lost reports whether record r, at position pos of a log, was dropped from the order because a
// later view started without it.
func (o *order) lost(pos int, r record.Record) bool {
	v := r.Header().Version
	if pos < len(o.entries) {
		return !o.entries[pos].matches(r) && o.entries[pos].version.View() > v.View()
	}
	return v.View() < o.minView || pos > 0 && o.entries[len(o.entries)-1].version.View() > v.View()
}

// lose truncates the order to its first held entries, and checks that W4 permits the loss.
func (o *order) lose(m *machine, held int) {
	if held == len(o.entries) {
		return
	}
	for _, m := range o.w.machines {
		m.claimed = min(m.claimed, held)
		if m.pos > held {
			m.pos, m.diverged = held, true
		}
	}
	if held < o.durable {
		o.w.fail("W4: only %d operations survive, but %d were persisted everywhere", held, o.durable)
	}
	first := o.entries[held]
	for i, e := range o.entries[held:max(held, o.visible)] {
		if i == 0 || e.version.View() != o.entries[held+i-1].version.View() {
			o.checkLossAllowed(m, e.version.View())
		}
	}
	o.visible = min(o.visible, held)
	o.w.note(m.id, "lost", uint64(held), uint64(len(o.entries)))
	o.truncations = append(o.truncations, held)
	clear(o.last)
	for _, e := range o.entries[held:] {
		delete(o.position, e.id)
	}
	o.entries = o.entries[:held]
	for _, e := range o.entries {
		o.last[e.id.node] = e.id
	}
	if o.modeled > held {
		o.modeled = held
		o.model.rollback(first.time)
	}
	o.w.reads.forget(held, first.time)
}

// surviving returns how much of the prefix pos has survived all truncations after the first cuts.
func (o *order) surviving(pos, cuts int) int {
	for _, cut := range o.truncations[cuts:] {
		pos = min(pos, cut)
	}
	return pos
}

// result checks a call's result against the model (W6).
func (o *order) result(m *machine, id opID, kind errs.Kind, body []byte, t hlc.Timestamp, v ids.Version) {
	if m.diverged || m.dying {
		return
	}
	pos, ok := o.position[id]
	if !ok || pos >= m.pos {
		o.w.fail("W6: %v completed, but node %d has not delivered it", id, m.id)
		return
	}
	o.run(pos + 1)
	if e := &o.entries[pos]; e.kind != kind || e.time != t || e.version != v || !bytes.Equal(e.body, body) {
		o.w.fail("W6: %v returned %v, %x at %v, %d; want %v, %x at %v, %d",
			id, kind, body, v, t, e.kind, e.body, e.version, e.time)
	}
	o.w.reads.observe(pos + 1)
}
