package fusefs

import (
	"testing"

	"dfs/tests/golden"
)

// A later hand-over format needs a call of its own.
func TestGoldenHandOver(t *testing.T) {
	golden.Check(t, "fusefs-hand-over-11", []upgradeState{sampleUpgradeState()},
		func(s upgradeState) []byte { return s.encode(11) }, decodeUpgradeState)
}
