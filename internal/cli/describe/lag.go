package describe

import (
	"fmt"

	"dfs/internal/api/mountcall"
)

// Lag says that calls took effect later than a time, and names the moment that has them in the form
// that a flag such as --at takes.
func Lag(l *mountcall.Lag) string {
	what := "calls"
	if l.OnlyWrites {
		what = "writes to open files"
	}
	return fmt.Sprintf("%s that had returned by %v took effect later; the first moment that has them is %v",
		what, l.Time, l.Moment)
}

// LagWarnings returns a sentence for each thing that a search for late calls has to say.
func LagWarnings(found mountcall.LagReply) (warnings []string) {
	if found.Lag != nil {
		warnings = append(warnings, Lag(found.Lag))
	}
	if found.Doubt != "" {
		warnings = append(warnings, "cannot tell whether the given time has all calls that had returned by then: "+found.Doubt)
	}
	return warnings
}
