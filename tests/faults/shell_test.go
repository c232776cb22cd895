package faults

import (
	"context"
	"fmt"
	"os/exec"
	"testing"
)

// tryShell runs a script and returns its output. The arguments start at $0. Unlike the test process,
// the script may access mounts.
func tryShell(script string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*waitTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "sh", append([]string{"-ec", script}, args...)...)
	cmd.WaitDelay = waitTimeout // a child that is blocked on a mount keeps the output open
	out, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s: %w\n%s", script, err, out)
	}
	return string(out), nil
}

// shell is tryShell for a script that must succeed.
func shell(t testing.TB, script string, args ...string) string {
	t.Helper()
	out, err := tryShell(script, args...)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

func (c *cluster) shell(script string, args ...string) string {
	c.t.Helper()
	return shell(c.t, script, args...)
}
