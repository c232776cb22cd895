package gateway

import (
	"dfs/internal/leaf/dataformat"
	"dfs/shards/group"
	"dfs/shards/wire"
)

// format returns the active format, as far as the gateway knows.
func (s *Session) format() dataformat.Format { return max(s.gateway.cfg.Format(), s.replica.Format()) }

// accepts reports whether the gateway serves a request of format f (RT12). Another node may have heard of an
// activation first, and is believed if this node has promised the format. A client is never believed: a modified
// client could otherwise activate a format while a finalization still waits for some node. An honest client
// repeats its request in another session.
func (s *Session) accepts(f dataformat.Format) bool {
	if s.guard() != nil {
		return f <= s.format()
	}
	return f <= s.gateway.cfg.Promised()
}

// translates reports whether the sender of a request needs Config.TranslateRow and Config.Relay (RT14).
func (s *Session) translates(q *wire.Request) bool {
	return s.guard() != nil && q.Format < s.format() && s.gateway.cfg.Relay != nil
}

// translateRows changes the rows of a response to q, if its sender needs that.
func (s *Session) translateRows(q *wire.Request, rows []group.Row) {
	if !s.translates(q) {
		return
	}
	for i, row := range rows {
		rows[i].Value = s.gateway.cfg.TranslateRow(q.Format, q.Sub, row.Key, row.Value)
	}
}

// relay answers a query with Config.Relay. The session must not have acquired its replica, because
// the query may wait for other groups.
func (s *Session) relay(q *wire.Request) (*wire.Response, error) {
	body := make([]byte, q.Limit)
	n, err := s.gateway.cfg.Relay(s.Context(), q, body)
	return &wire.Response{Body: body[:n]}, err
}
