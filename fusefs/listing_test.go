package fusefs

import "testing"

// U3: offsets are the same in every version, and a page may end between two names with the same hash.
func TestListingOffsets(t *testing.T) {
	if got, want := offsetOf("abc"), uint64(0xba7816bf8f01cfea>>2+3); got != want {
		t.Errorf("offset %#x, want %#x", got, want)
	}
	l := listing{entries: []dirEntry{{name: "c", offset: 8}, {name: "b", offset: 7}, {name: "a", offset: 7}}}
	l.sort()
	names := ""
	for rest := l.after(dotEntries); len(rest) > 0; rest = l.after(rest[0].offset) {
		names += rest[0].name
	}
	if names != "abc" {
		t.Errorf("pages of one entry have the names %q", names)
	}
}

// U3: a reader of a shared listing continues at its offset in the newest entries.
func TestListingCatchesUp(t *testing.T) {
	at := func(ctime int64, last string) *listing {
		return &listing{changed: ctime, entries: []dirEntry{{name: "first", offset: 7}, {name: last, offset: 8}}}
	}
	shared := at(1, "old")
	shared.catchUp(at(3, "newest"))
	shared.catchUp(at(2, "overtaken"))
	if rest := shared.after(7); len(rest) != 1 || rest[0].name != "newest" || !shared.isFrom(3) {
		t.Errorf("the rest is %+v", rest)
	}
}
