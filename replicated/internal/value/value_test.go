package value

import (
	"bytes"
	"database/sql"
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"math"
	"math/big"
	"net/netip"
	"net/url"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
	_ "time/tzdata"

	"google.golang.org/protobuf/types/known/timestamppb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"dfs/internal/leaf/codec"
	"dfs/internal/streams"
)

func must[V any](v V, err error) V {
	if err != nil {
		panic(err)
	}
	return v
}

func planOf[V any]() *Plan { return must(NewPlan(reflect.TypeFor[V]())) }

func argPlanOf[V any](version uint32) *Plan {
	return must(NewArgPlan(reflect.TypeFor[V](), func() uint32 { return version }))
}

func encodeState[V any](v *V) ([]byte, error) {
	var buf bytes.Buffer
	err := planOf[*V]().WriteState(&buf, v)
	return buf.Bytes(), err
}

func digestOf[V any](v *V) string {
	var buf strings.Builder
	must(0, planOf[*V]().WriteDigest(&buf, v))
	return buf.String()
}

// restored returns a state after a snapshot, which must not change its digest.
func restored[V any](t *testing.T, v *V) (got *V) {
	t.Helper()
	encoded := must(encodeState(v))
	must(0, planOf[*V]().DecodeState(encoded, &got))
	if clear(encoded); digestOf(got) != digestOf(v) {
		t.Errorf("%T has another digest after a snapshot", v)
	}
	return got
}

// sent returns a value as a program with the type R receives it.
func sent[R, V any](v V) (got R, err error) {
	err = argPlanOf[R](0).DecodeArg(must(argPlanOf[V](0).AppendMessage(nil, &v)), &got)
	return got, err
}

type awkward struct {
	Text         string
	Nil, Empty   map[string]int `json:"-"`
	None, Bytes  []byte         `cbor:",omitempty"`
	ByPair       map[[2]int]string
	Times        []time.Time
	Inf          float64
	Small        float32
	Max          uint64
	Min          int64
	Address      netip.Addr
	Big          *big.Int
	Next         *awkward
	ToNil        **int
	Long         []int
	Hash         [4]byte
	cache        int `cbor:"-"`
	embeddedPart     // its exported fields count
	time.Time
}

type embeddedPart struct{ Inner bool }

func sample(long int) awkward {
	return awkward{
		Text: "\xff is no UTF-8", Empty: map[string]int{}, Bytes: []byte{},
		ByPair: map[[2]int]string{{1, 2}: "x", {}: ""},
		Times: []time.Time{
			{}, time.Unix(1e9, 123456789).UTC(), time.Date(-5, 1, 1, 0, 0, 0, 1, time.UTC), time.Unix(1<<40, 0).UTC(),
		},
		Inf: math.Inf(-1), Small: 0.1, Max: math.MaxUint64, Min: math.MinInt64, Address: netip.MustParseAddr("::1"),
		Big: big.NewInt(-7), Next: &awkward{cache: 0}, ToNil: new(*int), Long: make([]int, long), Hash: [4]byte{3: 1},
		embeddedPart: embeddedPart{true}, Time: time.Unix(5, 0).UTC(),
	}
}

func TestValuesSurvive(t *testing.T) {
	v := sample(200_000)
	if got := restored(t, &v); !reflect.DeepEqual(*got, v) {
		t.Errorf("the state has become %#.300v", got)
	}
	if got := must(sent[awkward](v)); !reflect.DeepEqual(got, v) {
		t.Errorf("the argument has become %#.300v", got)
	}
	floats := struct{ Zero, NaN float64 }{math.Copysign(0, -1), math.Float64frombits(0x7ff8000000000123)}
	got := restored(t, &floats)
	if !math.Signbit(got.Zero) || math.Float64bits(got.NaN) != math.Float64bits(floats.NaN) {
		t.Errorf("the floats have become %v", got)
	}
}

