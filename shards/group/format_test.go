package group

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"dfs/internal/fs/fsmachine"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/statemachine"
)

const next = dataformat.Current + 1

// formatSpy records the formats with which it is called.
type formatSpy struct {
	fsmachine.Machine
	formats *[]dataformat.Format
}

func (s formatSpy) Apply(
	f dataformat.Format, _ index.Writer, _ ids.Subgroup, _ hlc.Timestamp, _ []byte, _ statemachine.DataRef,
) (errs.Kind, []byte) {
	*s.formats = append(*s.formats, f)
	return errs.OK, nil
}

func envelopeOf(f dataformat.Format, counter uint64, op []byte) []byte {
	return (&Envelope{Origin: 5, Incarnation: 1, Mount: 1, Counter: counter, Format: f, Op: op}).Encode()
}

// GR10: the format rises with the first operation that names it, stays, and is found again after a restart.
func TestFormatFollowsLog(t *testing.T) {
	var got []dataformat.Format
	h := newHarness(First)
	restart := func(newest dataformat.Format) error {
		h.m = NewMachine(formatSpy{formats: &got}, First)
		h.m.Formats.Newest = newest
		return h.m.Load(h.x)
	}
	for i, f := range []dataformat.Format{dataformat.Current, next, dataformat.Current} {
		if err := restart(next); err != nil {
			t.Fatal(err)
		}
		h.apply(t, envelopeOf(f, uint64(i+1), resize(1)))
	}
	if want := []dataformat.Format{dataformat.Current, next, next}; !slices.Equal(got, want) {
		t.Errorf("the operations were applied in the formats %v, want %v", got, want)
	}
	if err := restart(dataformat.Current); err == nil {
		t.Error("an earlier release loads the state of a later one")
	}
}

// GR5.
func TestValidateOp(t *testing.T) {
	batch := namespace.Batch{Holder: namespace.Holder{Node: 5, Incarnation: 1}, Format: next}.Encode()
	put := func(value string) []byte { return Put{Key: "k", Value: []byte(value)}.Encode() }
	for name, c := range map[string]struct {
		op     []byte
		newest dataformat.Format
		want   string // in the error
	}{
		"an operation":            {envelopeOf(dataformat.Current, 1, namespace.Init{}.Encode()), dataformat.Current, ""},
		"a refusal":               {(&Envelope{Refusal: errs.NoSpace}).Encode(), dataformat.Current, ""},
		"an unknown opcode":       {envelopeOf(dataformat.Current, 1, []byte{0x7f}), next, "unknown"},
		"a newer envelope":        {envelopeOf(next, 1, namespace.Init{}.Encode()), dataformat.Current, "has data format"},
		"another kind of it":      {envelopeOf(next, 1, nil)[:4], dataformat.Current, "has data format"},
		"a new operation":         {envelopeOf(next, 1, batch), next, ""},
		"the same, too early":     {envelopeOf(dataformat.Current, 1, batch), next, "needs data format"},
		"a newer step":            {(&Step{Action: Complete, Format: next}).Encode(), dataformat.Current, "has data format"},
		"an unknown action":       {(&Step{Action: lastAction + 1}).Encode(), next, "unknown"},
		"an unknown code":         {[]byte{marker, 99}, next, "unknown"},
		"no envelope":             {namespace.Init{}.Encode(), next, "malformed"},
		"an entry":                {put("good"), next, ""},
		"the deletion of one":     {put(""), next, ""},
		"an entry of a new shape": {put("bad"), next, "no good"},
	} {
		m := NewMachine(fsmachine.Machine{}, First)
		m.Formats.Newest = c.newest
		m.ValidateEntry = onlyGood
		if err := m.ValidateOp(ids.Namespace, c.op, 0); (err == nil) != (c.want == "") ||
			err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want %q", name, err, c.want)
		}
	}
}

func onlyGood(_ string, value []byte) error {
	if string(value) != "good" {
		return errors.New("no good")
	}
	return nil
}

// RG3: a state transfer can bring an entry that the replica has never seen in its log.
func TestLoadValidatesEntries(t *testing.T) {
	h := newHarness(Root)
	h.apply(t, Put{Key: "k", Value: []byte("bad")}.Encode())
	h.m.ValidateEntry = onlyGood
	if err := h.m.Load(h.x); err == nil {
		t.Error("the entry was accepted")
	}
}
