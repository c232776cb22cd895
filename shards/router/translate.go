package router

import (
	"context"

	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
)

// A Translator lets a gateway serve the clients whose format is older than the active format (RT14).
type Translator interface {
	// Row returns the value of a row as a client of format f can decode it. Row does not block, and
	// does not modify value.
	Row(f dataformat.Format, sub ids.Subgroup, key, value []byte) []byte
	// Query answers a query for which Config.Query has failed with errs.CrossDevice, because the data
	// is in other subgroups. A newer client would ask those subgroups itself. state is a reader of r.
	Query(ctx context.Context, r *Router, state index.Reader, request, p []byte) (int, error)
}

// translator returns the Translator for the sender of a request, or nil if the sender needs none.
func (s *session) translator(q *request) Translator {
	if s.guard() == nil || q.format >= s.format() {
		return nil
	}
	return s.router.cfg.Translator
}

// translateRows changes the rows of a response to q, if its sender needs that.
func (s *session) translateRows(q *request, rows []group.Row) {
	t := s.translator(q)
	for i := 0; i < len(rows) && t != nil; i++ {
		rows[i].Value = t.Row(q.format, q.sub, rows[i].Key, rows[i].Value)
	}
}

// relay answers a query with Translator.Query. The session must not have acquired its replica, because
// the query may wait for other groups.
func (s *session) relay(q *request, t Translator) (*response, error) {
	r := s.router
	ctx := s.context()
	body := make([]byte, q.limit)
	n, err := t.Query(ctx, r, r.newReader(index.NewScope(ctx), q.sub, q.at, q.flags), q.key, body)
	return &response{body: body[:n]}, err
}
