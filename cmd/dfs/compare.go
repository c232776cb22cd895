package main

import (
	"cmp"
	"context"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
)

// compare is the second half of dfs scrub. It prints a line for each group of the node.
func (e *env) compare(ctx context.Context, data string) error {
	bar := e.newProgress(inBytes, false)
	defer bar.clear()
	var differs, unknown error
	var req control.CompareRequest
	for running := true; running; {
		bar.set("comparing the replicas", 0, 0)
		comparisons, err := askNode(ctx, e, data, control.CompareReplicas, req)
		if err != nil {
			return err
		}
		bar.clear()
		running = false
		for _, c := range comparisons {
			if c.Running {
				running = true
				continue
			}
			req.Skip = append(req.Skip, c.Group)
			e.print("group %d: %s\n", c.Group, comparisonText(c))
			switch {
			case c.Error != "":
				unknown = hint.Add(errs.New(errs.Unavailable, "the replicas of group %d were not compared", c.Group),
					"see dfs status, and try again when this node is a member of all its groups")
			case len(c.Differing) == len(c.Members):
				differs = hint.Add(errs.New(errs.Corrupt, "the replicas of group %d differ, and none has a majority", c.Group),
					"each rebuilds its state from its log; if dfs scrub still reports this, start the group's other replicas")
			case len(c.Differing) > 0:
				differs = cmp.Or(differs, hint.Add(errs.New(errs.Corrupt, "a replica of group %d differs", c.Group),
					"it is being rebuilt, as dfs status shows; test the memory and the disk of %s", ids.Names(c.Differing)))
			}
		}
	}
	return cmp.Or(differs, unknown)
}

func comparisonText(c control.Comparison) string {
	text := "the same log and state on " + ids.Names(c.Members)
	switch {
	case c.Error != "":
		return "not compared: " + c.Error
	case len(c.Differing) > 0:
		text = "DIFFERENT on " + ids.Names(c.Differing)
	case len(c.Members) == 1:
		text = "no other replica to compare with"
	}
	text += " at version " + c.Version
	if len(c.Absent) > 0 {
		text += "; absent: " + ids.Names(c.Absent)
	}
	return text
}
