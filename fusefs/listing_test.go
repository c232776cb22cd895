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
