package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/backup/store"
	"dfs/internal/linux/mountpoint"
	"dfs/internal/linux/watchdog"
	"dfs/tests/testenv"

	"filippo.io/age"
	"github.com/rogpeppe/go-internal/testscript"
)

var update = flag.Bool("rewrite", false, "rewrite the golden parts of the scripts in testdata")

// TestMain makes the test binary available to scripts as the dfs command.
func TestMain(m *testing.M) {
	testscript.Main(m, map[string]func(){"dfs": main, watchdog.Name: main, store.HelperName: main, "mount.dfs": main})
}

// TestScripts runs the scripts in testdata, which check the command line's messages.
func TestScripts(t *testing.T) {
	t.Setenv("GOTMPDIR", t.TempDir()) // testscript removes its own directory there only if all scripts run
	testscript.Run(t, testscript.Params{
		Dir:                 "testdata",
		RequireExplicitExec: true,
		UpdateScripts:       *update,
		Setup: func(e *testscript.Env) error {
			e.Setenv("TZ", "UTC")
			e.Defer(func() { cleanUp(e.WorkDir) })
			return nil
		},
		Condition: func(cond string) (bool, error) {
			switch cond {
			case "fuse": // this machine can mount
				f, err := os.OpenFile("/dev/fuse", os.O_RDWR, 0)
				if err == nil {
					f.Close()
				}
				return err == nil || testenv.NoSkip(), nil
			case "root":
				return os.Geteuid() == 0 || testenv.NoSkip(), nil
			}
			return false, fmt.Errorf("unknown condition %q", cond)
		},
		Cmds: map[string]func(ts *testscript.TestScript, neg bool, args []string){
			// exits N COMMAND...: run dfs and expect its exit code.
			"exits": func(ts *testscript.TestScript, _ bool, args []string) {
				want, args := args[0], args[1:]
				if len(args) > 1 && args[0] == "join-with" { // the token is in a file
					args = append([]string{"join", strings.TrimSpace(ts.ReadFile(args[1]))}, args[2:]...)
				}
				err := ts.Exec("dfs", args...)
				if got := exitText(err); got != want {
					ts.Fatalf("exit code %s, want %s", got, want)
				}
			},
			// join FILE ARGS...: dfs join with the token in the file.
			"join": func(ts *testscript.TestScript, _ bool, args []string) {
				token := strings.TrimSpace(ts.ReadFile(args[0]))
				ts.Check(ts.Exec("dfs", append([]string{"join", token}, args[1:]...)...))
			},
			// await PATTERN COMMAND...: run dfs until its output matches, for at most half a
			// minute.
			"await": func(ts *testscript.TestScript, _ bool, args []string) {
				want := regexp.MustCompile("(?m)" + args[0])
				if !eventually(func() bool {
					code := exitText(ts.Exec("dfs", args[1:]...)) // 7 and 8 are verdicts of dfs status
					return (code == "0" || code == "7" || code == "8") && want.MatchString(ts.ReadFile("stdout"))
				}) {
					ts.Fatalf("dfs %q does not print %s", args[1:], want)
				}
			},
			// appears PATTERN FILE: wait until a file that a command in the background writes
			// matches, for at most half a minute.
			"appears": func(ts *testscript.TestScript, _ bool, args []string) {
				want, text := regexp.MustCompile("(?m)"+args[0]), []byte(nil)
				if !eventually(func() bool { text, _ = os.ReadFile(ts.MkAbs(args[1])); return want.Match(text) }) {
					ts.Fatalf("%s does not match %s: %s", args[1], want, text)
				}
			},
			// address NAME: set NAME to a reserved, unused loopback address.
			"address": func(ts *testscript.TestScript, _ bool, args []string) {
				ts.Setenv(args[0], testenv.FreeAddress(t))
			},
			// keygen NAME: write a new private key of age to the file NAME, and set NAME to its public key.
			"keygen": func(ts *testscript.TestScript, _ bool, args []string) {
				identity, err := age.GenerateX25519Identity()
				ts.Check(err)
				ts.Check(os.WriteFile(ts.MkAbs(args[0]), fmt.Appendln(nil, identity), 0o600))
				ts.Setenv(args[0], identity.Recipient().String())
			},
			// die DIR: kill the node of the data directory with SIGKILL.
			"die": func(ts *testscript.TestScript, _ bool, args []string) {
				pid, err := control.Holder(ts.MkAbs(args[0]))
				if err != nil || pid == 0 || pid == os.Getpid() {
					ts.Fatalf("no node to kill: %d, %v", pid, err)
				}
				ts.Check(syscall.Kill(pid, syscall.SIGKILL))
			},
			// detach DIR: lazily unmount the dfs mount at DIR.
			"detach": func(ts *testscript.TestScript, _ bool, args []string) {
				ts.Check(mountpoint.Detach(ts.MkAbs(args[0])))
			},
		},
	})
}

// eventually polls a condition for up to 30 seconds.
func eventually(is func() bool) bool {
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	deadline := time.After(30 * time.Second)
	for !is() {
		select {
		case <-tick.C:
		case <-deadline:
			return false
		}
	}
	return true
}

// cleanUp removes the mounts and processes that a failed script left below dir.
func cleanUp(dir string) {
	mounts, _ := mountpoint.List()
	for _, m := range mounts {
		if m.Type == mountpoint.Type && strings.HasPrefix(m.Path, dir+"/") {
			mountpoint.Detach(m.Path)
		}
	}
	locks, _ := filepath.Glob(filepath.Join(dir, "*", "node*", "data", control.LockName))
	for _, lock := range locks {
		if pid, err := control.Holder(filepath.Dir(lock)); err == nil && pid > 0 && pid != os.Getpid() {
			syscall.Kill(pid, syscall.SIGKILL)
		}
	}
}

// exitText is the exit code of a finished command.
func exitText(err error) string {
	var ended *exec.ExitError
	switch {
	case err == nil:
		return "0"
	case errors.As(err, &ended):
		return strconv.Itoa(ended.ExitCode())
	}
	return "of " + err.Error()
}

// run returns the exit code instead of exiting.
func TestRunReturnsCodes(t *testing.T) {
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer null.Close()
	for want, args := range map[int][]string{
		exitOK:         {"version"},
		exitUsage:      {"no-such-command"},
		exitNotRunning: {"status", "--data", t.TempDir()},
		exitFailed:     {"dev", "stop", t.TempDir()},
	} {
		if got := run(context.Background(), args, null, null, null); got != want {
			t.Errorf("dfs %v: exit code %d, want %d", args, got, want)
		}
	}
}
