package guard

import (
	"testing"

	"dfs/internal/fs/purge"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace/retain"
	"dfs/shards/gateway"
)

// GD3, GD5: a client purges only with an unrestricted grant.
func TestPurgeCalls(t *testing.T) {
	const purgeMethod, purgeListMethod = string(purge.RunMethod), string(purge.ListMethod)
	from := func(origin ids.NodeID) []byte {
		return purge.RunMethod.Encode(purge.RunRequest{PurgeRequest: retain.PurgeRequest{Origin: origin}})
	}
	w := newWorld(t)
	cases := map[string]outcomes{purgeMethod: {ok, readOnly, denied}, purgeListMethod: {ok, ok, denied}}
	for method, want := range cases {
		for i := range want {
			q := gateway.Request{Access: gateway.AccessCall, Key: []byte(method), Op: from(1)}
			if _, err := w.check(w.grant(i), q); err == nil && method == purgeMethod {
				t.Errorf("grant %d may purge in the name of a node", i)
			}
			q.Op = from(client)
			_, err := w.check(w.grant(i), q)
			if errs.KindOf(err) != want[i] {
				t.Errorf("%s with grant %d: %v", method, i, err)
			}
		}
	}
}
