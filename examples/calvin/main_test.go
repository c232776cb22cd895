package main

import (
	"regexp"
	"strings"
	"testing"
	"time"
)

// LG3: run fails unless the replicas agree with a serial run, after one has stopped and returned.
func TestCalvin(t *testing.T) {
	var out strings.Builder
	if err := run(&out, 50*time.Millisecond); err != nil {
		t.Fatalf("%v, after\n%s", err, &out)
	}
	phases := regexp.MustCompile(` [1-9]\d* committed, +[1-9]\d* refused`).FindAllString(out.String(), -1)
	if len(phases) != 4 || !strings.Contains(out.String(), "agree with the serial run") {
		t.Errorf("want four phases with both outcomes, and the audit; got\n%s", &out)
	}
}
