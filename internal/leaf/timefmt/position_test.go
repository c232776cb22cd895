package timefmt

import "testing"

func TestCutPosition(t *testing.T) {
	for _, c := range []struct {
		text, moment string
		change       int
	}{
		{"3.1042:17", "3.1042", 17}, {"v=3.1042:1", "v=3.1042", 1}, {"1798552722.000000001:2", "1798552722.000000001", 2},
		{"3.1042", "3.1042", 0}, {"3.1042:0", "3.1042:0", 0}, {"2026-11-22T10:42", "2026-11-22T10:42", 0},
	} {
		if moment, change := CutPosition(c.text); moment != c.moment || change != c.change {
			t.Errorf("CutPosition(%q) = %q, %d", c.text, moment, change)
		}
	}
}
