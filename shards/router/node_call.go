package router

import (
	"context"
	"slices"

	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/rpc"
	"dfs/shards/wire"
)

// A NodeHandler serves Router.CallNode. It may block until ctx ends. ctx ends when the caller has
// given up or is unreachable. The response is limited to wire.MaxResponse bytes.
type NodeHandler func(ctx context.Context, request []byte) ([]byte, error)

// nodeCalls is the state of CallNode at both ends. It is guarded by Router.mu.
type nodeCalls struct {
	router  *Router
	handler NodeHandler
	peers   map[ids.NodeID]*rpc.Calls[*nodeCall]
}

// with returns the calls from and to a node.
func (n *nodeCalls) with(node ids.NodeID) *rpc.Calls[*nodeCall] {
	if n.peers[node] == nil {
		n.peers[node] = new(rpc.Calls[*nodeCall])
	}
	return n.peers[node]
}

type nodeCall struct {
	done  chan struct{}
	reply *wire.NodeMessage // nil if the link broke
}

// HandleNode sets the handler for CallNode.
func (r *Router) HandleNode(fn NodeHandler) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.nodeCalls.handler = fn
}

// CallNode runs the NodeHandler of another node, at most once (RT9), and returns its result. It
// fails with errs.Moved if there is no link to that node or the link breaks, with errs.TooLarge if
// the request exceeds wire.MaxResponse, and with errs.Interrupted if ctx ends first. A fenced router sends
// nothing, and returns Router.Err.
func (r *Router) CallNode(ctx context.Context, node ids.NodeID, request []byte) ([]byte, error) {
	return r.nodeCalls.call(ctx, node, wire.VerbNodeCall, request)
}

func (n *nodeCalls) call(ctx context.Context, node ids.NodeID, verb wire.Verb, request []byte) ([]byte, error) {
	r := n.router
	if len(request) > wire.MaxResponse {
		return nil, errs.New(errs.TooLarge, "request of %d bytes for node %d", len(request), node)
	}
	r.mu.Lock()
	if r.Err() != nil { // a fenced router no longer knows all the lost versions that it depends on
		r.unlock()
		return nil, r.Err()
	}
	if !r.up[node] {
		r.unlock()
		return nil, unreachableError(node)
	}
	call := &nodeCall{done: make(chan struct{})}
	id := n.with(node).Begin(call)
	n.sendLocked(node, &wire.NodeMessage{Verb: verb, ID: id, Body: request})
	r.unlock()
	if err := r.wait(ctx, call.done); err != nil {
		r.mu.Lock()
		defer r.unlock()
		n.with(node).Finish(id)
		r.cfg.Send(node, buffers.Own((&wire.NodeMessage{Verb: wire.VerbNodeCancel, ID: id}).Encode()))
		return nil, err
	}
	switch m := call.reply; {
	case m == nil:
		return nil, unreachableError(node)
	case m.Failed:
		return nil, rpc.ParseError(m.Body)
	default:
		return m.Body, nil
	}
}

func unreachableError(node ids.NodeID) error {
	return errs.New(errs.Moved, "node %d is unreachable", node)
}

// sendLocked sends m with the clock and the dependencies of the programs (RT2).
//
// A wire.VerbNodeQuery carries no dependencies, because its handler changes nothing and tells no program.
// A lost version would fence the receiver for no reason.
func (n *nodeCalls) sendLocked(to ids.NodeID, m *wire.NodeMessage) {
	r := n.router
	if m.Verb != wire.VerbNodeQuery {
		m.Depends = n.dependenciesLocked()
	}
	m.Clock = hlc.Timestamp(r.clock.Load())
	r.cfg.Send(to, buffers.Own(m.Encode()))
}

// dependenciesLocked returns the versions that the programs may depend on, and that are not known to be durable.
//
// A group can have several, because a version covers only its own view. Suppose that this router writes
// 3.9, the group loses that write, and a call brings 4.2 before this router has noticed the loss. The
// reply may derive from 3.9, so the reply must carry both versions.
func (n *nodeCalls) dependenciesLocked() (depends []wire.Dependency) {
	r := n.router
	s := r.Programs()
	for _, c := range s.undurableLocked() {
		newest := s.groupLocked(c).depends
		depends = append(depends, wire.Dependency{Group: c.group, Version: newest})
		if c.seen > c.durable && c.seen.View() < newest.View() {
			depends = append(depends, wire.Dependency{Group: c.group, Version: c.seen})
		}
	}
	for _, c := range r.conns {
		for _, v := range c.checking {
			depends = append(depends, wire.Dependency{Group: c.group, Version: v})
		}
	}
	return depends
}

