package guard

import (
	"bytes"
	"testing"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/locks"
	"dfs/shards/gateway"
)

// GD5, GD6: a confined client learns what it needs to waive orphans, and not which inodes other mounts
// keep or delete.
func TestConfinedClientWaives(t *testing.T) {
	w := newWorld(t)
	g := w.guard(false, "/home")
	announce := namespace.Announce{Orphans: 2}
	w.do(0, announce, 0)
	w.do(0, namespace.Waive{Node: client, Before: 1}, 0)
	w.do(0, namespace.Waive{Node: liveNode, Before: 1}, 0)
	for key, want := range map[string]int{
		"r": 1, string(namespace.WaiverKey(client)): 1, string(namespace.WaiverKey(liveNode)): 0,
	} {
		if rows := w.read(g, gateway.Request{Access: gateway.AccessGet, Key: []byte(key), At: hlc.Latest}); len(rows) != want {
			t.Errorf("the client reads %d rows at %q", len(rows), key)
		}
	}
	secret := []ids.Ino{w.inos["/secret/orphan"]}
	for _, c := range []struct {
		op    namespace.Op
		shown []byte
	}{
		{announce, announce.Encode()},
		{namespace.Waive{Node: liveNode, Keep: secret}, locks.NoOp()},
		{namespace.Reap{Inos: secret}, locks.NoOp()},
	} {
		if got := g.Redact(gateway.Change{Sub: ids.Namespace, Op: c.op.Encode()}); !bytes.Equal(got, c.shown) {
			t.Errorf("%T is shown as %x", c.op, got)
		}
	}
}
