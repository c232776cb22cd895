package guard

import (
	"testing"

	"dfs/internal/fs/fsstore"
	"dfs/internal/fs/usage"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/gateway"
)

// GD5, GD7: a client may ask about usage, within its root.
func TestCalls(t *testing.T) {
	w := newWorld(t)
	about := func(root ids.Ino) string {
		return string(fsstore.UsageMethod.Encode(usage.Query{Root: root}, ids.Namespace))
	}
	for _, c := range []struct {
		root, method, request string
		want                  errs.Kind
	}{
		{"/", "usage", about(ids.RootIno), errs.OK},
		{"/home", "usage", about(w.inos["/home"]), errs.OK},
		{"/home", "usage", about(ids.RootIno), errs.Stale},
		{"/", "maintenance.rules", about(ids.RootIno), errs.AccessDenied},
		{"/", "usage", string(fsstore.UsageMethod.Encode(usage.Query{Root: 1}, 60000)), errs.AccessDenied},
		{"/", "usage", "{", errs.AccessDenied},
	} {
		q := gateway.Request{Access: gateway.AccessCall, Key: []byte(c.method), Op: []byte(c.request)}
		if _, err := w.guard(true, c.root).Check(t.Context(), q); errs.KindOf(err) != c.want {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
