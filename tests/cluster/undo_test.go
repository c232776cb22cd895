package cluster

import (
	"errors"
	"os/exec"
	"strings"
	"testing"

	"dfs/internal/api/mountcall"
	"dfs/internal/cli/history"
)

// The command that a restore prints never silently discards what another program did while the restore ran.
func TestUndoKeepsConcurrentWork(t *testing.T) {
	c := start(t)
	for dir, work := range map[string]string{
		"beside": "echo work >z",
		"chmod":  "chmod 611 0",
		"mv":     "mv ../older 0",
		"rsync":  "echo work >0; touch -r z 0",
	} {
		run(t, c.path(1), "sh", "-ec", `echo work >older; mkdir $0; cd $0; touch $(seq 0 300) z
			mkdir ../@snapshots/$0; rm $(seq 300); echo damage >0`, dir)
		src := mountcall.Target{Mount: mountcall.Mount{Dir: c.path(1)}, Path: dir}
		at, err := mountcall.ResolveTime(t.Context(), src, dir)
		if err != nil {
			t.Fatal(err)
		}
		worked := false
		workOnce := func(done, _ int) {
			if done > 0 && !worked { // the first batch has restored the file 0
				run(t, c.path(2, dir), "sh", "-ec", work)
				worked = true
			}
		}
		done, err := history.Restore(t.Context(), src, history.RestoreOptions{At: at, Touch: true, Progress: workOnce})
		if err != nil || !worked {
			t.Fatalf("%s: %v", work, err)
		}
		state := func() string { return run(t, src.Abs(), "sh", "-ec", "stat -c %a 0; cat 0 z") }
		before := state()
		out, err := exec.Command("sh", "-c", binary+strings.TrimPrefix(done.Undo.Command(), "dfs")).CombinedOutput()
		if err != nil && !strings.Contains(string(out), "--discard") {
			t.Errorf("%s: %v\n%s", done.Undo.Command(), err, out)
		}
		if after := state(); after != before {
			t.Errorf("after %q, %s has changed %q to %q:\n%s", work, done.Undo.Command(), before, after, out)
		}
	}
}

// An undo makes one request for each file here, and each of them finds the directory missing.
func TestUndoBelowRemovedDirectory(t *testing.T) {
	c := start(t)
	run(t, c.path(1), "sh", "-ec", `mkdir -p d/p; cd d/p; for f in $(seq 20); do echo old >$f; done
		mkdir ../../@snapshots/s; for f in *; do echo new >$f; done`)
	d := mountcall.Target{Mount: mountcall.Mount{Dir: c.path(1)}, Path: "d"}
	at, err := mountcall.ResolveTime(t.Context(), d, "s")
	if err != nil {
		t.Fatal(err)
	}
	done, err := history.Restore(t.Context(), d, history.RestoreOptions{At: at})
	if err != nil {
		t.Fatal(err)
	}
	run(t, c.path(2), "rm", "-r", "d/p")
	plan, err := done.Undo.Run(t.Context(), history.UndoOptions{})
	if !errors.Is(err, history.ErrLaterWork) || plan.Later != 21 {
		t.Fatalf("the undo would discard %d changes, want 21: %v", plan.Later, err)
	}
	if _, err := done.Undo.Run(t.Context(), history.UndoOptions{Discard: plan.LaterID}); err != nil {
		t.Fatal(err)
	}
	if got := run(t, c.path(2), "sh", "-ec", "cat d/p/*"); strings.Count(got, "new") != 20 {
		t.Errorf("the files have %q", got)
	}
}
