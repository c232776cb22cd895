package describe

import (
	"fmt"
	"strings"
	"text/tabwriter"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/retention"
)

// Policy describes a policy in one line.
func Policy(p control.Policy) string {
	if p.All == retention.Forever {
		return "every moment forever"
	}
	text := "every moment for " + Age(p.All)
	if p.Hourly > p.All {
		text += ", one an hour for " + Age(p.Hourly)
	}
	if p.Daily > p.All {
		text += ", one a day for " + Age(p.Daily)
	}
	return text
}

// retainedText describes the retained timestamps in one line.
func retainedText(r *control.Retention) string {
	text := "every moment so far"
	if r.From > 0 {
		text = "every moment since " + Timestamp(r.From)
	}
	if n := len(r.Cuts); n > 0 {
		text += fmt.Sprintf(", and %d before, the first at %s", n, Timestamp(r.Cuts[0]))
	}
	return text
}

// Retention formats the output of dfs retention.
func Retention(r *control.Retention, h *control.History) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	fmt.Fprintf(w, "policy\t%s\n", Policy(r.Policy))
	fmt.Fprintf(w, "kept\t%s\n", retainedText(r))
	fmt.Fprintf(w, "history\t%s\n", historyText(h))
	for _, s := range r.Snapshots {
		fmt.Fprintf(w, "snapshot\t%s, at %s\n", Path(s.Name), Timestamp(s.At))
	}
	if r.DirSnapshots > 0 {
		fmt.Fprintf(w, "snapshots\t%d of subdirectories; see dfs snapshot list --recursive\n", r.DirSnapshots)
	}
	w.Flush()
	return b.String() + keepRulesText(h.Directories) + producersText(h.Producers)
}

// Budget formats a history budget, which may be automatic or unlimited.
func Budget(bytes int64) string {
	switch bytes {
	case 0:
		return "the default"
	case control.Unlimited:
		return "unlimited"
	}
	return Bytes(bytes)
}

// historyText summarizes the cluster's history in one line.
func historyText(h *control.History) string {
	text := fmt.Sprintf("%s, of which %s in snapshots; budget %s",
		Bytes(h.Bytes), Bytes(h.Snapshots), Budget(h.Budget))
	if h.Automatic {
		text += " (follows the free space)"
	}
	return text
}

// producersText is the table of producers, followed by what to do about those that are refused.
func producersText(all []control.Producer) string {
	if len(all) == 0 {
		return ""
	}
	var table, notes strings.Builder
	w := tabwriter.NewWriter(&table, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "\nHISTORY\tIN SNAPSHOTS\tBUDGET\tPRODUCER\tSTATE")
	for _, p := range all {
		name := Path(p.Name())
		budget := "-"
		state := "ok"
		raise := "dfs retention set --budget SIZE"
		if p.Budget != 0 && p.Budget != control.Unlimited {
			budget = Bytes(p.Budget)
			if max(p.Snapshots, p.Fragments) > p.Budget || p.LogFull {
				raise = "dfs quota set " + hint.Quote(p.Path) + " --history SIZE"
			}
		}
		if p.Thinned > 0 {
			state = fmt.Sprintf("thinned by %s, last at %s", Bytes(p.Thinned), Timestamp(p.ThinnedAt))
		}
		switch {
		case p.Refused && p.Fragments > p.Budget:
			state = "refused"
			fmt.Fprintf(&notes, "\n%s cannot write: overlapping writes have left %s in partly used blocks.\n"+
				"Delete those files or move them out and back, or raise the budget: %s\n",
				name, Bytes(p.Fragments), raise)
		case p.Refused:
			state = "refused"
			fmt.Fprintf(&notes, "\n%s cannot write: snapshots hold more of its history than the budget allows.\n"+
				"See them with dfs snapshot list --recursive --sizes.\n"+
				"Remove snapshots, or raise the budget: %s\n", name, raise)
		case p.LogFull:
			fmt.Fprintf(&notes, "\n%s is refused long extended attributes and names: it wrote %s of them this week.\n"+
				"Wait, or raise the budget: %s\n", name, Bytes(p.Logged), raise)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", Bytes(p.Bytes), Bytes(p.Snapshots), budget, name, state)
	}
	w.Flush()
	return table.String() + notes.String()
}

// Keep formats the retention of a directory as dfs retention set accepts it.
func Keep(keep time.Duration) string {
	switch keep {
	case 0:
		return "none"
	case retention.Forever:
		return "cluster"
	}
	return Age(keep)
}

// keepRulesText is the table of the directories that have their own retention.
func keepRulesText(all []control.KeepRule) string {
	if len(all) == 0 {
		return ""
	}
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "\nKEEP\tFILES OF\tSET AT\tDIRECTORY")
	for _, r := range all {
		owner := "everyone"
		if r.UID != 0 {
			owner = Owner(r.UID)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", Keep(r.Keep), owner, Timestamp(r.Since), Path(r.Path))
	}
	w.Flush()
	return b.String()
}
