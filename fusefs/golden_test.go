package fusefs

import (
	"testing"

	"dfs/fusefs/internal/kcache"
	"dfs/internal/leaf/errs"
	"dfs/tests/golden"
)

// A later hand-over format needs a call of its own.
func TestGoldenHandOver(t *testing.T) {
	extended := sampleUpgradeState() // with the fields that release 0.2.0 ignores
	h := &extended.Handles[0]
	h.File.GapFrom = 10
	h.File.GapTo = 20
	h.Cached.HiddenWriter = true
	h.Cached.Size = &kcache.SavedSize{Least: 100, Likely: 101, Most: 102, Largest: 103}
	h.Write = &directWrite{
		Last: piece{From: 512, To: 768, Appends: true}, Failed: errs.NoSpace, Floor: 3,
		Cut: piece{From: 256, To: 512, Appends: true},
	}
	golden.Check(t, "fusefs-hand-over-11", []upgradeState{sampleUpgradeState(), extended},
		func(s upgradeState) []byte { return s.encode(11) }, decodeUpgradeState)
}
