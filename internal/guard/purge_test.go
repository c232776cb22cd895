package guard

import (
	"testing"
	"time"

	"dfs/internal/errs"
	"dfs/shards/router"
)

// GD3, GD5: a client purges only with an unrestricted grant.
func TestPurgeCalls(t *testing.T) {
	for _, c := range []struct {
		grant  Config
		method string
		want   errs.Kind
	}{
		{Config{}, purgeMethod, errs.OK},
		{Config{ReadOnly: true}, purgeMethod, errs.ReadOnly},
		{Config{ReadOnly: true}, purgeListMethod, errs.OK},
		{Config{Root: 7}, purgeMethod, errs.AccessDenied},
		{Config{Root: 7}, purgeListMethod, errs.AccessDenied},
	} {
		c.grant.Now = time.Now
		_, err := New(c.grant).Check(t.Context(), router.Request{Access: router.AccessCall, Key: []byte(c.method)})
		if errs.KindOf(err) != c.want {
			t.Errorf("%s with root %d, read-only %t: %v", c.method, c.grant.Root, c.grant.ReadOnly, err)
		}
	}
}
