package posix

import (
	"os"
	"strings"
	"testing"
)

// exclusions is the number of entries in exclusions.txt. Never raise it.
const exclusions = 17

// Every exclusion has a reason, and the list does not grow.
func TestExclusionsOnlyShrink(t *testing.T) {
	text, err := os.ReadFile("exclusions.txt")
	if err != nil {
		t.Fatal(err)
	}
	count, seen := 0, map[string]bool{}
	for line := range strings.Lines(string(text)) {
		line = strings.TrimSpace(line)
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		what, reason, ok := strings.Cut(line, ": ")
		if !ok || len(reason) < 10 || seen[what] {
			t.Errorf("%q needs a unique name, a colon and a reason", line)
		}
		seen[what] = true
		count++
	}
	if count != exclusions {
		t.Errorf("%d exclusions, want %d (the constant may only be lowered)", count, exclusions)
	}
}