func TestZones(t *testing.T) {
	berlin := must(time.LoadLocation("Europe/Berlin"))
	winter := time.Date(2027, 1, 15, 9, 0, 0, 1, berlin)
	for _, at := range []time.Time{
		winter, winter.Local(), winter.In(time.FixedZone("odd", 3601)), time.Time{}.In(berlin),
		winter.In(must(time.LoadLocation("Etc/GMT+5"))),
	} {
		got := *restored(t, &at)
		if got.AddDate(0, 6, 0).String() != at.AddDate(0, 6, 0).String() ||
			got.Location().String() != at.Location().String() {
			t.Errorf("the state %v has become %v", at, got)
		}
		type wrapped struct{ time.Time }
		arg := must(sent[map[wrapped]*time.Time](map[wrapped]*time.Time{{at}: &at}))
		for key, value := range *restored(t, &arg) {
			_, end := value.ZoneBounds()
			if key.Time != *value || arg[key] == nil || value.String() != at.String() ||
				!end.IsZero() || value.Location() == time.Local {
				t.Errorf("the argument %v has become %v and %v, in %v", at, key, value, value.Location())
			}
		}
	}
	if _, err := encodeState(&map[time.Time]int{winter: 1}); err == nil {
		t.Error("a key that no lookup would find was accepted")
	}
}

func TestURLsSurvive(t *testing.T) {
	urls := []url.URL{
		{Host: "example.com "}, {Host: "b", Path: "key"}, {User: url.User("")}, {User: url.User("a:/@ %\xff")},
		{User: url.UserPassword("", "")}, {User: url.UserPassword("a", "?#:@")},
	}
	if got := *restored(t, &urls); !reflect.DeepEqual(got, urls) {
		t.Errorf("got %#v", got)
	}
}

type link struct{ Prev, Next *link }

func TestSharingSurvives(t *testing.T) {
	type graph struct {
		Root   *graph
		ByName map[string]*link
		Same   map[string]*link
		A, B   []int
	}
	g := &graph{ByName: map[string]*link{"first": {}}, A: []int{1}}
	last := g.ByName["first"]
	for range 2 * maxDepth {
		last.Next = &link{Prev: last}
		last = last.Next
	}
	g.Root, g.Same, g.B, g.ByName["last"] = g, g.ByName, g.A, last
	got := restored(t, g)
	got.A[0], got.Same["new"] = 2, nil
	for last = got.ByName["first"]; last.Next != nil && last.Next.Prev == last; {
		last = last.Next
	}
	if got.Root != got || got.B[0] != 2 || len(got.ByName) != 3 || last != got.ByName["last"] {
		t.Error("parts that shared memory have become copies")
	}
}

func TestOverlapIsRefused(t *testing.T) {
	type parts struct {
		Before    *int
		All, Some []int
		N         int
	}
	all, self := []int{1, 2, 3}, &parts{}
	self.Before = &self.N
	for _, p := range []*parts{{Before: &all[1], All: all}, {All: all, Some: all[:1]}, self} {
		if _, err := encodeState(p); err == nil || planOf[*parts]().WriteDigest(io.Discard, p) == nil {
			t.Errorf("%+v was accepted", p)
		}
	}
	values := url.Values{}
	if _, err := encodeState(&struct {
		A url.Values
		B map[string][]string
	}{values, values}); err == nil {
		t.Error("a map with two types was accepted")
	}
	restored(t, &parts{All: all[:1], Some: all[1:]})
	restored(t, new(bytes.Split([]byte("parts of  one argument"), []byte(" "))[1:]))
	type loop []loop
	l := make(loop, 1)
	l[0] = l
	if _, err := planOf[loop]().AppendMessage(nil, &l); err == nil {
		t.Error("an argument that contains itself was accepted")
	}
}

func TestReleases(t *testing.T) {
	type old struct{ N int8 }
	type newer struct {
		N     int
		Added awkward
	}
	if digestOf(&old{1}) != digestOf(&newer{N: 1}) || must(sent[*old](newer{N: 1})).N != 1 ||
		must(sent[newer](&old{1})).N != 1 {
		t.Error("a field that is not set makes a difference")
	}
	v := []newer{{1, sample(3)}, {N: 2}}
	if _, err := sent[[]old](v); !errors.Is(err, ErrUnknownField) {
		t.Errorf("an argument with a new field: %v", err)
	}
	if _, err := sent[old](newer{N: 300}); err == nil {
		t.Error("a number was cut off")
	}
	var got []old
	err := planOf[[]old]().DecodeReply(must(planOf[[]newer]().AppendMessage(nil, &v)), &got)
	if err != nil || !slices.Equal(got, []old{{1}, {2}}) {
		t.Errorf("a reply with a new field: %v, %v", got, err)
	}
}

