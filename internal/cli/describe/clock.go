package describe

import (
	"fmt"
	"strings"
	"text/tabwriter"
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/linux/clock"
)

// Clock formats the output of dfs clock.
func Clock(now time.Time, c clock.Status) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	fmt.Fprintf(w, "time\t%s\n", Timestamp(hlc.FromTime(now)))
	fmt.Fprintf(w, "problem\t%s\n", orNone(c.Problem))
	if c.Deferred >= time.Minute {
		fmt.Fprintf(w, "history\texpires %s late, because this machine was down\n", Seconds(c.Deferred))
	}
	for _, p := range c.Doubtful {
		fmt.Fprintf(w, "in doubt\t%s to %s\n", Timestamp(p.From), Timestamp(p.Until))
	}
	w.Flush()
	return b.String()
}
