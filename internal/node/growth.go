package node

import (
	"context"
	"errors"
	"path/filepath"
	"slices"
	"time"

	"dfs/fusefs"
	"dfs/internal/control"
	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/identity"
	"dfs/internal/ids"
)

// DefaultLifetime is how long a token can be used.
const DefaultLifetime = time.Hour

// makeToken answers control.CommandToken.
func (n *instance) makeToken(req control.Request) (control.Response, error) {
	if n.admission == nil {
		return control.Response{}, errFixed(n.cfg.Cluster)
	}
	if req.Node != 0 {
		if err := n.checkGone(req.Node, "stop it, or wait until it is gone"); err != nil {
			return control.Response{}, err
		}
	}
	lifetime := time.Duration(req.Lifetime) * time.Second
	if req.Lifetime < 0 || req.Lifetime > int64(365*24*time.Hour/time.Second) {
		lifetime = 0 // refused where the limits are
	}
	token, err := n.admission.newToken(lifetime, req.Node)
	if err == nil {
		n.log.Info("made a token", "expires", n.clock().Add(lifetime).UTC().Format(time.RFC3339), "replaces", req.Node)
	}
	return control.Response{Token: token}, err
}

// errFixed says that nodes cannot come and go.
func errFixed(cluster string) error {
	err := errs.New(errs.NotSupported, "cluster %q has no authority: its nodes are named in their configuration files", cluster)
	return hint.Add(err, "a cluster that others can join is made with: dfs init --help")
}

// checkGone wants a node that belongs to the cluster, and to which there is no connection.
func (n *instance) checkGone(node ids.NodeID, next string) error {
	if node != n.cfg.ID && !n.admission.belongs(node) && !n.admission.expects(node) {
		return hint.Add(errs.New(errs.NotFound, "the cluster has no node %d", node), "dfs status --data %s", hint.Quote(n.cfg.Data))
	}
	if node == n.cfg.ID || n.links.connected(node) {
		return hint.Add(errs.New(errs.Busy, "node %d is running", node), "%s", next)
	}
	return nil
}

// removeOther answers control.CommandRemove.
func (n *instance) removeOther(ctx context.Context, req control.Request) error {
	if n.creds == nil {
		return errFixed(n.cfg.Cluster)
	}
	if req.Node == n.cfg.ID { // who is out is not told of it
		err := errs.New(errs.NotPermitted, "node %d cannot remove itself", req.Node)
		return hint.Add(err, "dfs node leave --data %s", hint.Quote(n.cfg.Data))
	}
	if !req.Force {
		err := n.checkGone(req.Node, "on that machine: dfs node leave   (or here: --force, if it must not be trusted any more)")
		if err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, joinChange)
	defer cancel()
	if err := n.admission.remove(ctx, req.Node); err != nil {
		return err
	}
	n.log.Info("removed a node", "removed", req.Node)
	return nil
}

// farewell is a request to leave; the answer goes to done.
type farewell struct {
	ctx  context.Context
	done chan error
}

// askToLeave answers control.CommandLeave: once the others have what this node keeps, or if force is set, the goroutine that serves does it.
// It reports whether that is still to come.
func (n *instance) askToLeave(ctx context.Context, force bool) (moving bool, err error) {
	if n.creds == nil {
		return false, errFixed(n.cfg.Cluster)
	}
	if len(n.roster.all()) < 2 {
		err := errs.New(errs.NotPermitted, "node %d is the last one: without it there is no cluster", n.cfg.ID)
		return false, hint.Add(err, "stop it instead; its data directory is all there is")
	}
	if !force {
		n.wantedOut.Store(true)
		defer n.wantedOut.Store(true)
		if err := n.mayLeave(ctx); err != nil {
			return false, err
		}
		if done, err := n.handOver(ctx); !done || err != nil {
			return !done, err
		}
	}
	return false, n.sayFarewell(ctx)
}

// sayFarewell has the goroutine that serves take this node out of the cluster.
func (n *instance) sayFarewell(ctx context.Context) error {
	f := farewell{ctx, make(chan error, 1)}
	select {
	case n.farewells <- f:
	case <-ctx.Done():
		return errs.New(errs.Unavailable, "the node does not serve yet: %s", n.waitingFor())
	}
	select {
	case err := <-f.done:
		return err
	case <-ctx.Done():
		return errs.New(errs.Unavailable, "the node has not left yet; dfs status shows how it is")
	}
}

// leave takes the mount away, if the others can do without this node, waits until they have on their disks what it did, and has it
// taken out of the configuration. It runs until that is done: so there is one change of views, in which it takes part, and nobody
// waits for its lease. A failure leaves the node as it was, with its mount, unless left says that it is out.
func (n *instance) leave(ctx context.Context, server **fusefs.Server) (left bool, err error) {
	if err := n.mayLeave(ctx); err != nil {
		return false, err
	}
	if *server != nil {
		err := (*server).Unmount(false)
		if errors.Is(err, errs.Busy) && !(*server).Mounted() { // containers can keep nobody here
			n.log.Warn("leaving though the mount is in use", "mount", n.cfg.Mount, "reason", err)
			n.inUse, err = true, nil
		}
		if err != nil {
			if errors.Is(err, errs.Busy) {
				err = hint.Add(err, "see who uses it: fuser -vm %s", hint.Quote(n.cfg.Mount))
			}
			return false, err
		}
		*server = nil
	}
	if err = n.engine.Sync(ctx); err == nil {
		err = n.askToBeRemoved(ctx)
	}
	if err != nil {
		again, mounting := n.mount()
		*server = again
		return false, errors.Join(err, mounting)
	}
	when := n.clock().UTC().Format(time.RFC3339)
	n.log.Info("this node has left the cluster")
	return true, replaceFile(filepath.Join(n.data.Path, leftName), []byte(when+"\n"))
}

// mayLeave fails if the others could not go on, or do not answer.
func (n *instance) mayLeave(ctx context.Context) error {
	rest := slices.DeleteFunc(n.roster.all(), func(p identity.Peer) bool { return p.Node == n.cfg.ID })
	if err := n.admission.enough(rest); err != nil {
		return err
	}
	return n.askOthers(ctx, identity.MembershipRequest{Format: identity.Format, CheckMembership: true})
}
