package golden

import (
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"dfs/internal/leaf/dataformat"
)

// Dir returns the directory that has a subdirectory for each release.
func Dir(t testing.TB) string {
	t.Helper()
	dir, err := os.Getwd()
	for ; err == nil && dir != "/"; dir = filepath.Dir(dir) {
		releases := filepath.Join(dir, "tests", "fixtures", "testdata")
		if _, err := os.Stat(releases); err == nil {
			return releases
		}
	}
	t.Fatalf("the working directory is outside the source tree (%v)", err)
	return ""
}

// Files returns the path of a file in each release that has the file.
func Files(t testing.TB, name string) []string {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(Dir(t), "*", name))
	if err != nil {
		t.Fatal(err)
	}
	return paths
}

// Current returns the path of a file in the release of the tree.
func Current(t testing.TB, name string) string {
	t.Helper()
	return filepath.Join(Dir(t), dataformat.Release, name)
}

// Lines returns the lines of a file without comments, which begin with # at the start of a line or
// after a tab. It leaves out empty lines.
func Lines(t testing.TB, path string) (lines []string) {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.SplitSeq(string(text), "\n") {
		line, _, _ = strings.Cut(line, "\t#")
		if line != "" && line[0] != '#' {
			lines = append(lines, line)
		}
	}
	return lines
}

// FinalName is the file in Dir that lists the final releases, each with the checksum of its files.
const FinalName = "final.txt"

// Final returns the checksum of each final release.
func Final(t testing.TB) map[string]string {
	t.Helper()
	sums := map[string]string{}
	for _, line := range Lines(t, filepath.Join(Dir(t), FinalName)) {
		release, sum, _ := strings.Cut(line, " ")
		sums[release] = sum
	}
	return sums
}

// Recording reports whether `make fixtures` runs the test. It fails the test if there is nothing left to
// record, because the release of the tree is final.
func Recording(t testing.TB) bool {
	t.Helper()
	if os.Getenv("DFS_RECORD") == "" {
		return false
	}
	if Final(t)[dataformat.Release] != "" {
		t.Fatalf("the fixtures of %s are final; raise dataformat.Release to record the next release", dataformat.Release)
	}
	return true
}

// Record writes a file of the tree's release. It does nothing unless Recording is true.
func Record(t testing.TB, name string, data []byte) {
	t.Helper()
	if !Recording(t) {
		return
	}
	path := Current(t, name)
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, data, 0o644); err != nil {
		t.Fatal(err)
	}
}

// maxLabel bounds the description of a sample in a file, which only people read.
const maxLabel = 200

// Check compares an encoding with what the releases have recorded under a name, which must be a string
// literal. Give the fields of a sample different values, so that an exchange of two changes the bytes.
// decode is nil for what has no decoder, such as a hash that nodes compare.
func Check[T any](t testing.TB, name string, samples []T, encode func(T) []byte, decode func([]byte) (T, error)) {
	t.Helper()
	var file strings.Builder
	known := map[string]bool{}
	for _, sample := range samples {
		b := encode(sample)
		want := describe(sample)
		known[hex.EncodeToString(b)] = true
		fmt.Fprintf(&file, "%x\t# %.*s\n", b, maxLabel, want)
		if decode == nil {
			continue
		}
		if got, err := decode(b); err != nil || describe(got) != want {
			t.Errorf("%s: %s decodes as %s, %v", name, want, describe(got), err)
		}
	}
	name = filepath.Join("golden", name+".txt")
	Record(t, name, []byte(file.String()))
	for _, path := range Files(t, name) {
		for _, recorded := range Lines(t, path) {
			if !known[recorded] {
				t.Errorf("no sample encodes as %s, which is in %s; see \"Fixtures\" in CONTRIBUTING.md", recorded, path)
			}
		}
	}
	if current, _ := os.ReadFile(Current(t, name)); !containsAll(string(current), known) {
		t.Errorf("%s lacks some samples; run make fixtures", Current(t, name))
	}
}

func containsAll(file string, encodings map[string]bool) bool {
	for encoding := range encodings {
		if !strings.Contains("\n"+file, "\n"+encoding+"\t") {
			return false
		}
	}
	return true
}
