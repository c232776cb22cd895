package streams

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/tests/testenv"
)

// A model is all that the results of its operations have revealed about one stream.
type model struct {
	id      ID
	exists  bool
	kind    bool // volatile
	head    Position
	entries []Entry
	batches map[uint64][]Position // by sender
	members Members
	epoch   uint64
	began   map[MemberID]uint64 // the epoch whose state a member holds

	upload    Op     // the last section
	uploaded  []byte // the sections up to that one
	snapshots map[Position][]byte
}

func pick[T any](rng *rand.Rand, from ...T) T { return from[rng.IntN(len(from))] }

// randomOp returns an operation that is valid more often than not.
func (m *model) randomOp(rng *rand.Rand) (o Op, data []byte) {
	o = Op{Stream: m.id, Volatile: m.kind != (rng.IntN(20) == 0), Member: member(1 + rng.IntN(3))}
	o.Code = pick(rng, Create, Append, Append, Append, Append, Join, Update, Leave, Leave, Section, Section, Trim, Delete)
	if n := len(m.entries); n > 0 {
		o.At = m.entries[max(0, n-1-rng.IntN(4))].Position
	}
	switch o.Code {
	case Append:
		o.Sender, o.Count = 1+rng.Uint64N(2), 1+rng.IntN(3)
		o.Counter = uint64(max(1, len(m.batches[o.Sender])+pick(rng, 1, 1, 1, 2, -rng.IntN(Window+1))))
		for range o.Count {
			data = AppendMessage(data, []byte{byte(rng.Uint32())})
		}
	case Update:
		o.Ready, o.Epoch, o.Info = rng.IntN(4) > 0, m.began[o.Member], []byte{byte(rng.Uint32())}
	case Section:
		if m.upload.Code == Section && rng.IntN(4) > 0 {
			o.At, o.Index = m.upload.At, m.upload.Index+pick[uint32](rng, 1, 1, 1, 2)
			o.Member = pick(rng, m.upload.Member, m.upload.Member, o.Member)
		}
		o.Last, data = rng.IntN(2) == 0, []byte{byte(rng.Uint32())}
	case Trim:
		o.Keep = pick[uint64](rng, 0, 1000, 4000)
	}
	return o, data
}

// accepts reports whether an operation must succeed.
func (m *model) accepts(o *Op) bool {
	sent := uint64(len(m.batches[o.Sender]))
	switch {
	case o.Code == Create:
		return !m.exists || o.Volatile == m.kind
	case o.Code == Delete:
		return len(m.members) == 0
	case !m.exists:
		return false
	case o.Code == Append:
		next := o.Counter == sent+1 && (!m.kind || len(m.members.Ready()) > 0)
		return o.Volatile == m.kind && (next || o.Counter <= sent && o.Counter+Window > sent) // ST2
	case o.Code == Update:
		return m.members.Index(o.Member) >= 0 && o.Epoch == m.epoch // ST5
	case o.Code == Section && o.Index > 0:
		return o.Member == m.upload.Member && o.At == m.upload.At && o.Index == m.upload.Index+1 // ST3
	case o.Code == Section:
		for p := range m.snapshots {
			if p.Time >= o.At.Time {
				return false
			}
		}
		return !m.kind && len(m.entries) > 0
	}
	return true
}

// execute applies a successful operation, and returns the position that it must report.
func (m *model) execute(o *Op, data []byte, at hlc.Timestamp) Position {
	e := Entry{Prev: m.head, Position: Position{m.head.Version + 1, at}}
	switch sent := m.batches[o.Sender]; {
	case o.Code == Create && !m.exists:
		*m = model{
			id: m.id, exists: true, kind: o.Volatile, head: Position{Time: at},
			batches: map[uint64][]Position{}, began: map[MemberID]uint64{}, snapshots: map[Position][]byte{},
		}
	case o.Code == Delete:
		last := m.head
		*m = model{id: m.id, kind: !m.kind}
		return last
	case o.Code == Append && o.Counter <= uint64(len(sent)):
		return sent[o.Counter-1]
	case o.Code == Append:
		e.Version, e.Sender, e.Data = m.head.Version+uint64(o.Count), o.Sender, data
		m.batches[o.Sender], m.entries, m.head = append(sent, e.Position), append(m.entries, e), e.Position
	case o.Code == Join || o.Code == Update || o.Code == Leave && m.members.Index(o.Member) >= 0:
		m.changeMembers(o)
		e.Members, e.Epoch = m.members, m.epoch
		m.entries, m.head = append(m.entries, e), e.Position
	case o.Code == Section:
		if o.Index == 0 {
			m.uploaded = nil
		}
		if m.upload, m.uploaded = *o, append(m.uploaded, data...); o.Last {
			m.upload, m.snapshots[o.At] = Op{}, m.uploaded
		}
	}
	return m.head
}

