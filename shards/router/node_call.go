package router

import (
	"context"
	"encoding/binary"
	"math"
	"slices"

	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/rpc"
)

// A NodeHandler serves Router.CallNode. It may block until ctx ends. ctx ends when the caller has
// given up or is unreachable. The response is limited to MaxResponse bytes.
type NodeHandler func(ctx context.Context, request []byte) ([]byte, error)

// nodeCalls is the state of CallNode at both ends. It is guarded by Router.mu.
type nodeCalls struct {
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
	reply *nodeMessage // nil if the link broke
}

// HandleNode sets the handler for CallNode.
func (r *Router) HandleNode(fn NodeHandler) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.nodeCalls.handler = fn
}

// CallNode runs the NodeHandler of another node, at most once (RT9), and returns its result. It
// fails with errs.Moved if there is no link to that node or the link breaks, with errs.TooLarge if
// the request exceeds MaxResponse, and with errs.Interrupted if ctx ends first. A fenced router sends
// nothing, and returns Router.Err.
func (r *Router) CallNode(ctx context.Context, node ids.NodeID, request []byte) ([]byte, error) {
	return r.callNode(ctx, node, verbNodeCall, request)
}

func (r *Router) callNode(ctx context.Context, node ids.NodeID, verb verb, request []byte) ([]byte, error) {
	if len(request) > MaxResponse {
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
	id := r.nodeCalls.with(node).Begin(call)
	r.sendNodeLocked(node, &nodeMessage{verb: verb, id: id, body: request})
	r.unlock()
	if err := r.wait(ctx, call.done); err != nil {
		r.mu.Lock()
		defer r.unlock()
		r.nodeCalls.with(node).Finish(id)
		r.cfg.Send(node, buffers.Own((&nodeMessage{verb: verbNodeCancel, id: id}).encode()))
		return nil, err
	}
	switch m := call.reply; {
	case m == nil:
		return nil, unreachableError(node)
	case m.failed:
		return nil, rpc.ParseError(m.body)
	default:
		return m.body, nil
	}
}

func unreachableError(node ids.NodeID) error {
	return errs.New(errs.Moved, "node %d is unreachable", node)
}

// sendNodeLocked sends m with the clock and the dependencies of the programs (RT2).
//
// A verbNodeQuery carries no dependencies, because its handler changes nothing and tells no program.
// A lost version would fence the receiver for no reason.
func (r *Router) sendNodeLocked(to ids.NodeID, m *nodeMessage) {
	if m.verb != verbNodeQuery {
		m.depends = r.dependenciesLocked()
	}
	m.clock = hlc.Timestamp(r.clock.Load())
	r.cfg.Send(to, buffers.Own(m.encode()))
}

// dependenciesLocked returns the versions that the programs may depend on, and that are not known to be durable.
//
// A group can have several, because a version covers only its own view. Suppose that this router writes
// 3.9, the group loses that write, and a call brings 4.2 before this router has noticed the loss. The
// reply may derive from 3.9, so the reply must carry both versions.
func (r *Router) dependenciesLocked() (depends []dependency) {
	s := r.Programs()
	for _, c := range s.undurableLocked() {
		newest := s.groupLocked(c).depends
		depends = append(depends, dependency{c.group, newest})
		if c.seen > c.durable && c.seen.View() < newest.View() {
			depends = append(depends, dependency{c.group, c.seen})
		}
	}
	for _, c := range r.conns {
		for _, v := range c.checking {
			depends = append(depends, dependency{c.group, v})
		}
	}
	return depends
}

// adoptLocked makes the later operations of the programs' lane follow what the sender of m had
// written or read. The receiver may act on the message, and a crash must not keep that effect
// without its cause (RT2). A group that has left the routes is ignored, because its subgroups have
// moved, and are durable in other groups.
func (r *Router) adoptLocked(m *nodeMessage) {
	r.observe(m.clock)
	for _, d := range m.depends {
		if _, exists := r.table.Load().Nodes[d.group]; exists {
			c := r.connLocked(d.group)
			g := r.Programs().groupLocked(c)
			g.depends = max(g.depends, d.version)
			c.adoptLocked(d.version)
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
	c.enqueueLocked(&pending{request: request{verb: verbSync, version: v}, patient: true, done: func(p *response) {
		r.mu.Lock()
		defer r.unlock()
		switch p.kind {
		case errs.OK:
			c.checked = v
		case errs.Moved: // the group has left the routes; see Router.adoptLocked
		default:
			r.fenceLocked(errs.Wrap(errs.Fenced, p.err(), "confirm what another node has seen of group %d", c.group))
		}
		c.checking = slices.DeleteFunc(c.checking, func(other ids.Version) bool { return other == v })
		lane.syncing--
		lane.advanceLocked()
	}})
}

func (r *Router) onNodeMessage(from ids.NodeID, m *nodeMessage) {
	r.mu.Lock()
	defer r.unlock()
	calls := r.nodeCalls.with(from)
	switch m.verb {
	case verbNodeCall, verbNodeQuery:
		call, ok := calls.Accept(r.ctx, m.id)
		if !ok {
			return
		}
		r.adoptLocked(m)
		handler := r.nodeCalls.handler
		if m.verb == verbNodeQuery {
			handler = r.servePeerQuery
		}
		r.deferLocked(func() { r.cfg.Scheduler.Go(func() { r.serveNode(from, call, handler, m.body) }) })
	case verbNodeReply:
		call, ok := calls.Finish(m.id)
		if !ok {
			return
		}
		r.adoptLocked(m)
		call.reply = m
		close(call.done)
	case verbNodeCancel:
		calls.Cancel(m.id)
	}
}

func (r *Router) serveNode(from ids.NodeID, call *rpc.Incoming, handler NodeHandler, request []byte) {
	body := []byte(nil)
	err := errs.New(errs.NotSupported, "node %d serves no calls", r.cfg.Self)
	if handler != nil {
		body, err = handler(call.Context, request)
	}
	if err == nil && len(body) > MaxResponse {
		err = errs.New(errs.TooLarge, "the response has %d bytes", len(body))
	}
	if err != nil {
		body = rpc.Reply(nil, err)
	}
	r.mu.Lock()
	defer r.unlock()
	awaited := call.Context.Err() == nil
	current := r.nodeCalls.with(from).Answer(call)
	if awaited && current {
		r.sendNodeLocked(from, &nodeMessage{verb: verbNodeReply, id: call.ID, failed: err != nil, body: body})
	}
}

// onDownLocked ends the calls from and to a node.
func (n *nodeCalls) onDownLocked(node ids.NodeID) {
	for _, call := range n.with(node).Reset() {
		close(call.done)
	}
}

// The messages between two nodes belong to no session.
const (
	verbNodeCall verb = 0x80 + iota
	verbNodeReply
	verbNodeCancel
	verbNodeQuery // like verbNodeCall, for queryPeers
)

// A nodeMessage is a request, a reply or a cancellation of CallNode.
type nodeMessage struct {
	verb    verb
	id      uint64
	failed  bool // of a reply: body is an rpc.Reply with an error
	clock   hlc.Timestamp
	depends []dependency
	body    []byte
}

// A dependency is a version of a group that may not be durable yet.
type dependency struct {
	group   ids.Group
	version ids.Version
}

func (m *nodeMessage) encode() []byte {
	b := codec.AppendBool(append(make([]byte, 0, 64+len(m.body)), byte(m.verb)), m.failed)
	b = codec.AppendUvarints(b, m.id, uint64(m.clock), uint64(len(m.depends)))
	for _, d := range m.depends {
		b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(d.group)), uint64(d.version))
	}
	return codec.AppendBytes(b, m.body)
}

// decodeNodeMessage is like decodeRequest.
func decodeNodeMessage(b []byte) (*nodeMessage, error) {
	d := decoder{codec.NewDecoder(b)}
	m := &nodeMessage{verb: verb(d.Byte()), failed: d.Bool(), id: d.Uvarint(), clock: d.time()}
	m.depends = codec.List(d.Count(math.MaxUint16), func() dependency {
		return dependency{ids.Group(d.upTo(math.MaxUint16)), ids.Version(d.Uvarint())}
	})
	m.body = d.optional(MaxResponse)
	d.Require(m.verb >= verbNodeCall && m.verb <= verbNodeQuery)
	if !d.Done() {
		return nil, errs.New(errs.Corrupt, "malformed call of %d bytes", len(b))
	}
	return m, nil
}
