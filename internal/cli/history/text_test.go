package history

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/api/mountcall"
)

func TestHunks(t *testing.T) {
	got := Hunks("a\nb\nc\nd\ne\nf", "new\na\nb\nc\nd\ne\nF", 1)
	want := []Hunk{
		{1, 1, []Line{{'+', "new\n"}, {' ', "a\n"}}},
		{5, 6, []Line{{' ', "e\n"}, {'-', "f"}, {'+', "F"}}},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

// Binary and large files are refused.
func TestReadText(t *testing.T) {
	m := mountcall.Mount{Dir: t.TempDir()}
	file := mountcall.Target{Mount: m, Path: "f"}.AbsAt(1)
	if err := os.Mkdir(filepath.Dir(file), 0o755); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		contents string
		size     int64
		want     error
	}{{"text\n", 5, nil}, {"a\x00b", 3, ErrBinary}, {"text\n", MaxText + 1, ErrTooLarge}} {
		if err := os.WriteFile(file, []byte(c.contents), 0o644); err != nil {
			t.Fatal(err)
		}
		got, err := ReadText(m, &mountcall.State{Path: "f", At: 1, Mode: unix.S_IFREG, Size: c.size})
		if !errors.Is(err, c.want) || err == nil && got != c.contents {
			t.Errorf("%q of %d bytes: got %q, %v", c.contents, c.size, got, err)
		}
	}
}
