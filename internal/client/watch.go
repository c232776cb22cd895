package client

import (
	"context"

	"dfs/internal/api/clientlink"
	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/errs"
)

// maxWatchRequests leaves room for other requests among those that a node serves at once.
const maxWatchRequests = 8

// watch implements fusefs.Config.Watch by asking the home.
func (s *session) watch(ctx context.Context, req mountcall.WatchRequest) (none mountcall.WatchReply, _ error) {
	select {
	case s.watching <- struct{}{}:
	case <-ctx.Done():
		return none, errs.Interrupted
	}
	defer func() { <-s.watching }()
	home, err := s.currentHome()
	if err != nil {
		return none, errs.Wrap(errs.Unavailable, err, "the client has no home node")
	}
	// The node serves the request to its end even if the caller has gone, so it still counts.
	reply, err := s.request(s.ctx, home, clientlink.Request{Action: clientlink.Watch, Watch: req})
	return reply.Watch, err
}
