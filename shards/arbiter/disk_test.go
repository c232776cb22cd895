package arbiter

import "testing"

// AR8: a replica is given up only if the group can do without it.
func TestDiskActions(t *testing.T) {
	type edits = []func(*DiskInput)
	failed := func(in *DiskInput) { in.Place.Works = false }
	retargeted := func(in *DiskInput) { in.Target = 2 }
	excluded := func(in *DiskInput) { in.Record.Members = nodes{2, 3} }
	unwanted := func(in *DiskInput) { in.Wanted = nodes{2, 3} }
	dropped := func(in *DiskInput) { excluded(in); unwanted(in); in.Record.Nodes = nodes{2, 3} }
	absent := func(in *DiskInput) { in.Place = Place{} }
	returned := func(in *DiskInput) { in.Place.Replacing, in.Place.Returned, in.Place.Leftover = true, true, true }
	overfull := func(in *DiskInput) { in.Place.Overfull = true }
	othersLost := func(in *DiskInput) { in.Lost = nodes{2, 3} }
	for _, c := range []struct {
		name  string
		edits edits
		want  DiskAction
	}{
		{"in place", nil, Keep},
		{"a new replica", edits{absent}, Create},
		{"waits for its disk", edits{absent, func(in *DiskInput) { in.Receives = false }}, Keep},
		{"and for the registry", edits{absent, func(in *DiskInput) { in.Known = false }}, Keep},
		{"another disk is wanted", edits{retargeted}, Move},
		{"but not for a replica that is leaving", edits{retargeted, unwanted}, Keep},
		{"a member on a failed disk is kept", edits{failed, retargeted}, Keep},
		{"until the others continue", edits{failed, retargeted, excluded}, Replace},
		{"and the planner has chosen a disk", edits{failed, excluded}, Keep},
		{"unless it may be the last copy", edits{failed, retargeted, excluded, othersLost}, Keep},
		{"the original returns", edits{returned, excluded}, Restore},
		{"too late", edits{returned}, Keep},
		{"but it has no space", edits{returned, excluded, overfull}, Keep},
		{"which does not matter for the last copy", edits{returned, excluded, overfull, othersLost}, Restore},
		{"a member leaves an overfull disk with its files", edits{overfull, retargeted}, Move},
		{"and so does the last copy", edits{overfull, retargeted, excluded, othersLost}, Move},
		{"any other replica is rebuilt", edits{overfull, retargeted, excluded}, Replace},
		{"no longer needed", edits{failed, dropped}, Forget},
		{"but the last copy", edits{failed, dropped, othersLost}, Keep},
		{"its supervisor deletes one that works", edits{dropped}, Keep},
		{"a leftover of a deleted group", edits{absent, func(in *DiskInput) { in.Gone, in.Place.Leftover = true, true }}, Forget},
	} {
		in := DiskInput{Input: isolated(), Place: Place{Exists: true, Disk: 1, Works: true}, Target: 1, Receives: true}
		for _, edit := range c.edits {
			edit(&in)
		}
		if got := NextDiskAction(1, in); got != c.want {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
	}
}