// adoptLocked makes the later operations of the programs' lane follow what the sender of m had
// written or read. The receiver may act on the message, and a crash must not keep that effect
// without its cause (RT2). A group that has left the routes is ignored, because its subgroups have
// moved, and are durable in other groups.
func (n *nodeCalls) adoptLocked(m *wire.NodeMessage) {
	r := n.router
	r.Observe(m.Clock)
	for _, d := range m.Depends {
		if _, exists := r.table.Load().Nodes[d.Group]; exists {
			c := r.connLocked(d.Group)
			g := r.Programs().groupLocked(c)
			g.depends = max(g.depends, d.Version)
			c.adoptLocked(d.Version)
		}
	}
}

// adoptLocked makes sure that the router is fenced if the group has lost v, or loses v later (RT5).
//
// Usually v belongs to the view of the open session, and costs no request. A loss of v would end that
// session, and the next session checks c.adopted.
func (c *conn) adoptLocked(v ids.Version) {
	former := c.adopted
	c.adopted = max(former, v)
	if former > c.durable && former.View() < v.View() {
		c.checkAdoptedLocked(former)
	}
	inSession := tasks.Closed(c.opened) && v.View() == max(c.view, c.durable.View())
	if !inSession || v.View() < former.View() {
		c.checkAdoptedLocked(v)
	}
	c.wantLocked()
}

// checkAdoptedLocked asks the group to make v durable, and fences the router if the group has lost v.
// The programs' lane waits for the answer.
//
// A version proves nothing about the versions of earlier views. Suppose that a crash cuts view 3 off
// after 3.7, and this router continues in view 4, where 4.2 becomes durable. A node that has not noticed
// the crash then calls with a dependency on 3.9. That version is lower than c.durable, and yet it is lost.
func (c *conn) checkAdoptedLocked(v ids.Version) {
	covers := func(other ids.Version) bool { return other.View() == v.View() && other >= v }
	if covers(c.durable) || covers(c.checked) || slices.ContainsFunc(c.checking, covers) {
		return
	}
	r := c.router
	lane := r.Programs()
	lane.syncing++
	c.checking = append(c.checking, v)
	c.enqueueLocked(&pending{Request: wire.Request{Verb: wire.VerbSync, Version: v}, patient: true, done: func(p *wire.Response) {
		r.mu.Lock()
		defer r.unlock()
		switch p.Kind {
		case errs.OK:
			c.checked = v
		case errs.Moved: // the group has left the routes; see nodeCalls.adoptLocked
		default:
			r.fenceLocked(errs.Wrap(errs.Fenced, p.Err(), "confirm what another node has seen of group %d", c.group))
		}
		c.checking = slices.DeleteFunc(c.checking, func(other ids.Version) bool { return other == v })
		lane.syncing--
		lane.advanceLocked()
	}})
}

func (n *nodeCalls) onMessage(from ids.NodeID, m *wire.NodeMessage) {
	r := n.router
	r.mu.Lock()
	defer r.unlock()
	calls := n.with(from)
	switch m.Verb {
	case wire.VerbNodeCall, wire.VerbNodeQuery:
		call, ok := calls.Accept(r.ctx, m.ID)
		if !ok {
			return
		}
		n.adoptLocked(m)
		handler := n.handler
		if m.Verb == wire.VerbNodeQuery {
			handler = r.gateway.ServePeerQuery
		}
		r.deferLocked(func() { r.cfg.Scheduler.Go(func() { n.serve(from, call, handler, m.Body) }) })
	case wire.VerbNodeReply:
		call, ok := calls.Finish(m.ID)
		if !ok {
			return
		}
		n.adoptLocked(m)
		call.reply = m
		close(call.done)
	case wire.VerbNodeCancel:
		calls.Cancel(m.ID)
	}
}

func (n *nodeCalls) serve(from ids.NodeID, call *rpc.Incoming, handler NodeHandler, request []byte) {
	r := n.router
	body := []byte(nil)
	err := errs.New(errs.NotSupported, "node %d serves no calls", r.cfg.Self)
	if handler != nil {
		body, err = handler(call.Context, request)
	}
	if err == nil && len(body) > wire.MaxResponse {
		err = errs.New(errs.TooLarge, "the response has %d bytes", len(body))
	}
	if err != nil {
		body = rpc.Reply(nil, err)
	}
	r.mu.Lock()
	defer r.unlock()
	awaited := call.Context.Err() == nil
	current := n.with(from).Answer(call)
	if awaited && current {
		n.sendLocked(from, &wire.NodeMessage{Verb: wire.VerbNodeReply, ID: call.ID, Failed: err != nil, Body: body})
	}
}

// onDownLocked ends the calls from and to a node.
func (n *nodeCalls) onDownLocked(node ids.NodeID) {
	for _, call := range n.with(node).Reset() {
		close(call.done)
	}
}
