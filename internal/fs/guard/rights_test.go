package guard

import (
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/gateway"
)

func (w *world) sharing(node ids.NodeID) namespace.Sharing {
	return namespace.GetSharing(w.x.At(0, hlc.Latest), node)
}

func (w *world) fileRef(home, file string) namespace.FileRef {
	return namespace.FileRef{Home: w.inos[home], Ino: w.inos[file]}
}

func firstShare(who namespace.Holder, q namespace.FileRequest) namespace.Share {
	return namespace.Share{Holder: who, Reset: true, Requests: []namespace.FileRequest{q}}
}

// GD1 GD3 GD10
func TestShareOperations(t *testing.T) {
	w := newWorld(t)
	confined := w.guard(false, "/home")
	readOnly := w.guard(true, "/")
	without := w.guard(false, "/")
	without.cfg.NoLeases = true
	own := w.fileRef("/home", "/home/f")
	linked := w.fileRef("/secret", "/home/shared")
	secret := w.fileRef("/secret", "/secret/f")
	has := func(f namespace.FileRef) bool {
		return namespace.OthersHave(w.x.At(0, hlc.Latest), f, namespace.Uses|namespace.Privileges, liveNode)
	}
	for i, c := range []struct {
		g       *Guard
		who     namespace.Holder
		file    namespace.FileRef
		writes  bool
		want    errs.Kind
		granted bool
	}{
		{confined, nodeHolder, own, false, errs.AccessDenied, false},
		{readOnly, clientHolder, own, true, errs.ReadOnly, false},
		{readOnly, clientHolder, own, false, errs.OK, true},
		{without, clientHolder, own, true, errs.OK, false},
		{confined, clientHolder, own, true, errs.OK, true},
		{confined, clientHolder, linked, true, errs.OK, true},
		{confined, clientHolder, secret, true, errs.OK, false},
	} {
		op := firstShare(c.who, namespace.FileRequest{File: c.file, Uses: namespace.Uses, Writes: c.writes})
		got := w.submit(c.g, gateway.Request{Op: op.Encode()})
		if got != c.want || has(c.file) != c.granted || has(secret) {
			t.Errorf("case %d: %v, want %v; rights: %v, to the secret file: %v", i, got, c.want, has(c.file), has(secret))
		}
	}
	w.do(0, firstShare(nodeHolder, namespace.FileRequest{}), 0)
	for node, want := range map[ids.NodeID]int{client: 1, liveNode: 0} {
		q := gateway.Request{Access: gateway.AccessGet, Key: namespace.SharingKey(node), At: hlc.Latest}
		if rows := w.read(confined, q); len(rows) != want {
			t.Errorf("the client reads %d rows of mount %d", len(rows), node)
		}
	}
}

// GD10: the guard's clock decides when a client may revoke rights.
func TestEarlyRevocationOfRights(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		g := w.guard(true, "/home")
		f := w.fileRef("/home", "/home/f")
		w.do(0, firstShare(nodeHolder, namespace.FileRequest{File: f, Writes: true}), 0)
		w.submit(g, gateway.Request{Op: firstShare(clientHolder, namespace.FileRequest{File: f, Uses: namespace.Uses}).Encode()})
		op := namespace.Share{Holder: clientHolder, Overdue: w.sharing(client).Waits}
		for i, pause := range []time.Duration{time.Hour, namespace.RevokeAfter - 1, 1} {
			time.Sleep(pause)
			w.submit(g, gateway.Request{Op: op.Encode()})
			if revoked := w.sharing(liveNode).Revoked; revoked != (i == 2) {
				t.Errorf("attempt %d has revoked the rights: %v", i, revoked)
			}
		}
	})
}

// GD3 GD10: only a client that can take snapshots makes other mounts drain their writes.
func TestDrainAll(t *testing.T) {
	for readOnly, recalls := range map[bool]int{true: 0, false: 1} {
		w := newWorld(t)
		w.do(0, firstShare(nodeHolder, namespace.FileRequest{File: w.fileRef("/secret", "/home/shared"), Writes: true}), 0)
		w.submit(w.guard(readOnly, "/home"), gateway.Request{Op: firstShare(clientHolder, namespace.DrainAll).Encode()})
		if got := w.sharing(liveNode).Recalls; len(got) != recalls {
			t.Errorf("read-only: %v; the writer has the recalls %+v, want %d", readOnly, got, recalls)
		}
	}
}
