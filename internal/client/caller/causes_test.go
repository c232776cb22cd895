package caller

import (
	"context"
	"errors"
	"slices"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/streams"
	"dfs/internal/streams/session"
)

// A recorder is a session that lists its calls.
type recorder struct {
	session.Session
	calls   []string
	failure error // of Head
}

func (r *recorder) Head(_ context.Context, id streams.ID, _ hlc.Timestamp) (streams.Position, error) {
	r.calls = append(r.calls, "head "+id.Name)
	return streams.Position{}, r.failure
}

func (r *recorder) Submit(_ context.Context, op *streams.Op, _ []byte, _ func(streams.Result, error)) error {
	r.calls = append(r.calls, "submit "+op.Stream.Name)
	return nil
}

// CA1
func TestLaterSessionFollows(t *testing.T) {
	var c causes
	submit := func(s session.Session, name string) error {
		return s.Submit(t.Context(), &streams.Op{Stream: streams.ID{Name: name}}, nil, nil)
	}
	first := c.follow(new(recorder))
	_, err := first.Head(t.Context(), streams.ID{Name: "read"}, 0)
	if err := errors.Join(err, submit(first, "written")); err != nil {
		t.Fatal(err)
	}
	r := &recorder{failure: errs.Interrupted}
	second := c.follow(r)
	if err := submit(second, "early"); !errors.Is(err, errs.Interrupted) {
		t.Errorf("before the heads were read: got %v", err)
	}
	r.calls, r.failure = nil, errs.NotFound
	if err := errors.Join(submit(second, "x"), submit(second, "y")); err != nil {
		t.Fatal(err)
	}
	slices.Sort(r.calls[:2])
	if want := []string{"head read", "head written", "submit x", "submit y"}; !slices.Equal(r.calls, want) {
		t.Errorf("got %q, want %q", r.calls, want)
	}
}