// A boxed value encodes itself, and ignores the fields that it lacks.
type boxed[V any] struct{ body V }

func (b *boxed[V]) MarshalBinary() ([]byte, error)    { return json.Marshal(b.body) }
func (b *boxed[V]) UnmarshalBinary(data []byte) error { return json.Unmarshal(data, &b.body) }

// wantAccepted checks that the sender of v and a host with the type R agree on whether R can hold it.
func wantAccepted[R, V any](t *testing.T, v V, want bool) {
	t.Helper()
	host := must(planOf[R]().Paths())
	announced := slices.Concat(host.Plain(), host.Inner())
	set := must(planOf[V]().Paths()).Set(&v)
	if slices.ContainsFunc(set, func(p string) bool { return !slices.Contains(announced, p) }) == want {
		t.Errorf("the argument sets %q, and the host has %q", set, announced)
	}
	if _, err := sent[R](v); want && err != nil || !want && !errors.Is(err, ErrUnknownField) {
		t.Errorf("%T as %v: %v", v, reflect.TypeFor[R](), err)
	}
}

func TestOpaqueArguments(t *testing.T) {
	type old struct{ N int }
	type newer struct{ Added, N int }
	type pair[A, B any] struct {
		A boxed[A]
		B []boxed[B]
	}
	wantAccepted[boxed[old]](t, boxed[newer]{newer{N: 1}}, false)
	wantAccepted[boxed[newer]](t, boxed[old]{old{1}}, true)
	both := pair[newer, newer]{boxed[newer]{newer{1, 1}}, []boxed[newer]{{}, {newer{2, 2}}}}
	wantAccepted[pair[newer, old]](t, both, false)
	wantAccepted[pair[newer, old]](t, pair[newer, newer]{both.A, []boxed[newer]{{}}}, true)
	wantAccepted[old](t, struct{ Unset boxed[old] }{}, true)

	nullable := boxed[sql.Null[newer]]{sql.Null[newer]{V: newer{1, 1}, Valid: true}}
	wantAccepted[boxed[sql.Null[old]]](t, nullable, false)

	type tagged struct {
		Renamed int `cbor:"N"` // which JSON ignores
	}
	wantAccepted[boxed[tagged]](t, boxed[old]{old{1}}, false)

	type message struct{ M *wrapperspb.Int64Value }
	type extended struct {
		M     *wrapperspb.Int64Value
		Added *timestamppb.Timestamp
	}
	wantAccepted[boxed[extended]](t, boxed[message]{message{wrapperspb.Int64(1)}}, true)
	wantAccepted[boxed[message]](t, boxed[extended]{extended{M: wrapperspb.Int64(1)}}, false)

	type short struct{ Next *struct{ Next *struct{} } }
	type chain struct{ Next *chain }
	type longer struct{ Prev, Next *longer }
	wantAccepted[boxed[short]](t, boxed[chain]{chain{&chain{}}}, false)
	wantAccepted[boxed[longer]](t, boxed[chain]{chain{&chain{}}}, true)

	type fan[V any] struct{ A, B, C, D, E, F, G, H *V }
	type huge[V any] = boxed[fan[fan[fan[fan[fan[fan[fan[fan[V]]]]]]]]]
	var wide huge[newer]
	must(0, wide.UnmarshalBinary([]byte(`{"A":{}}`)))
	wantAccepted[huge[newer]](t, wide, true)
	wantAccepted[huge[old]](t, wide, false)

	if _, err := sent[string](both.A); err == nil {
		t.Error("the output of MarshalBinary was taken for a string")
	}
	encoded := must(argPlanOf[pair[newer, newer]](1).AppendMessage([]byte("kept"), &both))[len("kept"):]
	for version, want := range []error{ErrUnknownField, ErrUnknownField, nil} {
		err := argPlanOf[pair[old, old]](uint32(version)).DecodeArg(encoded, new(pair[old, old]))
		if !errors.Is(err, want) {
			t.Errorf("version %d decodes version 1: %v", version, err)
		}
		// A query, or the update of a client with a token, is refused rather than misread.
		err = argPlanOf[pair[old, old]](uint32(version)).DecodeUntrusted(encoded, new(pair[old, old]))
		if !errors.Is(err, ErrUnknownField) {
			t.Errorf("version %d decodes a request of version 1: %v", version, err)
		}
	}
	var watched struct{ B []boxed[old] }
	err := argPlanOf[struct{ B []boxed[old] }](0).DecodeReply(encoded, &watched)
	if err != nil || watched.B[1].body.N != 2 {
		t.Errorf("a watcher gets %v, %v", watched, err)
	}
}

