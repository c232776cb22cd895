package guard

import (
	"context"
	"fmt"
	"path"
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/locks"
	"dfs/namespace/retain"
	"dfs/shards/gateway"
	"dfs/shards/statemachine"
)

const (
	testShards             = 2
	incarnation            = 3
	liveNode    ids.NodeID = 1
	silentNode  ids.NodeID = 2
)

var client = ids.ClientID(1)

type encoder interface{ Encode() []byte }

// A world is the state machines of a filesystem, and the State of the guards in front of them.
type world struct {
	t      testing.TB
	x      *index.Index
	now    hlc.Timestamp
	lagsAt hlc.Timestamp // if not 0, Applied shows this timestamp
	inos   map[string]ids.Ino
	fenced []ids.NodeID
	faults vfstest.Faults
}

// newWorld returns a filesystem in which everything below /secret is outside of /home, except for
// the file that has a link in both.
func newWorld(t testing.TB) *world {
	w := &world{
		t: t, x: index.New(index.NewMem(), index.Config{}), now: 1000, inos: map[string]ids.Ino{"/": ids.RootIno},
	}
	w.do(0, namespace.Init{}, 0)
	for _, dir := range []string{"/home", "/home/sub", "/secret", "/secret/sub"} {
		w.create(dir, namespace.Directory)
		w.do(0, namespace.SetXattr{Ino: w.inos[dir], Name: "user.a", Value: []byte(dir)}, 0)
	}
	for _, dir := range []string{"/home", "/secret"} {
		w.do(0, namespace.SetQuota{Dir: w.inos[dir+"/sub"], Limits: namespace.Limits{Bytes: 1 << 20}}, 0)
		for _, name := range []string{"/f", "/sub/f", "/orphan"} {
			w.write(w.create(dir+name, namespace.Regular), 10)
		}
		w.unlink(dir + "/orphan")
		w.do(0, w.lock(dir+"/f", silentNode), 0)
		w.do(0, w.lock(dir+"/sub/f", liveNode), 0)
	}
	w.inos["/home/shared"] = w.create("/secret/shared", namespace.Regular)
	w.do(0, namespace.Link{Ino: w.inos["/home/shared"], Parent: w.inos["/home"], Name: "shared"}, 0)
	w.do(0, retain.Snapshot{Name: "first"}, 0)
	for _, dir := range []string{"/home", "/secret"} {
		w.do(0, retain.Snapshot{Dir: w.inos[dir], Name: "first", Attr: takenBy(1000)}, 0)
	}
	return w
}

func takenBy(uid uint32) retain.SnapshotAttr {
	return retain.SnapshotAttr{Mode: namespace.Directory.Mode(), UID: uid}
}

func (w *world) Outage(ids.Subgroup) (time.Duration, error) { return 0, nil }

func (w *world) Applied(s index.Scope, sub ids.Subgroup) index.Reader {
	if w.lagsAt != 0 {
		return w.faults.Reader(s, w.x.At(sub, w.lagsAt))
	}
	return w.faults.Reader(s, w.x.At(sub, hlc.Latest))
}

func (w *world) ReadLatest(s index.Scope, sub ids.Subgroup) (index.Reader, error) {
	return w.faults.Reader(s, w.x.At(sub, w.now)), nil
}

func (w *world) ReadAt(s index.Scope, sub ids.Subgroup, t hlc.Timestamp) (index.Reader, error) {
	return w.faults.Reader(s, fsmachine.Machine{}.ReadAt(w.x, sub, t)), nil
}

func (w *world) History(s index.Scope, sub ids.Subgroup, key []byte, fn func(hlc.Timestamp, []byte, bool) bool) {
	if w.faults.Allow(s) {
		w.x.History(sub, key, fn)
	}
}

// guard returns a new guard, as after a failover.
func (w *world) guard(readOnly bool, root string) *Guard {
	return New(Config{
		Format:    func() dataformat.Format { return dataformat.Current },
		GroupDown: func() bool { return false }, Stalled: func(context.Context) []ids.Subgroup { return nil },
		Client: client, Incarnation: incarnation, ReadOnly: readOnly, Root: w.inos[root], State: w, Shards: testShards,
		Fence: func(_ context.Context, holder ids.NodeID, _ uint32) error {
			if holder != silentNode {
				return errs.NotPermitted
			}
			w.fenced = append(w.fenced, holder)
			return nil
		},
		Now: func() time.Time { return time.Unix(0, int64(w.now)) },
	})
}

