package health

import (
	"fmt"
	"slices"
	"strings"

	"dfs/internal/api/control"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/ids"
)

// PendingUpgrade says how far an unfinished upgrade has come, or returns "". u may be nil.
//
// The verdict mentions such an upgrade, but stays ok. The operator waits for ok after each machine, and may
// well run a new release for a week before the finalization.
func PendingUpgrade(u *control.Upgrade) string {
	switch {
	case !u.Pending():
		return ""
	case u.Finalizing != 0:
		return fmt.Sprintf("format %d is being finalized", u.Finalizing)
	case !u.Mixed():
		return fmt.Sprintf("an upgrade is not finalized: dfs upgrade finalize activates format %d", u.Newest)
	}
	var builds []dataformat.Build
	runs := map[dataformat.Build][]ids.NodeID{}
	for _, n := range u.Nodes {
		if n.Build != (dataformat.Build{}) {
			if runs[n.Build] == nil {
				builds = append(builds, n.Build)
			}
			runs[n.Build] = append(runs[n.Build], n.Node)
		}
	}
	var parts []string
	for _, b := range builds {
		parts = append(parts, fmt.Sprintf("%s on %s", b.Version(), ids.Names(runs[b])))
	}
	return "an upgrade is half done: " + strings.Join(parts, ", and ")
}

func (c cluster) upgradeFaults() (faults []control.Fault) {
	u := c.Upgrade
	if u == nil {
		return nil
	}
	for _, n := range u.Nodes {
		if n.Running && n.Installed.Problem != "" {
			faults = append(faults, control.Fault{Kind: BinaryUnusable, Node: n.Node, Detail: n.Installed.Problem})
		}
	}
	// A finalization takes milliseconds unless something is in its way.
	if u.Finalizing != 0 && len(u.Obstacles) > 0 {
		faults = append(faults, control.Fault{Kind: FinalizeWaiting, Detail: strings.Join(u.Obstacles, "; ")})
	}
	return faults
}

// WithUnreleased returns the health of a node or a client that runs a dfs from before the first release, as
// the command of a release must show it. Such a process cannot know that the installed binary refuses its data.
func WithUnreleased(st *control.Status) control.Health {
	fault := control.Fault{
		Kind: BinaryUnusable, Node: st.Node,
		Detail: fmt.Sprintf("it runs a dfs from before the first release, whose data %v cannot open", dataformat.Self()),
	}
	return cluster{st}.judge([]control.Fault{fault}, slices.Clone(st.Health.Problems))
}
