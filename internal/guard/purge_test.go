package guard

import (
	"testing"

	"dfs/internal/errs"
	"dfs/shards/router"
)

// GD3, GD5: a client purges only with an unrestricted grant.
func TestPurgeCalls(t *testing.T) {
	w := newWorld(t)
	cases := map[string]outcomes{purgeMethod: {ok, readOnly, denied}, purgeListMethod: {ok, ok, denied}}
	for method, want := range cases {
		for i := range want {
			_, err := w.check(w.grant(i), router.Request{Access: router.AccessCall, Key: []byte(method)})
			if errs.KindOf(err) != want[i] {
				t.Errorf("%s with grant %d: %v", method, i, err)
			}
		}
	}
}
