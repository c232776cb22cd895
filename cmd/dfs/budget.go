package main

import (
	"fmt"

	"dfs/internal/api/control"
	"dfs/internal/cli/describe"
	"dfs/internal/host/config"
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

// budgetLossText describes what a budget would discard of the history of a place. It returns "" for nil.
func budgetLossText(place string, loss *control.BudgetLoss) string {
	switch {
	case loss == nil:
		return ""
	case loss.Budget == 0:
		return fmt.Sprintf("would discard the oldest versions if the %s of history exceed half of the space "+
			"that current data leaves\n", describe.Bytes(loss.History))
	}
	return fmt.Sprintf("would discard the oldest versions in %s, whose %s of history exceed a budget of %s\n",
		place, describe.Bytes(loss.History), describe.Bytes(loss.Budget))
}
