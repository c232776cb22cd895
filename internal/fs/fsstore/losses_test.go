package fsstore

import (
	"os"
	"path/filepath"
	"testing"
)

// A mount does not start if it could not tell the next mount of lost calls.
func TestJournalCannotBeOpened(t *testing.T) {
	dir := t.TempDir()
	if err := os.Mkdir(filepath.Join(dir, JournalName), 0o700); err != nil {
		t.Fatal(err)
	}
	for _, dir := range []string{dir, filepath.Join(dir, "missing")} {
		if _, err := OpenJournal(dir); err == nil {
			t.Errorf("%s: no error", dir)
		}
	}
}
