package cluster

import (
	"encoding/json"
	"path/filepath"
	"strings"
	"testing"

	"dfs/tests/testenv"
)

// HI5: restic backs up a source tree incrementally from nightly snapshots, from any node, and the
// backup restores to the snapshot's contents.
func TestIncrementalBackup(t *testing.T) {
	testenv.NeedPrograms(t, "restic")
	t.Setenv("RESTIC_PASSWORD", "test")
	t.Setenv("RESTIC_REPOSITORY", t.TempDir())
	t.Setenv("RESTIC_CACHE_DIR", t.TempDir())
	c := start(t)
	goroot := strings.TrimSpace(run(t, ".", "go", "env", "GOROOT"))
	run(t, ".", "cp", "-r", "--no-preserve=mode", filepath.Join(goroot, "src", "net"), c.path(1, "src"))
	run(t, ".", "restic", "init")

	var summary struct {
		New        int    `json:"files_new"`
		Changed    int    `json:"files_changed"`
		Unmodified int    `json:"files_unmodified"`
		ID         string `json:"snapshot_id"`
	}
	backup := func(node int, args ...string) {
		run(t, c.path(1), "mkdir", "@snapshots/backup")
		args = append([]string{"backup", "--quiet", "--json", "src"}, args...)
		lines := strings.Split(strings.TrimSpace(run(t, c.path(node, "@t=backup"), "restic", args...)), "\n")
		if err := json.Unmarshal([]byte(lines[len(lines)-1]), &summary); err != nil {
			t.Fatal(err)
		}
		run(t, c.path(1), "rmdir", "@snapshots/backup")
	}
	backup(2)
	c.write(1, "src/net.go", "changed")
	c.write(2, "src/added.go", "new")
	backup(3, "--parent", summary.ID)

	want, files := hashTree(t, c.path(1, "src"))
	if summary.New != 1 || summary.Changed != 1 || summary.Unmodified != files-2 {
		t.Errorf("second backup of %d files: %+v, want 1 new and 1 changed", files, summary)
	}
	target := t.TempDir()
	run(t, ".", "restic", "restore", summary.ID, "--target", target)
	if got, _ := hashTree(t, filepath.Join(target, "src")); got != want {
		t.Error("the restored tree differs")
	}
}
