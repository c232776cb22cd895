package main

import (
	"errors"
	"time"

	"dfs/internal/control"
	"dfs/internal/hint"
	"dfs/internal/ids"
	"dfs/internal/node"

	"github.com/spf13/cobra"
)

func newNodeLeave(e *env) *cobra.Command {
	var data string
	var force bool
	cmd := &cobra.Command{
		Use:   "leave",
		Short: "Take a running node out of its cluster for good, and stop it",
		Long: `Take the running node of this machine out of its cluster: it hands over the data that it keeps, unmounts, waits until the others
have on their disks what it did, and leaves. Its number is not given to another node; its data directory cannot be started again.

Until everything is handed over it works as ever. That takes a while where there are more nodes than copies; if you interrupt that, the
node stays. With --force it leaves at once, and there is a copy less of what it kept until the others have made a new one.`,
		Example: `  dfs node leave
  dfs node leave --data /var/lib/dfs`,
		Args: needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			resp, err := control.Response{Moving: true}, error(nil)
			for resp.Moving && err == nil {
				resp, err = e.askNode(cmd.Context(), data, control.Request{Command: control.CommandLeave, Force: force})
			}
			if err == nil {
				e.say("the node has left its cluster; its data directory is of no use any more")
			}
			return err
		},
	}
	cmd.Flags().StringVar(&data, "data", "", "data directory of the node (default: the one mounted here)")
	cmd.Flags().BoolVar(&force, "force", false, "do not wait until the others have what it keeps")
	return cmd
}

func newNodeRemove(e *env) *cobra.Command {
	var data string
	var force bool
	cmd := &cobra.Command{
		Use:   "remove ID",
		Short: "Take a dead node out of the cluster",
		Long: `Have a running node take another one, which is dead or must not be trusted any more, out of the cluster. The others do
not wait for it any more and refuse it. Its number is not given to another node.

Every node holds the key with which certificates are made: if somebody broke into the node, make a new cluster.`,
		Example: `  dfs node remove 3
  dfs node remove 3 --data /var/lib/dfs`,
		Args: needArgs("the number of a node"),
		RunE: func(cmd *cobra.Command, args []string) error {
			id, err := parseNode(cmd, args[0])
			if err != nil {
				return err
			}
			_, err = e.askNode(cmd.Context(), data, control.Request{Command: control.CommandRemove, Node: id, Force: force})
			if err == nil {
				e.say("removed node %d", id)
			}
			return err
		},
	}
	cmd.Flags().StringVar(&data, "data", "", "data directory of the node that is asked (default: the one mounted here)")
	cmd.Flags().BoolVar(&force, "force", false, "also a node that is running")
	return cmd
}

func newNodeReplace(e *env) *cobra.Command {
	var data string
	var expires time.Duration
	cmd := &cobra.Command{
		Use:   "replace ID",
		Short: "Print a token for a node that takes the place of a lost one",
		Long: `Print a token for dfs join, with which a node that lost its disk comes back under its number, with a new data directory: it
gets everything from the others. From then on the old directory is refused, should it turn up again.`,
		Example: `  dfs node replace 3
  dfs join dfs2_… --data /var/lib/dfs --listen 10.0.0.3:7940      # on the machine with the new disk`,
		Args: needArgs("the number of a node"),
		RunE: func(cmd *cobra.Command, args []string) error {
			id, err := parseNode(cmd, args[0])
			if err != nil {
				return err
			}
			return e.printToken(cmd.Context(), data, expires, id)
		},
	}
	tokenFlags(cmd, &data, &expires)
	return cmd
}

func newNodeMove(e *env) *cobra.Command {
	var data string
	cmd := &cobra.Command{
		Use:   "move ID HOST:PORT",
		Short: "Tell the cluster that a node has another address",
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
			req := control.Request{Command: control.CommandMove, Node: id, Address: args[1]}
			resp, err := e.askNode(cmd.Context(), data, req)
			if errors.Is(err, control.ErrNotRunning) {
				if data == "" {
					return hint.Add(err, "name the data directory of a stopped node with --data")
				}
				resp.Pending, err = true, node.Move(data, id, req.Address)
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
	cmd.Flags().StringVar(&data, "data", "", "data directory of the node that is asked (default: the one mounted here)")
	return cmd
}

func newNodeRecover(e *env) *cobra.Command {
	var data string
	var texts []string
	cmd := &cobra.Command{
		Use:   "recover --data DIR --lost ID...",
		Short: "Have a stopped node go on though most of the cluster is lost",
		Long: `When most nodes are lost for good, those that are left wait for them for ever: two halves of a cluster must never go on
separately. This command tells the stopped node of a data directory that it need not wait. Give it on each node that is left, with the
same list of lost ones, and then start them.

The node tells up to when it knows all changes. Later ones were on the lost nodes only: there are such if this one was down before
the others were lost. If a lost node comes back, it is refused: never use this because the network is down. New machines come in with dfs token create and dfs join.`,
		Example: "  dfs node recover --data /var/lib/dfs --lost 2,3",
		Args:    needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if data == "" || len(texts) == 0 {
				return usageError("for example: "+firstExample(cmd), "dfs node recover needs --data DIR and --lost ID")
			}
			var lost []ids.NodeID
			for _, text := range texts {
				id, err := parseNode(cmd, text)
				if err != nil {
					return err
				}
				lost = append(lost, id)
			}
			r, err := node.Recover(data, lost)
			if err != nil {
				return err
			}
			e.say("node %d goes on with all changes up to %v; the cluster is %s now", r.Node, r.Upto, ids.Names(r.Left))
			if r.ByHand {
				e.say("name no others as peers in its configuration")
			}
			e.say("start it with: dfs node --data %s", hint.Quote(data))
			return nil
		},
	}
	cmd.Flags().StringVar(&data, "data", "", "data directory of the stopped node")
	cmd.Flags().StringSliceVar(&texts, "lost", nil, "number of a lost node; once for each, or separated by commas")
	return cmd
}
