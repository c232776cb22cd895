package testenv

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
)

// inChild reports whether the test was started by runChild.
func inChild() bool { return os.Getenv("DFS_TEST_CHILD") != "" }

// runChild runs the calling test in a process that has only the given environment.
func runChild(t *testing.T, env ...string) string {
	cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = append(env, "DFS_TEST_CHILD=1")
	out, _ := cmd.CombinedOutput() // callers check the verdict in the output
	return string(out)
}

func wantOutput(t *testing.T, out, want string) {
	t.Helper()
	if !strings.Contains(out, want) {
		t.Errorf("output lacks %q:\n%s", want, out)
	}
}

// The seed is printed even if the process dies without flushing the test's log.
func TestRand(t *testing.T) {
	if inChild() {
		fmt.Println(Rand(t).Uint64())
		os.Exit(1)
	}
	first := runChild(t)
	wantOutput(t, runChild(t, regexp.MustCompile(`DFS_SEED=\d+`).FindString(first)), first)
	if runChild(t) == first {
		t.Errorf("two runs drew the same seed:\n%s", first)
	}
	wantOutput(t, runChild(t, "DFS_SEED=seven"), "want the decimal number")
}

// The seed is printed for each way in which a test can fail.
func TestSeeds(t *testing.T) {
	if inChild() {
		for seed := range Seeds(t, 3, 5) {
			fmt.Print(seed, " ")
			switch seed {
			case 5:
				t.Fail()
			case 20:
				t.FailNow()
			case 30:
				panic("bug")
			}
		}
		return
	}
	wantOutput(t, runChild(t), "3 4 5 TestSeeds: replay with DFS_SEED=5\n")
	wantOutput(t, runChild(t, "DFS_SEED=20"), "20 TestSeeds: replay with DFS_SEED=20\n")
	wantOutput(t, runChild(t, "DFS_SEED=30"), "30 TestSeeds: replay with DFS_SEED=30\n")
	wantOutput(t, runChild(t, "DFS_SEED=0"), "0 PASS")
}

func TestMissingProgram(t *testing.T) {
	if inChild() {
		NeedPrograms(t, "no-such-program")
		t.Fatal("the test continued")
	}
	wantOutput(t, runChild(t), "PASS")
	wantOutput(t, runChild(t, "DFS_NO_SKIP=1"), "no-such-program is not installed")
}
