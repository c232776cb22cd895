package main

import (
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
	for typed, want := range map[string]bool{"\n": false, "n\n": false, "y\n": true} {
		shown := onTerminal(t, typed, func(e *env) {
			if ok, err := e.approveNamed(t.Context(), discardFlags{}, effect); ok != want {
				t.Errorf("after the answer %q: %v, %v", typed, ok, err)
			}
		})
		if !strings.Contains(shown, "would lose group 2") || !strings.Contains(shown, "Continue?") {
			t.Errorf("the terminal shows %q", shown)
		}
	}
}
