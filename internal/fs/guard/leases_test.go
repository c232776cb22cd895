package guard

import (
	"context"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/gateway"
)

var (
	clientHolder = namespace.Holder{Node: client, Incarnation: incarnation}
	nodeHolder   = namespace.Holder{Node: liveNode, Incarnation: incarnation}
)

func (w *world) claims(paths ...string) (all []namespace.Claim) {
	for _, p := range paths {
		all = append(all, namespace.Claim{Dir: w.inos[p], Parts: namespace.AllParts})
	}
	return all
}

func (w *world) holding(node ids.NodeID) namespace.Holding {
	return namespace.GetHolding(w.x.At(0, hlc.Latest), node)
}

// blockers records an intent of the live node.
func (w *world) blockers(claims []namespace.Claim, waited ...namespace.Blocker) []namespace.Blocker {
	blockers, _ := namespace.DecodeBlockers(w.do(0, namespace.Intend{Holder: nodeHolder, Claims: claims, Waited: waited}, 0))
	return blockers
}

// GD1 GD3 GD8
func TestLeaseOperations(t *testing.T) {
	w := newWorld(t)
	confined, readOnly, without := w.guard(false, "/home"), w.guard(true, "/"), w.guard(false, "/")
	without.cfg.NoLeases, confined.cfg.WriteBack = true, true
	inOutage := w.guard(false, "/")
	inOutage.cfg.WriteBack, inOutage.cfg.GroupDown = true, func() bool { return true }
	forFile := func(p string) namespace.Intend {
		claim := namespace.Claim{Dir: w.inos["/secret"], Parts: namespace.Contents, For: w.inos[p]}
		return namespace.Intend{Holder: clientHolder, Claims: []namespace.Claim{claim}}
	}
	for _, c := range []struct {
		g    *Guard
		op   encoder
		want errs.Kind
	}{
		{confined, namespace.Lease{Holder: clientHolder, Claims: w.claims("/home", "/secret")}, errs.OK},
		{confined, namespace.Lease{Holder: nodeHolder}, errs.AccessDenied},
		{confined, namespace.Intend{Holder: nodeHolder}, errs.AccessDenied},
		{confined, namespace.Return{Holder: nodeHolder}, errs.AccessDenied},
		{confined, namespace.EndHolding{Holder: nodeHolder}, errs.AccessDenied},
		{confined, namespace.Intend{Holder: clientHolder, Claims: w.claims("/secret")}, errs.Stale},
		{confined, forFile("/secret/f"), errs.Stale},
		{confined, forFile("/home/f"), errs.Stale},
		{confined, forFile("/home/shared"), errs.OK},
		{readOnly, namespace.Lease{Holder: clientHolder}, errs.OK},
		{readOnly, namespace.Intend{Holder: clientHolder, Claims: w.claims("/")}, errs.ReadOnly},
		{readOnly, namespace.Intend{Holder: clientHolder, Claims: []namespace.Claim{{Dir: 1, Parts: namespace.Exclusive}}}, errs.OK},
		{readOnly, namespace.Acquire{Holder: clientHolder, Begin: true}, errs.ReadOnly},
		{without, namespace.Acquire{Holder: clientHolder, Begin: true}, errs.AccessDenied},
		{confined, namespace.Acquire{Holder: nodeHolder, Begin: true}, errs.AccessDenied},
		{inOutage, namespace.Acquire{Holder: clientHolder, Begin: true}, errs.Busy},
		{confined, namespace.Batch{Holder: nodeHolder}, errs.AccessDenied},
		{without, namespace.Lease{Holder: clientHolder}, errs.AccessDenied},
		{without, namespace.Intend{Holder: clientHolder}, errs.OK},
	} {
		if got := w.submit(c.g, gateway.Request{Op: c.op.Encode()}); got != c.want {
			t.Errorf("%#v: %v, want %v", c.op, got, c.want)
		}
	}
	if len(w.blockers(w.claims("/home"))) != 1 || len(w.blockers(w.claims("/secret"))) != 0 {
		t.Error("the client has other leases than the one on its root")
	}
	for node, want := range map[ids.NodeID]int{client: 1, liveNode: 0} {
		q := gateway.Request{Access: gateway.AccessGet, Key: namespace.HoldingKey(node), At: hlc.Latest}
		if rows := w.read(confined, q); len(rows) != want {
			t.Errorf("the client reads %d rows of holder %d", len(rows), node)
		}
	}
}

