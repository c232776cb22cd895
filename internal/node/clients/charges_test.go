package clients

import (
	"errors"
	"testing"
	"time"

	"dfs/internal/api/clientlink"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// CN9: each request that makes the node write is refused once its client has used up its share, and not before.
func TestRequestsAreRationed(t *testing.T) {
	id, ctx := ids.ClientID(1), t.Context()
	hello := &clientlink.Hello{Client: id, Key: key(1), Directory: "a", Incarnation: 1, Nonce: "second"}
	for name, request := range map[string]func(*Server) error{
		"mount": func(s *Server) error {
			_, err := s.mount(ctx, hello, "")
			return err
		},
		"attach": func(s *Server) error { return s.attach(ctx, hello, 1, "elsewhere") },
		"detach": func(s *Server) error { return s.detach(ctx, id, 1) },
		"fence":  func(s *Server) error { return s.FenceSilent(ctx, id, id, 0) },
	} {
		c := newCluster(t)
		_, home := c.mounted()
		for home.charge(payer{client: id}, requestCost) == nil {
		}
		before, _ := home.cfg.Registry.Refresh(ctx)
		err := request(home)
		after, _ := home.cfg.Registry.Refresh(ctx)
		if !errors.Is(err, errs.Unavailable) || before[recordKey(id)].Revision != after[recordKey(id)].Revision {
			t.Errorf("%s beyond the limit: %v", name, err)
		}
		c.expect()
		if err := home.charge(payer{client: id + 1}, requestCost); err != nil {
			t.Errorf("another client is refused: %v", err)
		}
		c.now = c.now.Add(time.Minute)
		if err := request(home); err != nil {
			t.Errorf("%s a minute later: %v", name, err)
		}
	}
}
