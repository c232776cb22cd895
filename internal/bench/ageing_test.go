package bench

import (
	"context"
	"os"
	"testing"
)

// B2, B5: both filesystems are built, restarted and measured, and no files remain.
func TestAgeing(t *testing.T) {
	dir := t.TempDir()
	rows, err := Ageing{Dir: dir, Scale: 0.002, Rounds: 1, Progress: func(string) {}}.Run(context.Background())
	if err != nil {
		t.Fatal(err)
	}
	if want := 1 + 2*len(ageingProbes) + 2; len(rows) != want {
		t.Errorf("got %d rows, want %d", len(rows), want)
	}
	for _, r := range rows {
		if r.Young <= 0 || r.Old <= 0 {
			t.Errorf("B2: %+v", r)
		}
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("B5: files left behind: %v, %v", left, err)
	}
}
