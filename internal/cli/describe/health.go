package describe

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"dfs/internal/api/control"
)

// Without details, the output of dfs status has at most so many problems, and so many rows in a table.
const (
	maxProblems = 4
	maxRows     = 6
)

// Health formats a verdict at the time now. The first line has the verdict, its age and its reason. The
// others have the further problems, and what happens next.
func Health(h control.Health, now time.Time, details bool) string {
	var b strings.Builder
	b.WriteString(string(h.Verdict))
	if !h.Since.IsZero() {
		fmt.Fprintf(&b, " for %s, since %s", Seconds(now.Sub(h.Since)), h.Since.Local().Format(time.DateTime))
	}
	fmt.Fprintf(&b, ": %s\n", h.Summary)
	shown := h.Problems
	if !details {
		shown = shown[:min(len(shown), maxProblems)]
	}
	for i, p := range shown {
		if i > 0 {
			fmt.Fprintf(&b, "also: %s\n", p.Summary)
		}
		if details && p.Detail != "" {
			fmt.Fprintf(&b, "  cause: %s\n", p.Detail)
		}
		if i+1 == len(shown) || shown[i+1].Next != p.Next {
			fmt.Fprintf(&b, "  next: %s\n", p.Next)
		}
	}
	if more := len(h.Problems) - len(shown); more > 0 {
		fmt.Fprintf(&b, "also: %s; see dfs status -v\n", Count(more, "more problem"))
	}
	return b.String()
}

// shorten returns the rows of a table that fit on the screen, and a note on the others or "". It drops
// those first that are fine.
func shorten[T any](rows []T, noun string, details bool, fine func(T) bool) (_ []T, note string) {
	if details || len(rows) <= maxRows {
		return rows, ""
	}
	shown := slices.DeleteFunc(slices.Clone(rows), fine)
	if len(shown) > maxRows-1 {
		return shown[:maxRows-1], fmt.Sprintf("and %d more %ss; see dfs status -v", len(rows)-maxRows+1, noun)
	}
	if len(shown) > 0 {
		noun = "other " + noun
	}
	return shown, Count(len(rows)-len(shown), noun) + " without problems; see dfs status -v"
}
