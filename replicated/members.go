package replicated

import (
	"context"
	"math"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/membership"
)

// A Member is a node of the cluster.
type Member struct {
	ID      int
	Address string // host:port; empty if the node stands alone
	Zone    string
	Up      bool // it is in the present view, and counts towards the quorum
	Joining bool // it has been admitted, and is not up to date yet
	Leaving bool // it is moving its data to the others
}

// Members lists the nodes of the cluster as this one sees them, like dfs status. It needs no quorum;
// without one, no node is up.
func (n *Node) Members(ctx context.Context) ([]Member, error) {
	status, err := command(ctx, n, control.Describe, struct{}{})
	if err != nil {
		return nil, nodeError(ctx, "members", err)
	}
	members := make([]Member, len(status.Nodes))
	for i, m := range status.Nodes {
		members[i] = Member{
			ID: int(m.Node), Address: m.Address, Zone: m.Zone, Up: m.InView && status.Phase == control.Serving,
			Joining: m.Expected, Leaving: m.Leaving,
		}
	}
	return members, nil
}

// Token returns a token with which one more node can join within an hour, by [Config.Token] or dfs
// join. Treat it as a password. It fails with [ErrInvalid] if the node stands alone or has
// [Config.Peers].
func (n *Node) Token(ctx context.Context) (string, error) {
	reply, err := command(ctx, n, control.CreateToken, control.TokenRequest{Lifetime: membership.DefaultLifetime})
	if errs.KindOf(err) == errs.NotSupported {
		err = errs.New(errs.Invalid, "no node can join this one: create the first with Config.Listen, or with dfs init")
	}
	return reply.Token, memberError(ctx, "token", err)
}

// Leave removes the node from its cluster for good, like dfs node leave, and then closes n. The node
// first moves its data to the others; its directory cannot be used again. If Leave fails, for example
// because the others would have no quorum, the node keeps running.
func (n *Node) Leave(ctx context.Context) (err error) {
	for moving := true; moving; {
		if moving, err = command(ctx, n, control.Leave, control.LeaveRequest{}); err != nil {
			return memberError(ctx, "leave", err)
		}
	}
	return n.Close()
}

// RemoveOptions are the parameters of [Node.Remove] and [Node.Replace].
type RemoveOptions struct {
	// Force gives up what [Node.Losses] lists. Remove then also accepts a node that is running, or whose
	// data does not fit on the others.
	Force bool
}

// Remove removes another node from the cluster for good, like dfs node remove. The node stops counting
// towards the quorum, the others refuse its connections, and they rebuild its replicas.
//
// It fails with [ErrNotFound], with [ErrInvalid] for this node, and with [ErrUnavailable] if there is
// no quorum or the rest would have none. Without Force, it fails with [ErrBusy] if the node is running,
// with [ErrLost] if only that node has some data, and with [ErrNoSpace] if its data does not fit.
func (n *Node) Remove(ctx context.Context, id int, options RemoveOptions) error {
	node, err := nodeID(id)
	if err == nil {
		_, err = command(ctx, n, control.RemoveNode, control.RemoveRequest{Node: node, Force: options.Force})
	}
	if errs.KindOf(err) == errs.NotPermitted && id != n.id {
		err = hint.Add(errs.New(errs.Lost, "%v", err), "start that node and make it leave, or set RemoveOptions.Force")
	}
	return memberError(ctx, "remove", err)
}

// Replace returns a token that gives an empty directory the place and the ID of a node that is dead or
// has lost its disk, like dfs node replace. Pass it as [Config.Token] within an hour, at the old address
// or another. The new node copies the data from the others, which refuse the old directory from then on.
//
// It fails with [ErrNotFound], and with [ErrBusy] if the node is running. Without Force, it fails with
// [ErrLost] if no running node has some of its data, and with [ErrUnavailable] if there is no quorum to
// tell.
func (n *Node) Replace(ctx context.Context, id int, options RemoveOptions) (token string, _ error) {
	node, err := nodeID(id)
	if err == nil && !options.Force {
		err = n.checkReplacement(ctx, node)
	}
	var reply control.NewToken
	if err == nil {
		request := control.TokenRequest{Lifetime: membership.DefaultLifetime, Replace: node}
		reply, err = command(ctx, n, control.CreateToken, request)
	}
	return reply.Token, memberError(ctx, "replace", err)
}

// Losses describes, in sentences for the operator, what the cluster would give up if another node were
// removed or replaced now. It is empty if other nodes have all of its data. It fails like Remove with
// Force.
func (n *Node) Losses(ctx context.Context, id int) (losses []string, _ error) {
	node, err := nodeID(id)
	if err == nil {
		losses, err = command(ctx, n, control.PredictLosses, control.LossesRequest{Node: node, Force: true})
	}
	return losses, memberError(ctx, "losses", err)
}

func (n *Node) checkReplacement(ctx context.Context, node ids.NodeID) error {
	losses, err := command(ctx, n, control.PredictLosses, control.LossesRequest{Node: node, Replace: true})
	if err == nil && len(losses) > 0 {
		err = hint.Add(membership.ErrLosses(node, losses), "start the nodes that are down, or set RemoveOptions.Force")
	}
	return err
}

func nodeID(id int) (ids.NodeID, error) {
	if id < 1 || id > math.MaxInt32 {
		return 0, errs.New(errs.NotFound, "the cluster has no node %d", id)
	}
	return ids.NodeID(id), nil
}

// command sends a command to the node, as the dfs command would.
func command[Req, Reply any](
	ctx context.Context, n *Node, c control.Command[Req, Reply], req Req,
) (none Reply, _ error) {
	if err := n.Err(); err != nil {
		return none, err
	} else if n.dir == "" {
		return none, errRemote("manage it")
	}
	return c.Call(ctx, n.dir, req)
}

// memberError is nodeError for a command. It replaces the kinds that mean something else in this package.
func memberError(ctx context.Context, what string, err error) error {
	if kind := errs.KindOf(err); kind == errs.NotPermitted || kind == errs.NotSupported {
		err = hint.Add(errs.New(errs.Invalid, "%v", err), "%s", hint.Of(err))
	}
	return nodeError(ctx, what, err)
}
