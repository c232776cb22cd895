package datadir

import (
	"reflect"
	"testing"

	"dfs/internal/clock"
)

// A damaged file gives the zero state, never another time.
func FuzzClock(f *testing.F) {
	f.Add(uint(30), byte(1))
	f.Add(uint(0), byte(0))
	text := string(withChecksum([]byte(`{"boot":"b","origin":1795342927250000000}` + "\n")))
	f.Fuzz(func(t *testing.T, at uint, flip byte) {
		damaged, want := []byte(text), clock.State{}
		damaged[at%uint(len(text))] ^= flip
		if flip == 0 {
			want = clock.State{Boot: "b", Origin: 1795342927250000000}
		}
		if got := decodeClock(damaged); !reflect.DeepEqual(got, want) {
			t.Errorf("%q gives %+v", damaged, got)
		}
	})
}