// A prefixed string or list of bytes encodes itself with a byte more.
type (
	prefixedString string
	prefixedBytes  []byte
)

func (p prefixedString) MarshalBinary() ([]byte, error) { return append([]byte{1}, p...), nil }
func (p prefixedBytes) MarshalBinary() ([]byte, error)  { return append([]byte{1}, p...), nil }

func (p *prefixedString) UnmarshalBinary(b []byte) error { *p = prefixedString(b[1:]); return nil }
func (p *prefixedBytes) UnmarshalBinary(b []byte) error  { *p = b[1:]; return nil }

// wantMismatch checks that a program with the type R reads v neither as a state, nor as an argument or a reply.
func wantMismatch[R, V any](t *testing.T, v V) {
	t.Helper()
	_, argErr := sent[R](v)
	stateErr := planOf[*R]().DecodeState(must(encodeState(&v)), new(*R))
	replyErr := planOf[R]().DecodeReply(must(planOf[V]().AppendMessage(nil, &v)), new(R))
	if argErr == nil || stateErr == nil || replyErr == nil {
		t.Errorf("%T as %v: argument %v, state %v, reply %v", v, reflect.TypeFor[R](), argErr, stateErr, replyErr)
	}
}

// A type that begins or ceases to encode itself is another type.
func TestMarshalerIsNoString(t *testing.T) {
	wantMismatch[prefixedString](t, "alice")
	wantMismatch[string](t, prefixedString("alice"))
	wantMismatch[prefixedBytes](t, []byte("alice"))
	wantMismatch[[]byte](t, prefixedBytes("alice"))
	wantMismatch[netip.Addr](t, "four")
	wantMismatch[string](t, netip.MustParseAddr("::1"))
}

func TestPaths(t *testing.T) {
	type item struct{ ID, SKU int }
	type order struct {
		ID    int
		Items []item
		ByKey map[item]*big.Int
		A, B  *item
		Next  *order
	}
	shared, paths := &item{SKU: 1}, must(planOf[order]().Paths())
	cycle := &order{}
	cycle.Next = cycle
	for want, v := range map[string]order{
		".Items .Items.ID":                   {Items: []item{{}, {ID: 1}}},
		".ByKey .ByKey[key].ID":              {ByKey: map[item]*big.Int{{ID: 1}: big.NewInt(1)}},
		".A .A.SKU .B .B.SKU":                {A: shared, B: shared},
		`.ID .Next .Next (which repeats "")`: {ID: 1, Next: cycle},
	} {
		set := paths.Set(&v)
		unknown := func(p string) bool { return !slices.Contains(paths.Plain(), p) }
		if strings.Join(set, " ") != want || slices.ContainsFunc(set, unknown) {
			t.Errorf("got %q of %q, want %s", set, paths.Plain(), want)
		}
	}
}

func shapeOf[V any](v *V, all bool) Shape {
	d := codec.NewDecoder(ShapeOf(reflect.ValueOf(v).Elem(), all).Append(nil))
	return ReadShape(&d)
}

