package cluster

import (
	"os/exec"
	"strings"
	"testing"

	"dfs/internal/api/mountcall"
	"dfs/internal/cli/history"
)

// The command that a restore prints never silently discards what another program did while the restore ran.
func TestUndoKeepsConcurrentWork(t *testing.T) {
	c := start(t)
	run(t, c.path(1), "sh", "-ec", "mkdir src; cd src; touch $(seq 500) z; mkdir ../@snapshots/s; rm $(seq 500)")
	src := mountcall.Target{Mount: mountcall.Mount{Dir: c.path(1)}, Path: "src"}
	at, err := mountcall.ResolveTime(t.Context(), src, "s")
	if err != nil {
		t.Fatal(err)
	}
	written := false
	writeOnce := func(int, int) {
		if !written {
			c.write(1, "src/z", "work")
			written = true
		}
	}
	done, err := history.Restore(t.Context(), src, history.RestoreOptions{At: at, Touch: true, Progress: writeOnce})
	if err != nil {
		t.Fatal(err)
	}
	before := c.read(1, "src/z")
	out, err := exec.Command("sh", "-c", binary+strings.TrimPrefix(done.Undo.Command(), "dfs")).CombinedOutput()
	if err != nil && !strings.Contains(string(out), "--discard") {
		t.Errorf("%s: %v\n%s", done.Undo.Command(), err, out)
	}
	if after := c.read(1, "src/z"); before != "work" || after != before {
		t.Errorf("%s has changed %q to %q:\n%s", done.Undo.Command(), before, after, out)
	}
}
