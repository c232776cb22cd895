package policy

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// forbidden lists banned strings. Each is split in two so that this file passes the check.
var forbidden = []struct{ word, why string }{
	{"/wo" + "rk/", "path on a developer's machine"},
	{"/ro" + "ot/", "path on a developer's machine"},
	{"proxy.go" + "lang.org", "registry host; leave it to the go command"},
	{"sum.go" + "lang.org", "registry host; leave it to the go command"},
	{"deb.deb" + "ian.org", "registry host; leave it to apt"},
	{"registry.np" + "mjs.org", "registry host"},
	{"TO" + "DO", "finish the work or remove the note"},
	{"FIX" + "ME", "finish the work or remove the note"},
}

// No file contains local paths, registry hosts or markers of unfinished work.
func TestNoForbiddenStrings(t *testing.T) {
	for _, name := range tracked(t) {
		if strings.HasSuffix(name, "go.sum") {
			continue
		}
		text, err := os.ReadFile(filepath.Join(root(t), name))
		if err != nil || bytes.IndexByte(text, 0) >= 0 {
			continue // deleted but not yet committed, or not text
		}
		for i, line := range bytes.Split(text, []byte("\n")) {
			for _, f := range forbidden {
				if bytes.Contains(line, []byte(f.word)) {
					t.Errorf("%s:%d has %q: %s", name, i+1, f.word, f.why)
				}
			}
		}
	}
}

// tracked lists the files under version control.
func tracked(t *testing.T) []string {
	t.Helper()
	cmd := exec.Command("git", "ls-files", "-z")
	cmd.Dir = root(t)
	out, err := cmd.Output()
	if err == nil {
		return strings.Split(strings.Trim(string(out), "\x00"), "\x00")
	}
	// Not a git checkout: list everything except build output.
	var all []string
	filepath.WalkDir(root(t), func(path string, d os.DirEntry, err error) error {
		if err == nil && d.IsDir() && (d.Name() == "bin" || d.Name() == ".git") {
			return filepath.SkipDir
		}
		if rel, err := filepath.Rel(root(t), path); err == nil && !d.IsDir() {
			all = append(all, rel)
		}
		return nil
	})
	return all
}