// GD8: the guard's clock decides when a client may revoke a lease. It does not start before the recall exists.
func TestEarlyRevocation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		g := w.guard(false, "/home")
		w.do(0, namespace.Lease{Holder: nodeHolder, Claims: w.claims("/home")}, 0)
		guess := namespace.Blocker{Node: liveNode, At: w.now + hlc.Timestamp(time.Second), Overdue: true}
		op := namespace.Intend{Holder: clientHolder, Claims: w.claims("/home"), Waited: []namespace.Blocker{guess}}
		_, _ = w.check(g, gateway.Request{Access: gateway.AccessSubmit, Op: op.Encode()})
		for i, pause := range []time.Duration{time.Hour, 0, namespace.RevokeAfter - 1, 1} {
			time.Sleep(pause)
			w.submit(g, gateway.Request{Op: op.Encode()})
			if revoked := w.holding(liveNode).Dirs == 0; revoked != (i == 3) {
				t.Errorf("attempt %d has revoked the lease: %v", i, revoked)
			}
			truncate := gateway.Request{Sub: shardOf(w.inos["/home/f"]), Op: contents.Truncate{Ino: w.inos["/home/f"]}.Encode()}
			if kind := w.submit(g, truncate); (kind == errs.OK) != (i == 3) {
				t.Errorf("a write after attempt %d: %v", i, kind)
			}
		}
	})
}

// GD8: a client cannot cost a node its queue while that waits for a group, and must then wait for a term again.
func TestRevocationOfDrainingHolder(t *testing.T) {
	for stalls, revokedAt := range map[bool]int{false: 1, true: 3} {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t)
			g, home := w.guard(false, "/home"), []ids.Ino{w.inos["/home"]}
			g.cfg.Stalled = func(context.Context) []ids.Subgroup { return map[bool][]ids.Subgroup{true: {1}}[stalls] }
			w.do(0, namespace.Acquire{Holder: nodeHolder, Begin: true, Needed: home}, 0)
			op := namespace.Intend{Holder: clientHolder, Claims: w.claims("/home")}
			op.Waited, _ = namespace.DecodeBlockers(w.do(0, op, 0))
			op.Waited[0].Overdue = true
			for i, pause := range []time.Duration{0, namespace.RevokeAfter, 0, namespace.RevokeAfter} {
				time.Sleep(pause)
				stalls = stalls && i < 2
				w.do(0, namespace.Return{Holder: nodeHolder, Draining: home}, 0)
				w.submit(g, gateway.Request{Op: op.Encode()})
				if revoked := len(w.holding(liveNode).Recalls) == 0; revoked != (i >= revokedAt) {
					t.Errorf("attempt %d has revoked the lease: %v; want attempt %d to", i, revoked, revokedAt)
				}
			}
		})
	}
}

// GD7 GD8: whatever a hostile holder does, it takes no lease from a node, delays no writer outside of its tree, and
// delays one inside only once. Each four bytes of the input are an operation.
func FuzzHostileHolder(f *testing.F) {
	f.Add([]byte{0, 2, 7, 0, 0, 4, 7, 0, 1, 3, 7, 0, 1, 3, 7, 0, 2, 2, 1, 0, 3, 2, 7, 0, 4, 2, 7, 0})
	f.Add([]byte{0, 2, 7, 0, 5, 0, 0, 0, 2, 2, 2, 0, 0, 2, 7, 0, 0x82, 3, 7, 0, 1, 4, 4, 9})
	for dir := range byte(20) { // it acquires all that it can, and tries each kind of step on each inode
		script := []byte{6, 2, 1, 0}
		for kind := range byte(5) {
			script = append(script, 7, dir, kind, 2, 7, 2, kind, dir)
		}
		f.Add(append(script, 5, 0, 0, 0))
	}
	f.Fuzz(func(t *testing.T, script []byte) {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t)
			g, inside := w.guard(false, "/home"), w.claims("/home", "/home/sub")
			g.cfg.WriteBack = true
			defer w.watch(g)()
			w.do(0, namespace.Lease{Holder: nodeHolder, Claims: w.claims("/home/sub", "/secret/sub")}, 0)
			since := w.holding(liveNode).Since
			for ; len(script) >= 4; script = script[4:] {
				if op := w.hostileOp(script); op != nil {
					if batch, ok := op.(namespace.Batch); ok { // one number is the right one
						for ; batch.Number < 16 && w.submit(g, gateway.Request{Op: batch.Encode()}) == errs.Stale; batch.Number++ {
						}
					}
					w.submit(g, gateway.Request{Op: op.Encode()})
				} else {
					w.blockers(inside[:1])
				}
			}
			h := w.holding(liveNode)
			recalled := func(r namespace.Recall) bool { return r.Dir == w.inos["/secret/sub"] }
			if h.Since != since || h.Dirs < 2 || slices.ContainsFunc(h.Recalls, recalled) {
				t.Errorf("the node is left with %+v", h)
			}
			if blockers := w.blockers(w.claims("/", "/secret", "/secret/sub")); len(blockers) > 0 {
				t.Errorf("a writer outside of the client's tree waits for %v", blockers)
			}
			if blockers := w.blockers(inside); len(blockers) > 0 {
				blockers[0].Overdue = true
				again := gateway.Request{Op: namespace.Lease{Holder: clientHolder}.Encode()}
				if len(w.blockers(inside, blockers[0])) > 0 || w.submit(g, again) != errs.Busy {
					t.Error("the client can delay a writer again")
				}
			}
		})
	})
}

