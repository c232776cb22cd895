package describe

import (
	"fmt"
	"strings"

	"dfs/internal/api/control"
	"dfs/internal/leaf/ids"
)

// Rotation says whom the replacement of the keys is waiting for, or returns "" if nobody. k may be nil.
func Rotation(k *control.Keys) string {
	switch {
	case k == nil:
		return ""
	case k.Preparing && len(k.Nodes) == 0:
		return "rotation unfinished, the old keys are still in force"
	case k.Preparing:
		return "rotation unfinished, the old keys are still in force: waiting for " + ids.Names(k.Nodes)
	}
	var waiting []string
	if len(k.Nodes) > 0 {
		waiting = append(waiting, ids.Names(k.Nodes))
	}
	const maxShown = 8
	for _, n := range k.Clients[:min(len(k.Clients), maxShown)] {
		waiting = append(waiting, fmt.Sprintf("client %d", n))
	}
	if more := len(k.Clients) - maxShown; more > 0 {
		waiting = append(waiting, Count(more, "more client"))
	}
	if len(waiting) == 0 {
		return ""
	}
	return "the new keys are in force, and wait for the return of " + strings.Join(waiting, ", ")
}
