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

// The latest release is built from its own commit, in a repository whose program only prints a text.
func TestLatestRelease(t *testing.T) {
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
		write("cmd/dfs/main.go",
			fmt.Sprintf("package main\nimport \"os\"\nfunc main() { os.Stdout.WriteString(%q+suffix) }\n", says))
	}
	commit := func() {
		must("git", "add", ".")
		must("git", "-c", "user.name=test", "-c", "user.email=test@localhost", "commit", "-qm", "change")
	}
	finalize := func(lines string) {
		write(finalFile, "# The final releases.\n"+lines)
		commit()
	}
	expect := func(older, newer string, standIn bool) {
		t.Helper()
		own := filepath.Join(t.TempDir(), "dfs")
		must("go", "build", "-buildvcs=false", "-o", own, "./cmd/dfs")
		pair, err := Build(t.Context(), root, own, t.TempDir())
		if err != nil {
			t.Fatal(err)
		}
		if must(pair.Old) != older || must(pair.New) != newer || pair.StandIn != standIn {
			t.Errorf("got %q, %q and %t; want %q, %q and %t",
				must(pair.Old), must(pair.New), pair.StandIn, older, newer, standIn)
		}
	}
	must("git", "init", "-q")
	write("go.mod", "module dfs\n")
	write("cmd/dfs/suffix.go", "package main\nconst suffix = \"\"\n")
	write("tests/releases/testdata/next.patch", `--- a/cmd/dfs/suffix.go
+++ b/cmd/dfs/suffix.go
@@ -1,2 +1,2 @@
 package main
-const suffix = ""
+const suffix = " and the patch"
`)
	edit("0.1.0", "begun")
	finalize("")
	expect("begun", "begun and the patch", true)

	edit("0.1.0", "released")
	finalize("0.1.0 checksum\n")
	edit("0.1.0", "later")
	commit()
	expect("released", "later and the patch", true)

	edit("0.2.0", "next")
	expect("released", "next", false)

	must("rm", "-rf", ".git")
	must("git", "init", "-q")
	commit()
	if _, _, err := latest(t.Context(), root); err == nil || !strings.Contains(err.Error(), "shallow") {
		t.Errorf("a history without the latest release: %v", err)
	}
}
