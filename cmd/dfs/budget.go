package main

import (
	"fmt"
	"strings"
	"text/tabwriter"

	"dfs/internal/api/control"
	"dfs/internal/leaf/hint"
	"dfs/internal/node/config"
)

// budgetFlag is a history budget in bytes: a size, "unlimited", or "default", which is 0.
type budgetFlag uint64

// Set implements pflag.Value.
func (b *budgetFlag) Set(text string) error {
	var size config.Size
	switch text {
	case "default":
	case "unlimited":
		size = control.Unlimited
	default:
		if size.UnmarshalText([]byte(text)) != nil || size == 0 {
			return fmt.Errorf("%q is not a budget: use a size above 0 such as 10GiB, unlimited or default", text)
		}
	}
	*b = budgetFlag(size)
	return nil
}

// String implements pflag.Value. It is empty, because a budget that is not given stays unchanged.
func (b *budgetFlag) String() string { return "" }

// Type implements pflag.Value.
func (b *budgetFlag) Type() string { return "size" }

func budgetText(bytes int64) string {
	switch bytes {
	case 0:
		return "the default"
	case control.Unlimited:
		return "unlimited"
	}
	return bytesText(bytes)
}

// historyText summarizes the cluster's history in one line.
func historyText(h *control.History) string {
	text := fmt.Sprintf("%s, of which %s in snapshots; budget %s",
		bytesText(h.Bytes), bytesText(h.Snapshots), budgetText(h.Budget))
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
		name := quotePath(p.Name())
		budget, state, raise := "-", "ok", "dfs retention set --budget SIZE"
		if p.Budget != 0 && p.Budget != control.Unlimited {
			budget = bytesText(p.Budget)
			if max(p.Snapshots, p.Fragments) > p.Budget || p.LogFull {
				raise = "dfs quota set " + hint.Quote(p.Path) + " --history SIZE"
			}
		}
		if p.Thinned > 0 {
			state = fmt.Sprintf("thinned by %s, last at %s", bytesText(p.Thinned), timestampText(p.ThinnedAt))
		}
		switch {
		case p.Refused && p.Fragments > p.Budget:
			state = "refused"
			fmt.Fprintf(&notes, "\n%s cannot write: overlapping writes have left %s in partly used blocks.\n"+
				"Delete those files or move them out and back, or raise the budget: %s\n",
				name, bytesText(p.Fragments), raise)
		case p.Refused:
			state = "refused"
			fmt.Fprintf(&notes, "\n%s cannot write: snapshots hold more of its history than the budget allows.\n"+
				"Remove snapshots, or raise the budget: %s\n", name, raise)
		case p.LogFull:
			fmt.Fprintf(&notes, "\n%s is refused long extended attributes and names: it wrote %s of them this week.\n"+
				"Wait, or raise the budget: %s\n", name, bytesText(p.Logged), raise)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", bytesText(p.Bytes), bytesText(p.Snapshots), budget, name, state)
	}
	w.Flush()
	return table.String() + notes.String()
}

// budgetEffect describes what a budget would discard of the history of a place, or returns "".
func budgetEffect(place string, history, budget int64) string {
	if history <= budget {
		return ""
	}
	return fmt.Sprintf("would discard the oldest versions in %s, whose %s of history exceed a budget of %s\n",
		place, bytesText(history), bytesText(budget))
}

// clusterBudgetEffect is budgetEffect for the cluster. The budget 0 is the default.
func clusterBudgetEffect(h *control.History, budget int64) string {
	switch {
	case budget != 0:
		return budgetEffect("the cluster", h.Bytes, budget)
	case h.Automatic || h.Bytes == 0:
		return ""
	}
	return fmt.Sprintf("would discard the oldest versions if the %s of history exceed half of the space "+
		"that current data leaves\n", bytesText(h.Bytes))
}
