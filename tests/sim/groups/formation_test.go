package groups

import "testing"

// GS29 RB3: a cluster that grows from one node gets all its copies.
func TestFormation(t *testing.T) { t.Log(runSeeds(t, newFormationScenario)) }
