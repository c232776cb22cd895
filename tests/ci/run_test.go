package ci

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// allSteps lists the first argument of each command that a full run executes. Some run at the same time.
const allSteps = firstPart + " sim race faults long posix-three"

const firstPart = "build test faults long posix-clients systemd lab ui csi demo precompile model new-seeds mutants fuzz lint"

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func writeStub(t *testing.T, path, script string) {
	t.Helper()
	must(t, os.MkdirAll(filepath.Dir(path), 0o755))
	must(t, os.WriteFile(path, []byte("#!/bin/sh\n"+script+"\n"), 0o755))
}

func TestRun(t *testing.T) {
	type testCase struct {
		name string
		args string
		env  string
		stub string // runs in place of make and scripts/prepare
		ran  string
		code int
		out  string
	}
	cases := []testCase{
		{name: "all pass", ran: allSteps, out: "21 passed, 0 failed, 0 skipped, 0 left out"},
		{name: "slow machine", env: "CI_AIM=0", ran: firstPart, out: "16 passed, 0 failed, 0 skipped, 5 left out"},
		{name: "slow machine, and a failure", env: "CI_AIM=0", stub: "[ $1 != lab ]", ran: firstPart, code: 1},
		{name: "slow machine, and selected", args: "race", env: "CI_AIM=0", ran: "race", out: "1 passed"},
		{name: "second part fails", stub: `[ "$2" != PART=2 ]`, ran: allSteps, code: 1, out: "long-2 FAILED"},
		{name: "selected", args: "race lint", ran: "race lint", out: "2 passed"},
		{name: "unknown step", args: "lint rase", code: 2, out: "no step rase"},
		{name: "tests may not skip", args: "test", stub: `[ -n "$DFS_NO_SKIP" ]`, ran: "test"},
		{name: "build fails", stub: "exit 1", ran: "build", code: 1, out: "0 passed, 1 failed, 20 skipped"},
		{name: "exit 75", args: "lab", stub: "exit 75", ran: "lab", code: 1, out: "lab FAILED"},
		{name: "failed tests", args: "race", stub: `printf -- '--- FAIL: TestA (1s)\nFAIL\tdfs/a\t1s\n'; exit 1`,
			ran: "race", code: 1, out: "of CPU: TestA, dfs/a\n\n0 passed"},
		{name: "no time left", env: "CI_TIMEOUT=0", code: 1, out: "0 failed, 21 skipped"},
		{name: "hang", args: "race", env: "CI_STEP_TIMEOUT=2", stub: "ulimit -c 0; exec sleep 600",
			ran: "race", code: 1, out: "timed out"},
	}
	for _, step := range slices.Compact(slices.Sorted(slices.Values(strings.Fields(allSteps)[1:]))) {
		failOnce := `[ $1 != ` + step + ` ] || [ -e failed ] || { : >failed; exit 1; }`
		cases = append(cases,
			testCase{name: "flaky " + step, stub: failOnce, ran: allSteps, code: 1, out: "20 passed, 1 failed"})
	}
	scripts, err := filepath.Abs("../../.ci")
	must(t, err)
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			dir := t.TempDir()
			must(t, os.CopyFS(filepath.Join(dir, ".ci"), os.DirFS(scripts)))
			for _, name := range []string{"make", "scripts/prepare"} {
				writeStub(t, filepath.Join(dir, name), "echo $1 >>ran\n"+c.stub)
			}
			cmd := exec.Command(filepath.Join(dir, ".ci/run"), strings.Fields(c.args)...)
			cmd.Env = append(strings.Fields(c.env), "PATH="+dir+":"+os.Getenv("PATH"), "TMPDIR="+dir)
			out, err := cmd.CombinedOutput()
			if cmd.ProcessState.ExitCode() != c.code || !strings.Contains(string(out), c.out) {
				t.Errorf("got %v, want exit status %d and %q:\n%s", err, c.code, c.out, out)
			}
			ran, _ := os.ReadFile(filepath.Join(dir, "ran")) // absent if nothing ran
			got, want := strings.Fields(string(ran)), strings.Fields(c.ran)
			if c.args == "" {
				slices.Sort(got)
				slices.Sort(want)
			}
			if !slices.Equal(got, want) {
				t.Errorf("ran %q, want %q", got, c.ran)
			}
		})
	}
}

// The same on a machine that has none of the programs and no way to install them.
func TestPrepareFails(t *testing.T) {
	dir := t.TempDir()
	writeStub(t, filepath.Join(dir, "dirname"), `echo "${1%/*}"`)
	for _, c := range []struct {
		group, noSkip string
		code          int
	}{{"servers", "", 1}, {"programs", "1", 1}, {"net", "1", 1}, {"programs", "", 0}} {
		cmd := exec.Command("bash", "../../scripts/prepare", c.group)
		cmd.Env = []string{"PATH=" + dir, "DFS_NO_SKIP=" + c.noSkip}
		out, err := cmd.CombinedOutput()
		if cmd.ProcessState.ExitCode() != c.code || !strings.Contains(string(out), "missing: ") {
			t.Errorf("%+v: %v\n%s", c, err, out)
		}
	}
}
