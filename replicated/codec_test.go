package replicated

import (
	"bytes"
	"reflect"
	"testing"

	"dfs/replicated/internal/value"
)

func FuzzRestore(f *testing.F) {
	type state struct{ Next *state }
	format, _ := newStateFormat[state]()
	var seed bytes.Buffer
	if err := format.snapshot(&state{&state{}}, &seed); err != nil {
		f.Fatal(err)
	}
	opaque := stateFormat[state]{shape: value.ShapeOf(reflect.ValueOf(state{}), true)} // as for a Snapshotter
	f.Add(seed.Bytes())
	f.Add(opaque.shape.Append([]byte{0}))
	f.Fuzz(func(t *testing.T, b []byte) {
		if s, err := format.restore(bytes.NewReader(b)); err == nil && s.(*state) == nil {
			t.Fatal("no state and no error")
		}
		_ = opaque.checkHeader(b)
	})
}
