package service

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"time"

	"dfs/internal/service/interpose"
)

// info is what a copy tells the others, dfs status and the nodes' metrics about itself.
type info struct {
	Status      string `json:"status"`
	PID         int    `json:"pid"`
	Divergences int    `json:"divergences,omitempty"`
	Conflict    int64  `json:"conflict,omitempty"` // when no state last had a majority, in Unix seconds
	Features    int    `json:"features"`           // how many its checkpoints need of a processor
}

// status returns the copy's info while it serves, or while it catches up.
func (c *copier) status(serving bool) []byte {
	switch {
	case c.goal != nil && !c.converting:
		return c.describe("exporting")
	case !serving && c.diverged:
		return c.describe("diverged", "rebuilding")
	case !serving:
		return c.describe("catching up")
	}
	status := []string{"serving on " + c.front.address}
	if c.conflict.Time != 0 {
		status = append(status, fmt.Sprintf("all copies differed at %s and node %d's data was kept",
			formatTime(time.Unix(0, int64(c.conflict.Time))), c.conflict.Kept))
	}
	if n := len(c.divergences); n > 0 {
		status = append(status, "diverged at "+formatTime(c.divergences[n-1])+" and was rebuilt")
	}
	if c.machine != nil && c.machine.busy {
		status = append(status, "cannot compare its state")
	}
	if c.unsaved {
		status = append(status, "cannot store a snapshot")
	}
	return c.describe(status...)
}

func formatTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }

func (c *copier) describe(status ...string) []byte {
	b, _ := json.Marshal(info{
		Status: strings.Join(status, ", "), PID: os.Getpid(), Divergences: len(c.divergences),
		Conflict: int64(c.conflict.Time) / int64(time.Second), Features: c.features(),
	})
	return b
}

func (c *copier) features() int {
	if c.machine != nil && c.machine.server != nil {
		return len(c.machine.server.Processor())
	}
	return len(interpose.Processor())
}

// noteConflict logs and publishes that one copy's state has replaced the others without a majority.
func (t *term) noteConflict() {
	conflict := t.machine.core.Header().Conflict
	if conflict == t.conflict {
		return
	}
	t.conflict = conflict
	t.restated = true
	if conflict.Time != 0 {
		t.log.Error("all copies differed, and the data of one was kept; clients of the others may have seen other data",
			"at", formatTime(time.Unix(0, int64(conflict.Time))), "node", conflict.Kept)
	}
}
