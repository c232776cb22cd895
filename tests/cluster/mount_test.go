package cluster

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"dfs/tests/testenv"
)

// scriptPrelude precedes the scripts of runIsolated.
const scriptPrelude = `
ip link set lo up
mount -t tmpfs run /run
mkdir bin; cp "$0" bin/dfs; PATH=$PWD/bin:$PATH
await() { set +x; until "$@"; do sleep 0.05; done > /dev/null 2>&1; set -x; }
fails() { if "$@"; then return 1; fi; }
status_has() { dfs status --json --data "$1" | grep -q "$2"; }
pid_of() { cat "$1/lock"; }
`

// runIsolated runs a script of testdata in an empty directory, as the first process of a machine with its own
// mounts and network.
func runIsolated(t *testing.T, name string) {
	if os.Geteuid() != 0 {
		testenv.Unavailable(t, "namespaces require root")
	}
	testenv.NeedPrograms(t, "unshare", "nsenter", "ip", "flock")
	t.Parallel()
	script, err := os.ReadFile(filepath.Join("testdata", name))
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "unshare", "--mount", "--net", "--pid", "--kill-child", "--mount-proc",
		"bash", "-exc", scriptPrelude+string(script), binary)
	cmd.Dir, cmd.WaitDelay = t.TempDir(), time.Second
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
		for _, pattern := range []string{"log*", "*/log"} {
			logs, _ := filepath.Glob(filepath.Join(cmd.Dir, pattern))
			for _, path := range logs {
				text, _ := os.ReadFile(path)
				t.Logf("%s ends with:\n%s", path, text[max(0, len(text)-4000):])
			}
		}
	}
}

// ND10: a node stores and votes whatever happens to its mount, says why it has none, and mounts when it can.
func TestNodeWithMountProblems(t *testing.T) { runIsolated(t, "mount_problems.sh") }
