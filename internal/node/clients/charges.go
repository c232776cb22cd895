package clients

import (
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// Some requests make a node write in its own name: a mount changes the registry, and a fence is logged by every
// group. Each is small, but the logs keep it for a week, and a modified client can repeat it without end. So each node
// rations such requests (CN9). One payer gets 32,000 at once, and as many again in a day.
const (
	requestLimit    = 64 << 20 // bytes, for all payers together
	requestLifetime = 24 * time.Hour

	requestCost = 1 << 10         // about what a mount, an attachment, an unmount or a fence stores
	issueCost   = 4 * requestCost // includes the enrollment of the token's client, and its revocation
	wasteCost   = 256             // an operation of a program that has no effect
)

// A payer is a client, or else an issuer with the digest of its token.
type payer struct {
	client ids.NodeID
	issuer string
}

// monotonic stands in for a monotonic clock. If the node's clock is set, charges fade earlier or later.
func (s *Server) monotonic() time.Duration { return time.Duration(s.cfg.Clock().UnixNano()) }

// charge charges a payer, which must be authenticated, for a request that is about to write. It fails with
// errs.Unavailable if the payer has made too many.
func (s *Server) charge(p payer, bytes int64) error {
	if !s.requests.Admits(p, requestLimit, s.monotonic()) {
		s.cfg.Logger.Warn("refusing a client or an issuer that repeats its requests; if it is hostile, revoke it",
			"client", p.client.ClientNumber(), "issuer", p.issuer)
		return errs.New(errs.Unavailable,
			"node %d has had too many requests of this client today; nothing has changed, and it may try again", s.cfg.Self)
	}
	s.requests.Charge(p, bytes, s.monotonic())
	return nil
}
