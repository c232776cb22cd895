package main

import (
	"strings"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/hlc"
)

// The preview of a policy goes by the node's time, since the system clock may have jumped back.
func TestPolicyEffectUsesTimeOfNode(t *testing.T) {
	const day = 24 * time.Hour
	st := &control.Status{Now: time.Now().Add(10 * day), Retention: &control.Retention{
		Policy: control.Policy{All: 30 * day}, From: hlc.FromTime(time.Now()),
	}}
	if text := policyEffect(st, control.Policy{All: day}); !strings.Contains(text, "would no longer keep") {
		t.Errorf("the preview is %q", text)
	}
}
