package groups

import (
	"context"
	"slices"
	"time"

	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/ids"
	"dfs/shards/gateway"
	"dfs/shards/group"
	"dfs/shards/router/routertest"
)

// A link is the connection of a client to a node. Each direction keeps its order.
type link struct {
	client, node *process
	peer         *gateway.Peer
	arrival      map[*process]time.Duration // of the last event for each end
	broken       bool
	silent       bool // it loses all messages, and neither end has noticed
}

// deliver makes one end call fn, after the earlier events of that end.
func (l *link) deliver(to *process, fn func()) {
	c := to.c
	l.arrival[to] = max(l.arrival[to], to.deafUntil, c.now()+c.delay(c.link))
	to.after(l.arrival[to]-c.now(), fn)
}

// transmit is like deliver, but a broken link loses the message.
func (l *link) transmit(to *process, fn func()) {
	l.deliver(to, func() {
		if !l.broken && !l.silent {
			fn()
		}
	})
}

// dial connects a client to a node that is running.
func (p *process) dial(to ids.NodeID) {
	if !p.id.IsClient() || p.dialing[to] {
		return
	}
	p.dialing[to] = true
	p.after(p.c.delay(4*p.c.link+time.Millisecond), func() {
		node := p.c.node(to).process
		if node == nil || node.recovering || p.c.now() < p.cutOffUntil || !p.compareClocks(node) {
			p.after(50*time.Millisecond, func() { delete(p.dialing, to) })
			return
		}
		l := &link{client: p, node: node, arrival: map[*process]time.Duration{}}
		l.peer = node.router.Gateway().Accept(p.id, p.c.guardOf(p, node), func(sent *buffers.Ref) {
			l.transmit(p, func() {
				msg := routertest.Transmit(sent)
				p.c.onClientMessage(p.id, msg)
				p.router.OnMessage(to, msg)
			})
		})
		p.links, node.links = append(p.links, l), append(node.links, l)
		p.router.OnUp(to)
	})
}

func (p *process) sendToNode(to ids.NodeID, msg *buffers.Ref) {
	for _, l := range p.links {
		if l.node.id == to {
			l.transmit(l.node, func() {
				if err := l.peer.Handle(routertest.Transmit(msg)); err != nil {
					fail("%s refused a message of %s: %v", name(to), name(p.id), err)
				}
			})
		}
	}
}

func (p *process) breakLinks() {
	for _, l := range slices.Clone(p.links) {
		l.close()
	}
}

// close breaks a link, unless that has happened already.
func (l *link) close() {
	if l.broken {
		return
	}
	l.broken = true
	for _, end := range []*process{l.client, l.node} {
		end.links = slices.DeleteFunc(end.links, func(o *link) bool { return o == l })
	}
	l.deliver(l.node, l.peer.Close)
	l.deliver(l.client, func() {
		delete(l.client.dialing, l.node.id)
		l.client.router.OnDown(l.node.id)
	})
}

// allowAll is the gateway.Guard of a client without restrictions.
type allowAll struct{ incarnation uint32 }

func (g allowAll) Mount() uint32                { return g.incarnation }
func (g allowAll) Incarnation() uint32          { return g.incarnation }
func (allowAll) Redact(c gateway.Change) []byte { return c.Op }

func (allowAll) Readable(_ gateway.Change, rows []group.Row) []group.Row { return rows }

func (allowAll) Check(context.Context, gateway.Request) (gateway.Permit, error) {
	return gateway.Permit{}, nil
}
