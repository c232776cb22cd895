package history

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/api/mountcall"
	"dfs/tests/testenv"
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

// A patch applies by its line numbers alone. git apply would otherwise put a hunk at a wrong line that
// has the same context.
func TestUnifiedNumbersItsHunks(t *testing.T) {
	rng := testenv.Rand(t)
	for range 500 {
		var before, after string
		for range rng.IntN(80) {
			line := fmt.Sprintln(rng.IntN(4))
			switch rng.IntN(16) {
			case 0:
				before += line
			case 1:
				after += line
			default:
				before += line
				after += line
			}
		}
		patch := Unified("a", "b", before, after)
		if got, err := applyStrictly(before, patch); err != nil || got != after {
			t.Fatalf("%v: the patch\n%s\nturns %q into %q, want %q", err, patch, before, got, after)
		}
	}
}

var hunkHeader = regexp.MustCompile(`^@@ -(\d+)(?:,(\d+))? \+(\d+)(?:,(\d+))? @@\n`)

// applyStrictly applies a patch to a text of whole lines, and fails unless all its numbers are right.
func applyStrictly(text, patch string) (string, error) {
	old := slices.Collect(strings.Lines(text))
	var result []string
	next := 0 // in old
	lines := slices.Collect(strings.Lines(patch))
	for i := 2; i < len(lines); { // after the names
		m := hunkHeader.FindStringSubmatch(lines[i])
		if m == nil {
			return "", fmt.Errorf("%q is no header", lines[i])
		}
		oldStart, oldEnd := hunkRange(m[1], m[2])
		newStart, newEnd := hunkRange(m[3], m[4])
		if oldStart < next || oldEnd > len(old) || newStart != len(result)+oldStart-next {
			return "", fmt.Errorf("%q begins at a wrong line", m[0])
		}
		result = append(result, old[next:oldStart]...)
		var removed []string
		for i++; i < len(lines) && lines[i][0] != '@'; i++ {
			if lines[i][0] != '+' {
				removed = append(removed, lines[i][1:])
			}
			if lines[i][0] != '-' {
				result = append(result, lines[i][1:])
			}
		}
		if !slices.Equal(removed, old[oldStart:oldEnd]) || len(result) != newEnd {
			return "", fmt.Errorf("%q has the wrong lines", m[0])
		}
		next = oldEnd
	}
	return strings.Join(append(result, old[next:]...), ""), nil
}

// hunkRange turns a range in the header of a hunk into indexes. An empty range names the line before it.
func hunkRange(first, count string) (start, end int) {
	start, _ = strconv.Atoi(first)
	n, _ := strconv.Atoi(cmp.Or(count, "1"))
	if n > 0 {
		start--
	}
	return start, start + n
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
