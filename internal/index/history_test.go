package index

import (
	"fmt"
	"testing"

	"dfs/internal/leaf/hlc"
)

// HistoryKeys visits exactly the changed or deleted keys, once each.
func TestHistoryKeys(t *testing.T) {
	x := New(NewMem(), Config{})
	change := func(at int, fn func(w Writer)) {
		tx := x.Begin()
		fn(tx.Writer(7, hlc.Timestamp(at)))
		if err := tx.Commit(); err != nil {
			t.Fatal(err)
		}
	}
	keys := []string{"a", "a\x00", "a\x00b", "b", "c", "d"}
	for at := 1; at <= 30; at++ {
		change(at, func(w Writer) {
			for _, k := range keys[:5] {
				w.Put([]byte(k), []byte{byte(at)})
			}
		})
	}
	change(31, func(w Writer) { w.Delete([]byte("a\x00b")); w.Put([]byte("d"), nil) })
	list := func(from, to string, limit int) string {
		var got []string
		x.HistoryKeys(7, []byte(from), []byte(to), func(key []byte) bool {
			got = append(got, string(key))
			return len(got) < limit
		})
		return fmt.Sprintf("%q", got)
	}
	for _, c := range []struct {
		from, to string
		limit    int
		want     []string
	}{
		{"", "z", 99, keys[:5]}, {"a\x00", "c", 99, keys[1:4]}, {"", "z", 2, keys[:2]}, {"d", "z", 99, nil},
	} {
		if got := list(c.from, c.to, c.limit); got != fmt.Sprintf("%q", c.want) {
			t.Errorf("from %q to %q: %s, want %q", c.from, c.to, got, c.want)
		}
	}
}
