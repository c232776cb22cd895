package main

import (
	"context"
	"fmt"

	"dfs/internal/api/control"
	"dfs/internal/cli/describe"
	"dfs/internal/leaf/hlc"
	"dfs/internal/rpc"

	"github.com/spf13/cobra"
)

func newClock(e *env) *cobra.Command {
	var data string
	var flags discardFlags
	cmd := &cobra.Command{
		Use:   "clock",
		Short: "Show the time of a node, or accept a jump of its clock",
		Long: `Show the time that a node or client uses, and the periods in which a clock was wrong. Names like
@t=10:42 are refused in those periods.

dfs does not follow a jump of the system clock by more than five seconds, because timestamps can
never go back. It keeps its own time until the clock is corrected, or until you accept the jump.`,
		Example: `  dfs clock
  dfs clock accept --data /var/lib/dfs`,
		Args: cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				return runGroup(cmd, args)
			}
			st, err := e.askStatus(cmd.Context(), data)
			if err == nil {
				e.print("%s", describe.Clock(st.Now, st.Clock))
			}
			return err
		},
	}
	cmd.PersistentFlags().StringVar(&data, "data", "", "data directory of the node (default: the one mounted here)")
	accept := &cobra.Command{
		Use:   "accept",
		Short: "Declare that the system clock of a node is right",
		Long: `Make a node follow its system clock. The other nodes and the clients follow if their system clocks
agree with it. History then ages by that clock: what the retention policy no longer covers is
discarded, irreversibly. Check the clock first, for example with chronyc tracking.`,
		Example: "  dfs clock accept --dry-run",
		Args:    needArgs(),
		RunE:    func(cmd *cobra.Command, _ []string) error { return e.acceptClock(cmd.Context(), data, flags) },
	}
	flags.addTo(accept)
	cmd.AddCommand(accept)
	return cmd
}

func (e *env) acceptClock(ctx context.Context, data string, flags discardFlags) error {
	st, err := e.askStatus(ctx, data)
	if err != nil {
		return err
	}
	effect := fmt.Sprintf("would set the time to %s, and age history by %s\n",
		describe.Timestamp(hlc.FromTime(st.Now.Add(st.Clock.Jump))), describe.Seconds(st.Clock.Jump+st.Clock.Deferred))
	if ok, err := e.approve(ctx, flags, false, func() (string, error) { return effect, nil }); !ok {
		return err
	}
	if st, err = askNode(ctx, e, data, control.AcceptClock, rpc.None{}); err == nil {
		e.say("the time is %s", describe.Timestamp(hlc.FromTime(st.Now)))
	}
	return err
}
