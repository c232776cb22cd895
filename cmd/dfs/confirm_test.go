package main

import (
	"context"
	"os"
	"strings"
	"testing"
)

// A flag that names the loss is consent in a script, but a person at a terminal is asked.
func TestNamedLossIsConfirmedAtATerminal(t *testing.T) {
	effect := func() (string, error) { return "would lose group 2\n", nil }
	script := &env{stdin: strings.NewReader(""), stderr: new(strings.Builder)}
	if ok, err := script.approveNamed(t.Context(), discardFlags{}, effect); !ok {
		t.Errorf("in a script: %v", err)
	}
	shown := onTerminal(t, func(e *env) {
		e.stdin = e.stderr.(*os.File)
		interrupted, cancel := context.WithCancel(t.Context())
		cancel()
		if ok, _ := e.approveNamed(interrupted, discardFlags{}, effect); ok {
			t.Error("approved without an answer")
		}
	})
	if !strings.Contains(shown, "would lose group 2") || !strings.Contains(shown, "Continue?") {
		t.Errorf("the terminal shows %q", shown)
	}
}
