package hub

import (
	"bytes"
	"context"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/internal/streams/session"
)

// A nodeRequest goes to the hub of one node. It calls a session, or fetches entries from a tail.
type nodeRequest struct {
	fetch bool

	to   streams.MemberID
	body []byte

	group  ids.Group // of the replica that lacks the entries
	stream streams.ID
	after  streams.Position
}

func (q *nodeRequest) encode() []byte {
	b := codec.AppendBool(make([]byte, 0, 128+len(q.body)), q.fetch)
	if q.fetch {
		return streams.AppendPosition(streams.AppendID(codec.AppendUvarints(b, uint64(q.group)), q.stream), q.after)
	}
	return codec.AppendBytes(streams.AppendMemberID(b, q.to), q.body)
}

// decodeNodeRequest parses a request, which then aliases b. It fails with errs.Invalid.
func decodeNodeRequest(b []byte) (q nodeRequest, err error) {
	d := codec.NewDecoder(b)
	q.fetch = d.Bool()
	if q.fetch {
		q.group = ids.Group(d.Uint32())
		q.stream = streams.ReadID(&d)
		q.after = streams.ReadPosition(&d)
	} else {
		q.to = streams.ReadMemberID(&d)
		q.body = d.Bytes(session.MaxCall)
	}
	if !d.Done() {
		return nodeRequest{}, errs.New(errs.Invalid, "malformed request to a hub")
	}
	return q, nil
}

func (s *localSession) Call(ctx context.Context, to streams.MemberID, request []byte) (response []byte, err error) {
	if len(request) > session.MaxCall {
		return nil, tooLarge("the request", len(request), session.MaxCall)
	}
	h := s.hub
	err = s.run(ctx, func(ctx context.Context) error {
		if to.Node == h.cfg.Self {
			response, err = h.serveCall(ctx, to, bytes.Clone(request))
		} else {
			response, err = h.router.CallNode(ctx, to.Node, (&nodeRequest{to: to, body: request}).encode())
		}
		return err
	})
	return response, err
}

// serveNode answers the nodeRequest of another hub.
func (h *Hub) serveNode(ctx context.Context, request []byte) ([]byte, error) {
	q, err := decodeNodeRequest(request)
	if err != nil {
		return nil, err
	}
	if !q.fetch {
		return h.serveCall(ctx, q.to, q.body)
	}
	entries, err := h.serveFetch(ctx, &q)
	if err != nil {
		return nil, err
	}
	return (&answer{entries: entries}).encode(), nil
}

// serveCall runs the handler of a local session.
func (h *Hub) serveCall(ctx context.Context, to streams.MemberID, request []byte) ([]byte, error) {
	h.mu.Lock()
	s := h.sessions[to.Session]
	h.mu.Unlock()
	if s == nil || s.self != to {
		return nil, errs.New(errs.Moved, "session %v has ended", to)
	}
	if s.handler == nil {
		return nil, errs.New(errs.NotSupported, "session %v serves no calls", to)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	response, err := h.detached(ctx, s.done, func() ([]byte, error) { return s.handler(ctx, request) })
	switch {
	case err != nil && tasks.Closed(s.done):
		return nil, errs.New(errs.Moved, "session %v has ended", to)
	case err != nil:
		return nil, err
	case len(response) > session.MaxCall:
		return nil, tooLarge("the response", len(response), session.MaxCall)
	}
	return response, nil
}
