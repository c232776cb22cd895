package model

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"dfs/tests/testenv"
)

var (
	mutantList = regexp.MustCompile(`(?s)Mutants: (.*?)\.`)
	symbol     = regexp.MustCompile(`[A-Z_]+`)
)

func TestModels(t *testing.T) {
	testenv.NeedPrograms(t, "spin", "cc")
	models, _ := filepath.Glob("*.pml")
	if len(models) == 0 {
		t.Fatal("no models")
	}
	for _, model := range models {
		t.Run(model, func(t *testing.T) {
			t.Parallel()
			out := search(t, model, "CORRECT")
			if !strings.Contains(out, "errors: 0") || strings.Contains(out, "too small") ||
				strings.Contains(out, "not completed") {
				t.Fatalf("the model check failed:\n%s", out)
			}
			t.Log(regexp.MustCompile(`\d+ states, stored`).FindString(out))
			text, err := os.ReadFile(model)
			if err != nil {
				t.Fatal(err)
			}
			listed := mutantList.FindStringSubmatch(string(text))[1]
			for _, mutant := range append(symbol.FindAllString(listed, -1), "REACH") {
				violation := regexp.MustCompile(`assertion violated.*`).FindString(search(t, model, mutant))
				if t.Logf("%s: %s", mutant, violation); violation == "" {
					t.Errorf("%s violates no assertion", mutant)
				}
			}
		})
	}
}

// search builds and runs the verifier of a model with one symbol defined, and returns its report.
func search(t *testing.T, model, define string) string {
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS(".")); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), "sh", "-c",
		`spin -D"$1" -a "$0" && cc -w -O1 -DSAFETY -o pan pan.c && ./pan -n`, model, define)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s with %s: %v\n%s", model, define, err, out)
	}
	return string(out)
}