func TestShape(t *testing.T) {
	type old struct {
		id, Time int
		items    []struct{ price int }
		at       struct{ Version uint64 }
		next     *old
	}
	type item struct{ id, price int }
	type newer struct {
		mu    sync.Mutex
		id    int
		items map[string]*item
		at    streams.Position
		unset int
		cache int `cbor:"-"`
	}
	for want, v := range map[string]*newer{
		"":          {id: 1, cache: 1},
		".items.id": {items: map[string]*item{"": {id: 1, price: 1}}},
		".at.Time":  {at: streams.Position{Version: 1}},
		".unset":    {unset: 1},
	} {
		v.mu.Lock()
		if got, _ := shapeOf(new(old), true).Lacks(shapeOf(v, false)); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	full := old{id: 1, Time: 1, items: []struct{ price int }{}, at: struct{ Version uint64 }{1}, next: new(old)}
	if got, found := shapeOf(new(old), true).Lacks(shapeOf(&full, false)); found {
		t.Errorf("a type lacks its own field %s", got)
	}
	if n := shapeOf(new(struct{ at time.Time }), true).NumFields(); n != 1 {
		t.Errorf("a time has %d fields", n)
	}
}

// A short message must not take much memory, or keep any.
func TestHostileMessages(t *testing.T) {
	shared := []byte{tagList, 2, tagShared, tagBytes, 1, 'x', tagRef, 0}
	p := planOf[[][]byte]()
	if p.DecodeState(shared, new([][]byte)) != nil || p.DecodeArg(shared, new([][]byte)) == nil {
		t.Error("only a state may share slices")
	}

	type nest []nest
	nested := append(bytes.Repeat(binary.AppendUvarint([]byte{tagList}, 10_000), 1000), make([]byte, 10_000)...)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	err := planOf[nest]().DecodeArg(nested, new(nest))
	if runtime.ReadMemStats(&after); err == nil || after.TotalAlloc-before.TotalAlloc > 10<<20 {
		t.Errorf("nested lists have taken %d bytes: %v", after.TotalAlloc-before.TotalAlloc, err)
	}

	zeros := append([]byte{tagList, 100}, make([]byte, 100)...)
	if err := planOf[[][1 << 20]byte]().DecodeUntrusted(zeros, new([][1 << 20]byte)); !errors.Is(err, ErrTooLarge) {
		t.Errorf("100 MiB of zeros: %v", err)
	}

	type chain struct{ Next *chain }
	deep := Shape{nil, {{"", 2}}, {{".body", 3}}}
	for range 10 * maxShapeDepth {
		deep = append(deep, []shapeField{{".Next", len(deep) + 1}})
	}
	if _, found := planOf[boxed[chain]]().shape.Lacks(append(deep, nil)); !found {
		t.Error("a shape may be nested without a limit")
	}

	inZone := func(name string) time.Time { return must(sent[time.Time](time.Unix(1, 0).In(time.FixedZone(name, 1)))) }
	kept := inZone("kept")
	inZone("dropped")
	for i, cached := 0, true; cached; i++ {
		if i == 1000 {
			t.Fatal("a zone that is not in use stays in memory")
		}
		runtime.GC()
		time.Sleep(time.Millisecond)
		_, cached = locations.Load(zone{zoneFixed, "dropped", 1})
	}
	if kept != inZone("kept") {
		t.Error("equal times are not equal under ==")
	}
}

func TestLossyTypesAreRejected(t *testing.T) {
	type private struct{ n int }
	for want, v := range map[string]any{
		"private.n is not exported": private{n: 1},
		"[key].n is not exported":   map[private]int{},
		".Values has the type":      struct{ Values []any }{},
		"has the type func()":       new(func()),
		"pointers in its keys":      map[[1]*int]int{},
		"have the same name": struct {
			embeddedPart
			Inner int
		}{},
	} {
		if _, err := NewPlan(reflect.TypeOf(v)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}

func FuzzDecode(f *testing.F) {
	v, p := sample(3), planOf[*awkward]()
	f.Add(must(encodeState(&v)))
	f.Add(must(p.AppendMessage(nil, new(&v))))
	f.Fuzz(func(t *testing.T, b []byte) {
		_ = p.DecodeReply(b, new(*awkward))
		var state *awkward
		if p.DecodeState(b, &state) != nil {
			return
		}
		if again, err := encodeState(state); err == nil && p.DecodeState(again, new(*awkward)) != nil {
			t.Fatal("a decoded state does not survive a snapshot")
		}
	})
}

func FuzzDecodeOpaque(f *testing.F) {
	type arg[V any] struct{ Items []boxed[V] }
	f.Add(must(argPlanOf[arg[int]](0).AppendMessage(nil, &arg[int]{[]boxed[int]{{1}}})))
	f.Add(must(argPlanOf[arg[link]](0).AppendMessage(nil, &arg[link]{[]boxed[link]{{link{Next: &link{}}}}})))
	p := argPlanOf[arg[link]](0)
	f.Fuzz(func(t *testing.T, b []byte) {
		if p.DecodeUntrusted(b, new(arg[link])) == nil && p.DecodeReply(b, new(arg[link])) != nil {
			t.Fatal("a watcher cannot decode what a host accepts")
		}
	})
}
