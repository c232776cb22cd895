package fusefs

import (
	"testing"

	"dfs/tests/golden"
)

func TestGoldenHandOver(t *testing.T) {
	golden.Check(t, "fusefs-hand-over", []upgradeState{sampleUpgradeState()},
		func(s upgradeState) []byte { return s.encode() }, decodeUpgradeState)
}
