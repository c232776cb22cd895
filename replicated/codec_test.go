package replicated

import (
	"bytes"
	"math"
	"math/big"
	"net/netip"
	"reflect"
	"strings"
	"testing"
	"time"
)

type awkward struct {
	Text         string
	Nil, Empty   map[string]int
	ByPair       map[[2]int]string
	Time, Zero   time.Time
	Inf          float64
	Max          uint64
	Address      netip.Addr
	Next         *awkward
	Long         []int
	cache        int `cbor:"-"`
	embeddedPart     // its exported fields count
}

type embeddedPart struct{ Inner int }

func roundTrip[V any](t *testing.T, v V) {
	t.Helper()
	if err := checkType[V](); err != nil {
		t.Fatal(err)
	}
	c := newCodec[V]()
	encoded := must(c.append(nil, v))
	got := must(c.decode(encoded))
	clear(encoded)
	if !reflect.DeepEqual(got, v) {
		t.Errorf("%T: got %.300v, want %.300v", v, got, v)
	}
}

func TestValuesSurviveEncoding(t *testing.T) {
	roundTrip(t, awkward{
		Text: "\xff is no UTF-8", Empty: map[string]int{}, ByPair: map[[2]int]string{{1, 2}: "x"},
		Time: time.Unix(1e9, 123456789).UTC(), Inf: math.Inf(-1), Max: math.MaxUint64,
		Address: netip.MustParseAddr("::1"), Next: &awkward{cache: 0}, Long: make([]int, 200_000),
		embeddedPart: embeddedPart{7},
	})
	roundTrip(t, []byte("bytes"))
	roundTrip(t, struct{}{})
	roundTrip(t, struct{ time.Time }{time.Unix(1e9, 1).UTC()})
	roundTrip(t, struct{ N *big.Int }{big.NewInt(7)})
	roundTrip(t, netip.MustParseAddr("10.0.0.1"))
	roundTrip(t, (*awkward)(nil))
}

func TestLossyTypesAreRejected(t *testing.T) {
	type private struct{ n int }
	_ = private{}.n
	for want, err := range map[string]error{
		"private.n is not exported": checkType[private](),
		"[key].n is not exported":   checkType[map[private]int](),
		".Values has the type":      checkType[struct{ Values []any }](),
		"has the type func()":       checkType[*func()](),
		"embeds time.Time": checkType[struct {
			time.Time
			Value int
		}](),
		"have the same name": checkType[struct {
			embeddedPart
			Inner int
		}](),
		"would be lost because": checkType[struct {
			N int `json:"-"`
		}](),
		"would become nil": checkType[struct {
			M map[int]int `json:"m,omitempty"`
		}](),
	} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}

func FuzzRestore(f *testing.F) {
	f.Add(must(encoder.Marshal(awkward{Text: "a", Next: &awkward{}})))
	f.Fuzz(func(t *testing.T, b []byte) {
		if state, err := restore[awkward](bytes.NewReader(b)); err == nil && state.(*awkward) == nil {
			t.Fatal("no state and no error")
		}
	})
}
