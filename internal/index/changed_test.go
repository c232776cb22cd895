package index

import (
	"slices"
	"testing"

	"dfs/internal/leaf/hlc"
	"dfs/tests/testenv"
)

// ChangedKeys visits exactly the keys that were set or deleted in the interval.
func TestChangedKeys(t *testing.T) {
	x, rng := New(NewMem(), Config{}), testenv.Rand(t)
	const last = 60
	keys, exists := []string{"a", "a\x00", "b", "c", "d", "e"}, map[string]bool{}
	var changed [last + 1]string
	for at := hlc.Timestamp(1); at <= last; at++ {
		key, tx := keys[rng.IntN(1+rng.IntN(len(keys)))], x.Begin()
		if exists[key] = !exists[key] || rng.IntN(2) == 0; exists[key] {
			tx.Writer(7, at).Put([]byte(key), []byte{byte(at)})
		} else {
			tx.Writer(7, at).Delete([]byte(key))
		}
		if err := tx.Commit(); err != nil {
			t.Fatal(err)
		}
		changed[at] = key
	}
	for after := range hlc.Timestamp(last) {
		for until := after; until <= last; until++ {
			want := slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(changed[after+1:until+1]))),
				func(key string) bool { return key == "e" })
			var got []string
			x.ChangedKeys(7, []byte("a"), []byte("e"), after, until, func(key []byte) bool {
				got = append(got, string(key))
				return true
			})
			if !slices.Equal(got, want) {
				t.Fatalf("(%d, %d]: got %q, want %q", after, until, got, want)
			}
		}
	}
}
