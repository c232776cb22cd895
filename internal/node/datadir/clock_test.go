package datadir

import (
	"reflect"
	"strings"
	"testing"

	"dfs/internal/linux/clock"
)

// A file with one damaged byte gives the state that was stored.
func FuzzClock(f *testing.F) {
	f.Add(uint(30), byte(1))
	f.Add(uint(0), byte(0))
	text := strings.Repeat(string(withChecksum([]byte(`{"boot":"b","origin":1795342927250000000}`+"\n"))), 2)
	f.Fuzz(func(t *testing.T, at uint, flip byte) {
		damaged, want := []byte(text), clock.State{Boot: "b", Origin: 1795342927250000000}
		damaged[at%uint(len(text))] ^= flip
		if got, ok := decodeClock(damaged); !ok || !reflect.DeepEqual(got, want) {
			t.Errorf("%q gives %+v", damaged, got)
		}
	})
}
