package rpc

import (
	"bytes"
	"context"
	"errors"
	"net"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

type sample struct {
	Name   string
	Nil    []int
	Empty  []int
	At     time.Time  `json:"at,omitzero"`
	Nested *sample    `json:"nested,omitempty"`
	Inner  *struct{}  `json:"inner,omitempty"`
	UID    *uint32    `json:"uid,omitempty"`
	Until  *time.Time `json:"until,omitempty"`
}

const (
	echo Method[sample, sample] = "echo"
	fail Method[string, int]    = "fail"
)

func newMux() Mux {
	mux := Mux{}
	echo.Handle(mux, func(_ context.Context, s sample) (sample, error) { return s, nil })
	fail.Handle(mux, func(_ context.Context, text string) (int, error) {
		return 7, hint.Add(errs.New(errs.Busy, "%s", text), "wait 100%%")
	})
	return mux
}

func direct(ctx context.Context, request []byte) ([]byte, error) {
	return Reply(newMux().ServeMessage(ctx, request)), nil
}

// What --json prints depends on these distinctions.
func TestValuesSurvive(t *testing.T) {
	at := time.Unix(1700000000, 123456789).UTC()
	want := sample{
		Name: "\xff\x00", Empty: []int{}, At: at, Nested: &sample{}, Inner: &struct{}{}, UID: new(uint32), Until: &at,
	}
	if got, err := echo.Call(t.Context(), direct, want); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
}

func TestErrorSurvives(t *testing.T) {
	n, err := fail.Call(t.Context(), direct, "\xff is 5% busy")
	if n != 0 || !errors.Is(err, errs.Busy) || err.Error() != "\xff is 5% busy" || hint.Of(err) != "wait 100%" {
		t.Errorf("got %d, %q with the hint %q", n, err, hint.Of(err))
	}
	if !Answered(err) {
		t.Error("the handler's error does not count as an answer")
	}
	if _, err = fail.Call(t.Context(), direct, strings.Repeat("x", 1<<20)); len(err.Error()) != maxText {
		t.Errorf("an error of %d bytes arrived", len(err.Error()))
	}
	broken := func(context.Context, []byte) ([]byte, error) { return nil, errs.Busy }
	if _, err = fail.Call(t.Context(), broken, ""); err != errs.Busy || Answered(err) {
		t.Errorf("the transport's error became %v", err)
	}
}

// No reply that is meant as a failure passes for a success.
func TestFailureIsNeverSuccess(t *testing.T) {
	for name, b := range map[string][]byte{
		"no kind": Marshal(reply[any]{Error: &Error{}}), "no error": Reply(nil, nil), "a part": Part(nil), "empty": nil,
	} {
		if err := ParseError(b); errs.KindOf(err) == errs.OK {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestOtherVersions(t *testing.T) {
	type newer struct {
		Name   string
		DryRun bool `cbor:",omitempty"`
	}
	call := func(m Method[newer, newer], req newer) error { _, err := m.Call(t.Context(), direct, req); return err }
	if err := call("echo", newer{}); err != nil { // the reply has fields that newer lacks
		t.Errorf("a new field that is not set: %v", err)
	}
	if err := call("echo", newer{DryRun: true}); !errors.Is(err, errs.Invalid) || hint.Of(err) != versionHint {
		t.Errorf("an unknown field: %v, hint %q", err, hint.Of(err))
	}
	if err := call("format", newer{}); !errors.Is(err, errs.NotSupported) || hint.Of(err) != versionHint {
		t.Errorf("an unknown method: %v, hint %q", err, hint.Of(err))
	}
	if _, err := fail.Argument(Request{"echo", Marshal("")}); !errors.Is(err, errs.NotSupported) {
		t.Errorf("the argument of another method: %v", err)
	}
}

func TestReceive(t *testing.T) {
	parts := slices.Concat(Frame(Part(1)), Frame(Part(0)))
	for name, c := range map[string]struct {
		end       []byte
		failAt    int
		last      int
		kind      errs.Kind
		seen      []int
		remaining int
	}{
		"a result":        {end: append(Frame(Reply(3, nil)), 9), failAt: -1, last: 3, seen: []int{1, 0}, remaining: 1},
		"an error":        {end: Frame(Reply(3, errs.Stale)), failAt: -1, kind: errs.Stale, seen: []int{1, 0}},
		"cut off":         {failAt: -1, kind: errs.Unavailable, seen: []int{1, 0}},
		"the caller ends": {failAt: 1, kind: errs.Range, seen: []int{1}, remaining: len(Frame(Part(0)))},
	} {
		var seen []int
		r := bytes.NewReader(slices.Concat(parts, c.end))
		last, err := fail.Receive(r, 100, func(n int) error {
			if seen = append(seen, n); n == c.failAt {
				return errs.Range
			}
			return nil
		})
		if last != c.last || errs.KindOf(err) != c.kind || !slices.Equal(seen, c.seen) || r.Len() != c.remaining {
			t.Errorf("%s: parts %v, then %d, %v; %d bytes remain", name, seen, last, err, r.Len())
		}
	}
}

func TestReadLimits(t *testing.T) {
	const limit = 100
	valid := echo.Request(sample{})
	for name, c := range map[string]struct {
		input []byte
		want  errs.Kind
	}{
		"valid":          {Frame(valid), errs.OK},
		"nothing":        {nil, errs.Unavailable},
		"half a length":  {[]byte{1, 0}, errs.Unavailable},
		"half a message": {Frame(valid)[:10], errs.Unavailable},
		"at the limit":   {Frame(make([]byte, limit)), errs.Invalid},
		"too long":       {Frame(make([]byte, limit+1))[:4], errs.TooLarge}, // refused before its body arrives
		"trailing data":  {Frame(append(valid, 0)), errs.Invalid},
		"deeply nested":  {Frame(bytes.Repeat([]byte{0x81}, limit)), errs.Invalid},
	} {
		if _, err := ReadRequest(bytes.NewReader(c.input), limit); errs.KindOf(err) != c.want {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
	}
}

func TestOver(t *testing.T) {
	near, far := net.Pipe()
	defer near.Close()
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		if r, err := ReadRequest(far, 100); err == nil {
			_ = Write(far, Reply(newMux().Serve(ctx, r)))
		}
		_, _ = ReadRequest(far, 100)
		cancel()
	}()
	if got, err := echo.Call(ctx, Over(near, 100), sample{Name: "x"}); err != nil || got.Name != "x" {
		t.Errorf("got %+v, %v", got, err)
	}
	if _, err := echo.Call(ctx, Over(near, 100), sample{}); !errors.Is(err, os.ErrDeadlineExceeded) || Answered(err) {
		t.Errorf("a canceled call: %v", err)
	}
}

// FuzzMessages feeds any bytes to a server and to a caller. The server's reply must be well-formed.
func FuzzMessages(f *testing.F) {
	f.Add(Frame(echo.Request(sample{Name: "x", At: time.Unix(1, 0), Nested: &sample{}})))
	f.Add(Frame(fail.Request("x")))
	f.Add(slices.Concat(Frame(Part(sample{})), Frame(Reply(nil, errs.Busy))))
	f.Fuzz(func(t *testing.T, input []byte) {
		if request, err := Read(bytes.NewReader(input), 1<<10); err == nil {
			b, _ := direct(t.Context(), request)
			if _, err := ParseReply[struct{ Name string }](b); err != nil && !Answered(err) {
				t.Errorf("the reply is malformed: %v", err)
			}
		}
		_, err := echo.Receive(bytes.NewReader(input), 1<<10, func(sample) error { return nil })
		if err != nil && errs.KindOf(err) == errs.OK {
			t.Errorf("an error without a kind: %v", err)
		}
	})
}
