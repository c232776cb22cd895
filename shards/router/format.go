package router

import (
	"context"

	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/ids"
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

// A Translator lets a gateway serve the clients whose format is older than the active format (RT14).
type Translator interface {
	// Row returns the value of a row as a client of format f can decode it. Row does not block, and
	// does not modify value.
	Row(f dataformat.Format, sub ids.Subgroup, key, value []byte) []byte
	// Query answers a query for which Config.Query has failed with errs.CrossDevice, because the data
	// is in other subgroups. A newer client would ask those subgroups itself. state is a reader of r.
	Query(ctx context.Context, r *Router, state index.Reader, request, p []byte) (int, error)
}
