package replicated

import (
	"bytes"
	"testing"
)

func FuzzRestore(f *testing.F) {
	type state struct{ Next *state }
	format, _ := newStateFormat[state]()
	var seed bytes.Buffer
	if err := format.snapshot(&state{&state{}}, &seed); err != nil {
		f.Fatal(err)
	}
	f.Add(seed.Bytes())
	f.Fuzz(func(t *testing.T, b []byte) {
		if s, err := format.restore(bytes.NewReader(b)); err == nil && s.(*state) == nil {
			t.Fatal("no state and no error")
		}
		_ = stateFormat[state]{}.checkHeader(b) // as for a Snapshotter
	})
}