func (m *model) changeMembers(o *Op) {
	if m.members = slices.Clone(m.members); o.Code == Update {
		m.members[m.members.Index(o.Member)] = Member{ID: o.Member, Ready: o.Ready, Info: o.Info}
		return
	}
	m.members = slices.DeleteFunc(m.members, func(other Member) bool { return other.ID == o.Member })
	if o.Code == Join {
		founder := m.kind && len(m.members.Ready()) == 0
		if founder {
			m.epoch++
		}
		m.members, m.began[o.Member] = append(m.members, Member{ID: o.Member, Ready: founder}), m.epoch
	}
}

// compare checks the stored stream against the model.
func (m *model) compare(h *harness) {
	h.check(m.id)
	s, err := GetState(h.r(), m.id)
	if m.exists != (err == nil) || s.Head != m.head || s.Epoch != m.epoch || !same(s.Members, m.members) {
		h.t.Fatalf("the state is %+v (%v), and the model %+v", s, err, m)
	}
	for _, id := range s.Members.Ready() {
		if m.began[id] != s.Epoch {
			h.t.Fatalf("ST5: member %v is ready in epoch %d with the state of epoch %d", id, s.Epoch, m.began[id])
		}
	}
	want := slices.DeleteFunc(slices.Clone(m.entries), func(e Entry) bool { return m.kind || e.Time <= s.Start.Time })
	if got := h.entries(m.id, 0); !same(got, want) {
		h.t.Fatalf("ST4: the entries are %+v, want %+v", got, want)
	}
	for _, snapshot := range s.Snapshots {
		if got := h.snapshot(m.id, snapshot); !bytes.Equal(got, m.snapshots[snapshot.Position]) {
			h.t.Fatalf("ST3: snapshot %+v is %x, want %x", snapshot, got, m.snapshots[snapshot.Position])
		}
	}
}

// ST1 ST2 ST3 ST4 ST5 ST6: random operations on streams with adjacent keys agree with a model.
func TestModel(t *testing.T) {
	rng, h := testenv.Rand(t), newHarness(t)
	models := []*model{{id: ID{"a", 0}}, {id: ID{"a", 1}, kind: true}, {id: ID{"a", 'e'}}, {id: ID{"ae", 0}}}
	for range 10_000 {
		m := pick(rng, models...)
		o, data := m.randomOp(rng)
		r, kind := h.apply(o.Encode(), data)
		if m.accepts(&o) != (kind == errs.OK) {
			t.Fatalf("%+v yields %v in %+v", o, kind, m)
		} else if kind != errs.OK {
			continue
		}
		before := len(m.entries)
		if want := m.execute(&o, data, h.now); r.Position != want {
			t.Fatalf("ST2: %+v yields %v, want %v", o, r.Position, want)
		}
		if e, ok := Delivered(&o, &r, data); ok != (len(m.entries) > before) || ok && !same(e, m.entries[before]) {
			t.Fatalf("ST1: %+v delivers %+v (%v)", o, e, ok)
		}
		m.compare(h)
	}
}

// ST6: Join fails once a stream has MaxMembers, but a member may join again.
func TestMaxMembers(t *testing.T) {
	h := newHarness(t)
	h.must(Op{Code: Create}, "")
	for n := range MaxMembers {
		h.must(Op{Code: Join, Member: member(n)}, "")
	}
	extra := Op{Code: Join, Stream: testID, Member: member(MaxMembers)}
	if _, kind := h.apply(extra.Encode(), nil); kind != errs.TooLarge {
		t.Errorf("ST6: one member too many yields %v", kind)
	}
	if r := h.must(Op{Code: Join, Member: member(0)}, ""); len(r.Members) != MaxMembers {
		t.Errorf("%d members after one has joined again", len(r.Members))
	}
}

// ST3 ST4: garbage collection and moves find the data of entries and sections, and nothing else.
func TestReferences(t *testing.T) {
	h := populated(t)
	var found []string
	if err := References(h.x, 1, func(ref DataRef) error {
		found = append(found, string(h.data(ref)))
		return nil
	}); err != nil || !slices.Equal(found, []string{"whole", "part", "\x01a", "\x01b"}) {
		t.Errorf("References found %q: %v", found, err)
	}
	h.r().Scan(nil, nil, func(key, value []byte) bool {
		if _, ok := Reference(key, value); ok {
			want := DataRef{LSN: 1 << 40, Off: 2, Len: 3}
			moved := Relocate(value, want)
			if got, _ := Reference(key, moved); got != want || !bytes.Equal(moved[refSize:], value[refSize:]) {
				t.Errorf("Relocate changed %x to %x", value, moved)
			}
		}
		return true
	})
}
