package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/membership"

	"github.com/spf13/cobra"
)

func newNodeLeave(e *env) *cobra.Command {
	var data string
	var force bool
	var discard discardFlags
	cmd := &cobra.Command{
		Use:   "leave",
		Short: "Decommission this node and stop it",
		Long: `Remove the local node from its cluster. The node moves its data to other nodes, unmounts, waits
until its writes are durable elsewhere, and exits. Its ID and data directory cannot be used again.

The node keeps serving while data moves, which takes time if there are more nodes than replicas.
The command refuses if the data will not fit on the other nodes. Interrupting it cancels the removal.

With --force the node leaves at once. Its data has one replica fewer until the others have rebuilt
it, and data that only this node has is lost. --dry-run lists that, and at a terminal the command
asks first.`,
		Example: `  dfs node leave
  dfs node leave --data /var/lib/dfs`,
		Args: needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if ok, err := e.approveRemoval(cmd.Context(), discard, data, 0, force); !ok {
				return err
			}
			moving := true
			err := error(nil)
			reported := ""
			barShown := isTerminal(e.stderr)
			stop := e.showTransfers(cmd.Context(), data, false)
			for moving && err == nil {
				moving, err = askNode(cmd.Context(), e, data, control.Leave, control.LeaveRequest{Force: force})
				if moving && !barShown {
					reported = e.reportRebalancing(cmd.Context(), data, reported)
				}
			}
			stop()
			switch {
			case err != nil:
			case force:
				e.say("the node has left its cluster; it may have the last copy of some files, so keep its data " +
					"until dfs status says ok and dfs lost lists nothing")
			default:
				e.say("the node has left its cluster; its data directory can be deleted")
			}
			return err
		},
	}
	cmd.Flags().StringVar(&data, "data", "", "data directory of the node (default: the one mounted here)")
	cmd.Flags().BoolVar(&force, "force", false, "do not wait for the node's data to move")
	discard.addTo(cmd)
	return cmd
}

func newNodeRemove(e *env) *cobra.Command {
	var data string
	var force bool
	var discard discardFlags
	cmd := &cobra.Command{
		Use:   "remove ID",
		Short: "Remove a dead node from the cluster",
		Long: `Remove a node that is dead or no longer trusted. It stops counting towards the quorum, and the other
nodes refuse its connections. Its ID is never reused. The other nodes rebuild its replicas. Without
--force, the command refuses if the data will not fit or if the node has the only copy of some.
With --force, a replica that was out of date continues without the changes that it has missed. If there
is none, the files are given up; dfs lost lists them. --dry-run makes the same checks, and shows
what would be lost. At a terminal, the command asks before it loses anything. In a script, --force
counts as the answer, and the command prints the losses.

Every node holds the key of the certificate authority. If the disk of this one has left your hands,
run dfs keys rotate afterwards.`,
		Example: `  dfs node remove 3
  dfs node remove 3 --force --dry-run
  dfs node remove 3 --data /var/lib/dfs`,
		Args: needArgs("the number of a node"),
		RunE: func(cmd *cobra.Command, args []string) error {
			id, err := parseNode(cmd, args[0])
			if err != nil {
				return err
			}
			if ok, err := e.approveRemoval(cmd.Context(), discard, data, id, force); !ok {
				return err
			}
			_, err = askNode(cmd.Context(), e, data, control.RemoveNode, control.RemoveRequest{Node: id, Force: force})
			if err == nil {
				e.say("removed node %d", id)
			}
			return err
		},
	}
	cmd.Flags().StringVar(&data, "data", "", "data directory of the node (default: the one mounted here)")
	cmd.Flags().BoolVar(&force, "force", false, "remove the node even if it is running or its data is needed")
	discard.addTo(cmd)
	return cmd
}

