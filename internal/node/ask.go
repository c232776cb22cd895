package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"time"

	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/identity"
	"dfs/internal/ids"
)

// inquirePeriod is how often a node that is not connected to another asks it why.
const inquirePeriod = 5 * time.Second

// callsSoon is after how long a node that is there has called this one, if it can.
const callsSoon = 500 * time.Millisecond

// inquireSeldom is how often it does so in the end if others refuse it.
const inquireSeldom = 5 * time.Minute

// askToBeRemoved asks the others to take this node out of the configuration: who is out is not told of it, so another
// one must say that it is done. Another change of views may be first, hence the rounds.
func (n *instance) askToBeRemoved(ctx context.Context) (err error) {
	const rounds = 5
	for range rounds {
		err = n.askOthers(ctx, identity.MembershipRequest{Format: identity.Format, Leave: true})
		if errs.KindOf(err) != errs.Unavailable || ctx.Err() != nil {
			return err
		}
	}
	return err
}

// askOthers asks the others, one after the other, until one does what this node wants.
func (n *instance) askOthers(ctx context.Context, wish identity.MembershipRequest) error {
	others := n.roster.others()
	var all []error
	for _, id := range slices.Sorted(maps.Keys(others)) {
		err := askOne(ctx, n.creds, id, others[id], wish)
		if err == nil {
			return nil
		}
		all = append(all, errs.Wrap(errs.KindOf(err), err, "ask node %d", id))
	}
	return errors.Join(all...)
}

// askOne asks a node for something. errs.Unavailable if it cannot be reached.
func askOne(ctx context.Context, creds *identity.Credentials, id ids.NodeID, address string, wish identity.MembershipRequest) error {
	ctx, cancel := context.WithTimeout(ctx, joinChange)
	defer cancel()
	var d net.Dialer
	nc, err := d.DialContext(ctx, "tcp", address)
	if err != nil {
		return errs.Wrap(errs.Unavailable, err, "connect")
	}
	defer nc.Close()
	defer context.AfterFunc(ctx, func() { nc.Close() })()
	secured, err := creds.DialMembership(ctx, nc, id)
	if err != nil {
		return errs.Wrap(errs.KindOf(err), err, "secure the connection")
	}
	if err := identity.WriteMessage(secured, wish); err != nil {
		return err
	}
	answer, err := identity.ReadResponse(secured)
	var op *net.OpError
	if errors.As(err, &op) && op.Op == "remote error" {
		return errs.Wrap(errs.AccessDenied, err, "node %d does not accept this node's certificate, its log says why", id)
	}
	if err != nil {
		return err
	}
	return answer.Err()
}

// inquire finds out, until ctx ends, why others do not call: of two nodes the lower dials, and it does not dial one that
// was removed, nor finds one that listens elsewhere. A node that was removed ends by what it hears, see dismissed.
func (n *instance) inquire(ctx context.Context) {
	pause := inquirePeriod
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
		removed, news := n.inquireAll(ctx)
		if err := dismissed(n.cfg.ID, n.roster.all(), removed); err != nil {
			n.dismissal <- err
			return
		}
		if len(removed) > 0 && !news { // nothing comes of asking, but a line in the log of who is asked
			pause = min(2*pause, inquireSeldom)
		} else {
			pause = inquirePeriod
		}
	}
}

// inquireAll asks everybody to whom there is no connection. It returns who says that this node was removed, and whether anything was
// heard that was not known.
func (n *instance) inquireAll(ctx context.Context) (removed []ids.NodeID, news bool) {
	others := n.roster.others()
	for _, id := range slices.Sorted(maps.Keys(others)) {
		if n.links.connected(id) {
			continue
		}
		err := askOne(ctx, n.creds, id, others[id], identity.MembershipRequest{Format: identity.Format, CheckMembership: true})
		reason := fmt.Sprintf("node %d refuses this one: %v", id, err)
		switch kind := errs.KindOf(err); {
		case kind == errs.NotFound:
			removed = append(removed, id)
		case id > n.cfg.ID:
			continue // this node calls, and hears why not
		case err == nil:
			announce(ctx, n.creds, n.roster, identity.Peer{Node: id, Addr: others[id]}) // it may have missed a move
			if pause(ctx, callsSoon) != nil || n.links.reaches(id) {
				continue // it has just come back, or what it was told then is the reason
			}
			reason = n.unreached()
		case kind != errs.AccessDenied:
			continue // the other is not there
		}
		if n.links.refuse(id, reason) {
			news = true
			n.log.Warn("no connection", "peer", id, "reason", reason)
		}
	}
	return removed, news
}

// dismissed returns the error with which a node ends that was removed from the cluster. Whoever says so belongs to a majority, see
// admission.vouch; but after a dfs node recover that was a mistake there are two clusters that both take themselves for this one. So
// as long as this node and those that do not say so could go on without the others, it stays.
func dismissed(self ids.NodeID, nodes []identity.Peer, say []ids.NodeID) error {
	if rest := len(nodes) - len(say); len(say) == 0 || rest > len(nodes)/2 {
		return nil
	}
	return notMember("node %d was removed from the cluster, according to %s", self, ids.Names(say))
}

// NotMember is how a node ends that does not belong to its cluster any more. It is no use to start it again.
type NotMember struct{ error }

func (n NotMember) Unwrap() error { return n.error }

func notMember(format string, args ...any) error {
	return NotMember{hint.Add(errs.New(errs.NotPermitted, format, args...), "to come back, join as a new node with a new directory: dfs join TOKEN")}
}

// unreached says why nodes do not call that run and have nothing against this one.
func (n *instance) unreached() string {
	return cmp.Or(n.unannouncedMove(), fmt.Sprintf(
		"the others cannot connect to this node at %s: is there a firewall, or does it listen elsewhere?",
		n.roster.address(n.cfg.ID)))
}

// unannouncedMove says what to do if the cluster has another address for this node than its
// configuration, and otherwise returns "".
func (n *instance) unannouncedMove() string {
	known, actual := n.roster.address(n.cfg.ID), n.cfg.advertised()
	if known == "" || known == actual || checkDialable(actual) != nil {
		return ""
	}
	return fmt.Sprintf("the others look for this node at %s, and it listens on %s: "+
		"change that back, or type on another node: dfs node move %d %s", known, actual, n.cfg.ID, actual)
}