// hostileOp returns the operation that four bytes stand for, or nil for a recall by a node.
func (w *world) hostileOp(b []byte) encoder {
	who := []namespace.Holder{clientHolder, nodeHolder}[b[0]>>7]
	claims := []namespace.Claim{
		{Dir: ids.Ino(b[1] % 20), Parts: namespace.Parts(b[2]) & namespace.AllIntents, For: ids.Ino(b[3] % 20)},
	}
	var waited []namespace.Blocker
	for _, r := range w.holding(liveNode).Recalls {
		waited = append(waited, namespace.Blocker{Node: liveNode, At: r.At, Overdue: true})
	}
	return []encoder{
		namespace.Lease{Holder: who, Claims: claims, Ask: true}, namespace.Intend{Holder: who, Claims: claims, Waited: waited},
		namespace.Return{Holder: who, Leases: claims}, namespace.Return{Holder: who, Intents: claims, Answers: true},
		namespace.EndHolding{Holder: who}, nil,
		namespace.Acquire{
			Holder: who, Begin: b[2]%2 == 1, Needed: []ids.Ino{claims[0].Dir}, Likely: slices.Sorted(maps.Values(w.inos)), Numbers: 4,
		},
		namespace.Batch{Holder: who, Steps: []namespace.Step{w.hostileStep(b[2], claims[0].Dir, claims[0].For)}},
		namespace.Return{Holder: who, Delegation: true},
		namespace.Return{Holder: who, Draining: []ids.Ino{claims[0].Dir, claims[0].For}, AllLeases: b[2]%2 == 1},
	}[b[0]&0x7f%10]
}

func (w *world) hostileStep(kind byte, dir, other ids.Ino) namespace.Step {
	op := []encoder{
		namespace.Create{Parent: dir, Name: "new", Mode: namespace.Directory.Mode(), Exclusive: true},
		namespace.SetAttr{Ino: other, Valid: namespace.AttrMode}, namespace.Link{Ino: other, Parent: dir, Name: "link"},
		namespace.Rename{OldParent: dir, OldName: "f", NewParent: other, NewName: "g"}, namespace.Unlink{Parent: dir, Name: "f"},
	}[kind%5]
	number := namespace.GetDelegation(w.x.At(0, hlc.Latest), client).Ranges.First(namespace.ShardSet{})
	return namespace.Step{Op: namespace.WithAuthor(op.Encode(), ids.Author{Node: client}), Called: 1, Ino: number - ids.Ino(kind>>6)}
}

// A client cannot hide a change behind an old ctime.
func TestBackdatedStep(t *testing.T) {
	w := newWorld(t)
	g, home := w.guard(false, "/home"), w.inos["/home"]
	w.do(0, namespace.Acquire{Holder: clientHolder, Begin: true, Needed: []ids.Ino{home}}, 0)
	w.now += hlc.Timestamp(time.Hour)
	earliest := int64(w.now) - int64(namespace.MaxCallAge)
	batch := namespace.Batch{Holder: clientHolder, Steps: []namespace.Step{w.hostileStep(1, 0, home)}}
	kind := w.submit(g, gateway.Request{Op: batch.Encode()})
	if inode, _ := namespace.Stat(w.x.At(0, hlc.Latest), home); kind != errs.OK || inode.ChangeTime() != earliest {
		t.Errorf("%v, with the ctime %d; want %d", kind, inode.ChangeTime(), earliest)
	}
}

// GD9: contents without an inode need a reserved number, its shard and its quota.
func TestFill(t *testing.T) {
	w := newWorld(t)
	g := w.guard(false, "/home")
	acquire := namespace.Acquire{Holder: clientHolder, Begin: true, Needed: []ids.Ino{w.inos["/home"]}, Numbers: 1}
	got, _ := namespace.DecodeAcquireResult(w.do(0, acquire, 0))
	for _, c := range []struct {
		ino   ids.Ino
		quota ids.Quota
		want  errs.Kind
	}{
		{got.Numbers.End, got.Quota, errs.Stale}, {w.inos["/secret/f"], got.Quota, errs.Stale},
		{got.Numbers.Next, got.Quota + 1, errs.Stale}, {got.Numbers.Next, got.Quota, errs.OK},
	} {
		op := contents.Fill{Ino: c.ino, Called: 1, Quota: c.quota}
		if kind := w.submit(g, gateway.Request{Sub: shardOf(c.ino), Op: op.Encode(), Size: 1}); kind != c.want {
			t.Errorf("%+v: %v, want %v", op, kind, c.want)
		}
	}
	for path, allowed := range map[string]bool{"/home/f": true, "/home/shared": false, "/secret/f": false} {
		empty := contents.Fill{Ino: w.inos[path], Called: 1, Quota: got.Quota}
		if _, err := w.check(g, gateway.Request{Access: gateway.AccessSubmit, Sub: shardOf(empty.Ino), Op: empty.Encode()}); (err == nil) != allowed {
			t.Errorf("no contents for %s: %v", path, err)
		}
	}
	w.submit(g, gateway.Request{Op: namespace.Return{Holder: clientHolder, Delegation: true}.Encode()})
	if o, _ := namespace.GetOrphan(w.x.At(0, hlc.Latest), got.Numbers.End); o.Reserved != 1 {
		t.Error("nobody will drop the contents")
	}
}