// approveRemoval reports whether the removal of a node should go on. 0 stands for the local one.
func (e *env) approveRemoval(ctx context.Context, d discardFlags, data string, id ids.NodeID, force bool) (bool, error) {
	effect := func() (string, error) {
		if !force && !d.dryRun { // the node moves its data first, or refuses
			return "", nil
		}
		return e.losses(ctx, data, control.LossesRequest{Node: id, Force: force})
	}
	if !d.yes && !d.dryRun && !e.isInteractive() { // the log of the script must show the loss
		if text, err := effect(); text != "" {
			fmt.Fprint(e.stderr, text, "going on, because of --force\n")
		} else if errors.Is(err, errs.Unavailable) || errors.Is(err, errs.Interrupted) { // the removal reports others
			e.say("cannot tell what this gives up (%v); afterwards, check with dfs lost", err)
		}
	}
	return e.approveNamed(ctx, d, effect)
}

// losses describes what the cluster would lose with a node, one line for each group.
func (e *env) losses(ctx context.Context, data string, req control.LossesRequest) (text string, _ error) {
	losses, err := askNode(ctx, e, data, control.PredictLosses, req)
	for _, loss := range losses {
		text += loss + "\n"
	}
	return text, err
}

func newNodeReplace(e *env) *cobra.Command {
	var data string
	var expires time.Duration
	var discard discardFlags
	cmd := &cobra.Command{
		Use:   "replace ID",
		Short: "Print a token to replace a lost node",
		Long: `Print a token for dfs join that gives a new data directory the ID of a lost node. The new node
copies all data from the others. From then on the old data directory is refused.

If the lost node has the last current replica of a group, the join gives that up, as dfs node remove
--force does. The command then says what would be lost, and asks; --dry-run only shows it. That check
needs a quorum, and --yes skips it.`,
		Example: `  dfs node replace 3
  dfs join dfs2_… --data /var/lib/dfs --listen 10.0.0.3:7940      # on the machine with the new disk`,
		Args: needArgs("the number of a node"),
		RunE: func(cmd *cobra.Command, args []string) error {
			id, err := parseNode(cmd, args[0])
			if err != nil {
				return err
			}
			if ok, err := e.approve(cmd.Context(), discard, false, func() (string, error) {
				text, err := e.losses(cmd.Context(), data, control.LossesRequest{Node: id, Replace: true})
				if errors.Is(err, errs.Unavailable) && !errors.Is(err, control.ErrNotRunning) {
					err = hint.Add(err, "without a quorum, dfs cannot tell what would be lost; --yes skips that check")
				}
				return text, err
			}); !ok {
				return err
			}
			return e.printToken(cmd.Context(), data, expires, id)
		},
	}
	tokenFlags(cmd, &data, &expires)
	discard.addTo(cmd)
	return cmd
}

func newNodeMove(e *env) *cobra.Command {
	var data string
	cmd := &cobra.Command{
		Use:   "move ID HOST:PORT",
		Short: "Change the address of a node",
		Long: `Tell the cluster the address at which a node is reachable from now on. Also edit listen or advertise in that node's
node.toml and restart it; this command does neither.

Run it on any node. If that node is stopped or has no quorum, as after all addresses have changed, the move is pending: the node
dials the new address, passes it on to the others, and commits it once there is a quorum and the moved node answers there.`,
		Example: `  dfs node move 3 10.0.1.3:7940
  dfs node move 3 10.0.1.3:7940 --data /var/lib/dfs      # also while that node is stopped`,
		Args: needArgs("the number of a node", "its new address"),
		RunE: func(cmd *cobra.Command, args []string) error {
			id, err := parseNode(cmd, args[0])
			if err != nil {
				return err
			}
			req := control.MoveRequest{Node: id, Address: args[1]}
			resp, err := askNode(cmd.Context(), e, data, control.MoveNode, req)
			if errors.Is(err, control.ErrNotRunning) {
				if data == "" {
					return hint.Add(err, "name the data directory of a stopped node with --data")
				}
				resp.Pending = true
				err = membership.Move(data, id, req.Address)
			}
			if err != nil {
				return err
			}
			e.say("node %d is expected at %s", id, req.Address)
			if resp.Pending {
				e.say("the move is pending until this node runs and has a quorum")
			}
			if resp.Displaced != 0 {
				e.say("node %d still has the same address: dfs node move %[1]d HOST:PORT", resp.Displaced)
			}
			return nil
		},
	}
	cmd.Flags().StringVar(&data, "data", "", "data directory of the node (default: the one mounted here)")
	return cmd
}
