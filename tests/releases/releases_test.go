package releases

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"dfs/internal/leaf/dataformat"
	"dfs/tests/testenv"
)

func TestPatchFits(t *testing.T) {
	testenv.NeedPrograms(t, "git")
	dir := t.TempDir()
	if _, err := patch(t.Context(), "../..", dir); err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(filepath.Join(dir, releaseFile))
	if release := releaseOf(text); err != nil || release == "" || release == dataformat.Release {
		t.Errorf("the stand-in has release %q: %v", release, err)
	}
}

// The previous release is built from its last commit, in a repository whose program only prints a text.
func TestPreviousRelease(t *testing.T) {
	testenv.NeedPrograms(t, "git")
	root := t.TempDir()
	must := func(args ...string) string {
		t.Helper()
		out, err := run(t.Context(), root, args...)
		if err != nil {
			t.Fatal(err)
		}
		return string(out)
	}
	write := func(name, text string) {
		must("mkdir", "-p", filepath.Dir(name))
		if err := os.WriteFile(filepath.Join(root, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	edit := func(release, says string) {
		write(releaseFile, fmt.Sprintf("package dataformat\n\nconst Release = %q\n", release))
		write("cmd/dfs/main.go", fmt.Sprintf("package main\nimport \"os\"\nfunc main() { os.Stdout.WriteString(%q) }\n", says))
	}
	commit := func() {
		must("git", "add", ".")
		must("git", "-c", "user.name=test", "-c", "user.email=test@localhost", "commit", "-qm", "change")
	}
	expect := func(want string) {
		t.Helper()
		pair, err := Build(t.Context(), root, "own", t.TempDir())
		if err != nil || pair.StandIn || pair.New != "own" || must(pair.Old) != want {
			t.Fatalf("got %+v, %v; want a binary that says %q", pair, err, want)
		}
	}
	must("git", "init", "-q")
	write("go.mod", "module dfs\n")
	commit()
	edit("0.1.0", "begun")
	commit()
	edit("0.1.0", "released")
	commit()
	if commit, err := previous(t.Context(), root); commit != "" || err != nil {
		t.Errorf("the first release follows %q: %v", commit, err)
	}
	edit("0.2.0", "next")
	expect("released")
	commit()
	edit("0.2.0", "later")
	commit()
	expect("released")

	must("rm", "-rf", ".git")
	must("git", "init", "-q")
	commit()
	if _, err := previous(t.Context(), root); err == nil || !strings.Contains(err.Error(), "shallow") {
		t.Errorf("a history without the first release: %v", err)
	}
}
