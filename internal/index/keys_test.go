package index

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"testing"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// History keys sort by subgroup, key and descending timestamp, and fall within the bounds used to
// search for them.
func FuzzKeys(f *testing.F) {
	f.Add([]byte("a"), []byte("a\x00"), int64(1), int64(2))
	f.Add([]byte{0}, []byte{0, 0xff}, int64(-1), int64(1<<62))
	f.Add([]byte{}, []byte{1}, int64(0), int64(0))
	f.Fuzz(func(t *testing.T, k1, k2 []byte, t1, t2 int64) {
		const sub = ids.Subgroup(300)
		h1, h2 := appendHistory(nil, sub, k1, hlc.Timestamp(t1)), appendHistory(nil, sub, k2, hlc.Timestamp(t2))
		want := bytes.Compare(k1, k2)
		if want == 0 {
			want = -cmp.Compare(t1, t2)
		}
		if got := bytes.Compare(h1, h2); got != want {
			t.Fatalf("%x at %d against %x at %d: %d, want %d", k1, t1, k2, t2, got, want)
		}
		group := h1[:len(h1)-8]
		if key := appendUnescaped(nil, group[prefixLen:len(group)-2]); !bytes.Equal(key, k1) ||
			rowTime(h1) != hlc.Timestamp(t1) {
			t.Fatalf("%x at %d reads back as %x at %d", k1, t1, key, rowTime(h1))
		}
		in := func(lo, hi, k []byte) bool { return bytes.Compare(lo, k) <= 0 && bytes.Compare(k, hi) < 0 }
		lo, hi := historyRange(sub, k1, k2)
		if got, want := in(lo, hi, h1), bytes.Compare(k1, k2) < 0; got != want {
			t.Fatalf("%x in [%x, %x): %v", k1, k1, k2, got)
		}
		if in(lo, hi, h2) {
			t.Fatalf("%x in [%x, %x)", k2, k1, k2)
		}
		if lo, hi := historyRange(sub, k1, nil); !in(lo, hi, h1) || in(lo, hi, appendHistory(nil, sub+1, k1, 0)) {
			t.Fatalf("wrong bounds for the open range from %x", k1)
		}
		lo, hi = historyOf(sub, k1, hlc.Timestamp(t1))
		if got, want := in(lo, hi, h2), bytes.Equal(k1, k2) && t2 <= t1; got != want {
			t.Fatalf("%x at %d in historyOf(%x, %d) = %v", k2, t2, k1, t1, got)
		}
		r := row(appendRow(nil, hlc.Timestamp(t1), k2))
		if r.since() != hlc.Timestamp(t1) || !bytes.Equal(r.value(), k2) || binary.BigEndian.Uint64(r) != uint64(t1) {
			t.Fatalf("row %x", r)
		}
	})
}
