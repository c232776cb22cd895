package router_test

import (
	"errors"
	"testing"

	"dfs/internal/errs"
	"dfs/internal/fsmachine"
	"dfs/internal/objects"
	"dfs/shards/group"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
)

// denyAll is a Guard that authorizes nothing.
var denyAll = funcGuard(func(router.Request) (router.Permit, error) { return router.Permit{}, errs.AccessDenied })

// RT7: whatever a client without rights sends within a session, the group and its files are
// unharmed.
func FuzzGateway(f *testing.F) {
	for _, b := range router.Seeds() {
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, msg []byte) {
		c := routertest.New(t, routertest.Config{App: fsmachine.Machine{}, Shards: 3, Groups: 1})
		r := c.Router(1)
		do(t, r, 1, appendOp, []byte("data"))
		before := objects.Digest(r.Applied(1))
		peer := r.Accept(outsider, denyAll, func([]byte) {})
		defer peer.Close()
		if err := peer.Handle(router.Seeds()[0]); err != nil {
			t.Fatal(err)
		}
		if err := peer.Handle(msg); err != nil && !errors.Is(err, errs.Corrupt) && !errors.Is(err, errs.AccessDenied) {
			t.Fatal(err)
		}
		do(t, r, 2, appendOp, []byte("after"))
		if objects.Digest(r.Applied(1)) != before || !r.Direct() || len(group.Entries(c.Replica(0).Index)) > 0 {
			t.Fatal("an unauthorized request changed the state")
		}
	})
}