func (w *world) apply(sub ids.Subgroup, op []byte, size int) (errs.Kind, []byte) {
	w.now += hlc.Timestamp(time.Second)
	tx := w.x.Begin()
	data := statemachine.DataRef{LSN: uint64(w.now), Len: size}
	var kind errs.Kind
	var body []byte
	if source, ok := (fsmachine.Machine{}).Source(sub, op); ok { // as in a group without the namespace
		var m fsmachine.Machine
		kind, body = m.Share(dataformat.Current, tx.Writer(sub, w.now), w.now, op, source.In(tx, m), nil)
	} else {
		kind, body = fsmachine.Machine{}.Apply(dataformat.Current, tx.Writer(sub, w.now), sub, w.now, op, data)
	}
	if err := tx.Commit(); err != nil {
		w.t.Fatal(err)
	}
	return kind, body
}

// do applies an operation of a node.
func (w *world) do(sub ids.Subgroup, op encoder, size int) []byte {
	w.t.Helper()
	kind, body := w.apply(sub, op.Encode(), size)
	if kind != errs.OK {
		w.t.Fatalf("%#v: %v", op, kind)
	}
	return body
}

// submit applies an operation of the client if g admits it, and returns the outcome.
func (w *world) submit(g *Guard, q gateway.Request) errs.Kind {
	q.Access = gateway.AccessSubmit
	permit, err := w.check(g, q)
	if err != nil {
		return errs.KindOf(err)
	}
	if permit.Op != nil {
		q.Op = permit.Op
	}
	kind, _ := w.apply(q.Sub, q.Op, q.Size)
	return kind
}

func (w *world) check(g *Guard, q gateway.Request) (gateway.Permit, error) {
	return g.Check(context.Background(), q)
}

// mayRead reports whether g admits a read of a file's contents at t.
func (w *world) mayRead(g *Guard, ino ids.Ino, t hlc.Timestamp) bool {
	_, err := w.check(g, gateway.Request{
		Access: gateway.AccessQuery, Sub: shardOf(ino), At: t, Key: codec.AppendUvarints(nil, uint64(ino), 0),
	})
	return err == nil
}

func shardOf(ino ids.Ino) ids.Subgroup { return ids.ShardOf(ino, testShards) }

func (w *world) stat(ino ids.Ino) namespace.Inode {
	inode, _ := namespace.Stat(w.x.At(0, hlc.Latest), ino)
	return inode
}

func (w *world) entry(p string) (ids.Ino, string) { return w.inos[path.Dir(p)], path.Base(p) }

func (w *world) create(p string, t namespace.Type) ids.Ino {
	dir, name := w.entry(p)
	r, _ := namespace.DecodeCreateResult(w.do(0, namespace.Create{Parent: dir, Name: name, Mode: t.Mode()}, 0))
	w.inos[p] = r.Ino
	return r.Ino
}

func (w *world) write(ino ids.Ino, size int) {
	w.do(shardOf(ino), contents.Append{Ino: ino, Quota: w.stat(ino).Quota}, size)
}

func (w *world) unlink(p string) {
	dir, name := w.entry(p)
	w.do(0, namespace.Unlink{Parent: dir, Name: name}, 0)
}

func (w *world) renameOp(from, to string) (op namespace.Rename) {
	op.OldParent, op.OldName = w.entry(from)
	op.NewParent, op.NewName = w.entry(to)
	return op
}

func (w *world) rename(from, to string) {
	w.do(0, w.renameOp(from, to), 0)
	w.inos[to] = w.inos[from]
}

// reap deletes orphans.
func (w *world) reap(inos ...ids.Ino) {
	w.do(0, namespace.Reap{Inos: inos}, 0)
	w.do(0, namespace.Dropped{Inos: inos}, 0)
}

// lock returns a request for a shared lock.
func (w *world) lock(p string, holder ids.NodeID) locks.SetLock {
	return lockOf(w.inos[p], holder)
}

func lockOf(ino ids.Ino, holder ids.NodeID) locks.SetLock {
	return locks.SetLock{Ino: ino, Lock: locks.Lock{
		Owner: locks.Owner{Node: holder, Incarnation: incarnation}, End: locks.MaxEnd,
	}}
}

func unlockOf(op locks.SetLock) locks.Unlock {
	return locks.Unlock{Ino: op.Ino, Owner: op.Lock.Owner, End: locks.MaxEnd}
}

// rows returns the current rows that keep selects.
func (w *world) rows(keep func(sub ids.Subgroup, key []byte) bool) string {
	var text []byte
	for sub := range ids.Subgroup(testShards + 1) {
		w.x.At(sub, hlc.Latest).Scan([]byte{0}, []byte{0xff}, func(key, value []byte) bool {
			if keep(sub, key) {
				text = fmt.Appendf(text, "%d %q %x\n", sub, key, value)
			}
			return true
		})
	}
	return string(text)
}

// checkInvariants runs the checks of the state machines.
func (w *world) checkInvariants() {
	report := func(problem string) { w.t.Error(problem) }
	namespace.Check(w.x.At(0, hlc.Latest), report)
	for sub := ids.Subgroup(1); sub <= testShards; sub++ {
		contents.Check(w.x.At(sub, hlc.Latest), report)
	}
}
