package router

import (
	"dfs/internal/leaf/dataformat"
	"dfs/shards/group"
)

// UseFormat tells the router that the cluster has activated a format. The router also learns of formats
// from its gateways. UseFormat ignores an earlier format, and does not block.
func (r *Router) UseFormat(f dataformat.Format) {
	for known := r.format.Load(); uint32(f) > known && !r.format.CompareAndSwap(known, uint32(f)); {
		known = r.format.Load()
	}
}

// Format returns the newest format whose operations and rules the router's user may use. That is the
// active format, or the newest format of this binary if the cluster is ahead, which only a client can
// observe. The result never decreases. Format does not block.
func (r *Router) Format() dataformat.Format {
	formats := r.cfg.Formats
	return min(max(dataformat.Format(r.format.Load()), formats.Oldest), formats.Newest)
}

// format returns the active format, as far as the gateway knows.
func (s *session) format() dataformat.Format { return max(s.router.Format(), s.replica.Format()) }

// accepts reports whether the gateway serves a request of format f (RT12). Another node may have heard of an
// activation first, and is believed if this node has promised the format. A client is never believed: a modified
// client could otherwise activate a format while a finalization still waits for some node. An honest client
// repeats its request in another session.
func (s *session) accepts(f dataformat.Format) bool {
	if s.guard() != nil {
		return f <= s.format()
	}
	return f <= s.router.cfg.Promised()
}

// knows reports whether the format of the peer has the operation of c (RT13). If not, the peer must assume
// that anything in the subgroup has changed. A client of an earlier release could not decode the operation,
// and would keep the pages and names that the operation has changed. Nor may the client get the operation's rows.
func (t *tracker) knows(c group.Change) bool {
	return t.format >= t.replica.Format() || t.replica.Application().Validate(t.format, c.Sub, c.Op) == nil
}
