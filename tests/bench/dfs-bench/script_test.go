package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"testing"

	"dfs/tests/program"
	"dfs/tests/testenv"

	"github.com/rogpeppe/go-internal/testscript"
)

// TestMain makes the test binary available to scripts as dfs-bench.
func TestMain(m *testing.M) {
	testscript.Main(m, map[string]func(){"dfs-bench": main})
}

// TestBenchmarksOfClusters runs the scripts in testdata, which run each benchmark at a small scale.
func TestBenchmarksOfClusters(t *testing.T) {
	binary, err := program.Path(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv("GOTMPDIR", t.TempDir()) // testscript removes its own directory there only if all scripts run
	testscript.Run(t, testscript.Params{
		Dir:                 "testdata",
		RequireExplicitExec: true,
		Setup:               func(e *testscript.Env) error { e.Setenv("DFS", binary); return nil },
		Condition: func(cond string) (bool, error) {
			if cond != "fuse" {
				return false, fmt.Errorf("unknown condition %q", cond)
			}
			f, err := os.OpenFile("/dev/fuse", os.O_RDWR, 0)
			if err == nil {
				f.Close()
			}
			return err == nil || testenv.NoSkip(), nil
		},
		Cmds: map[string]func(ts *testscript.TestScript, neg bool, args []string){
			// exits N ARGS...: run dfs-bench and expect its exit code.
			"exits": func(ts *testscript.TestScript, _ bool, args []string) {
				err, code := ts.Exec("dfs-bench", append(args[1:], "--dfs", binary)...), 0
				if ended := new(exec.ExitError); errors.As(err, &ended) {
					code = ended.ExitCode()
				} else {
					ts.Check(err)
				}
				if strconv.Itoa(code) != args[0] {
					ts.Fatalf("exit code %d, want %s", code, args[0])
				}
			},
		},
	})
}
