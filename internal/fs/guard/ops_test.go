package guard

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/internal/streams"
	"dfs/namespace"
	"dfs/namespace/locks"
	"dfs/namespace/retain"
	"dfs/shards/gateway"
)

// outcomes are the results for a client with full access, a read-only one, and one confined to /home.
type outcomes [3]errs.Kind

const (
	ok       = errs.OK
	denied   = errs.AccessDenied
	readOnly = errs.ReadOnly
	stale    = errs.Stale
	invalid  = errs.Invalid
)

var (
	always    = outcomes{ok, ok, ok}
	never     = outcomes{denied, denied, denied}
	inside    = outcomes{ok, readOnly, ok}
	outside   = outcomes{ok, readOnly, stale}
	nodesOnly = outcomes{denied, readOnly, denied}
)

func (w *world) grant(i int) *Guard { return w.guard(i%2 == 1, []string{"/", "/home"}[i/2%2]) }

type opCase struct {
	name string
	q    gateway.Request
	want outcomes
}

func (w *world) namespaceCases() (all []opCase) {
	add := func(name string, op encoder, want outcomes) {
		all = append(all, opCase{name, gateway.Request{Op: op.Encode()}, want})
	}
	for dir, want := range map[string]outcomes{"/home": inside, "/secret": outside} {
		parent, file := w.inos[dir], w.inos[dir+"/f"]
		add("create in "+dir, namespace.Create{Parent: parent, Name: "n", Mode: namespace.Regular.Mode()}, want)
		add("tmpfile in "+dir, namespace.Tmpfile{Parent: parent, Linkable: true}, want)
		add("link from "+dir, namespace.Link{Ino: file, Parent: w.inos["/home"], Name: "n"}, want)
		add("link into "+dir, namespace.Link{Ino: w.inos["/home/f"], Parent: parent, Name: "n"}, want)
		add("unlink in "+dir, namespace.Unlink{Parent: parent, Name: "f"}, want)
		add("rename from "+dir, w.renameOp(dir+"/f", "/home/n"), want)
		add("rename into "+dir, w.renameOp("/home/f", dir+"/n"), want)
		add("chmod in "+dir, namespace.SetAttr{Ino: file, Valid: namespace.AttrMode}, want)
		add("chattr in "+dir, namespace.SetFlags{Ino: file, Flags: namespace.NoDump}, want)
		add("setxattr in "+dir, namespace.SetXattr{Ino: file, Name: "user.b", Value: make([]byte, 500)}, want)
		add("removexattr of "+dir, namespace.RemoveXattr{Ino: parent, Name: "user.a"}, want)
		add("touch of "+dir, namespace.Touch{Inodes: []namespace.Access{{Ino: parent, At: 1 << 60}}}, inside)
		want[1] = ok
		add("lock in "+dir, lockOf(file, client), want)
		add("execution in "+dir, lockOf(file|locks.ExecLock, client), want)
		add("lock note in "+dir, locks.LockNote{Kind: locks.NoteBusy, Ino: file, From: client}, want)
		add("lock note of another in "+dir, locks.LockNote{Ino: file, From: liveNode}, never)
		add("lock test in "+dir, locks.TestLock{Ino: file}, want)
		add("revocation in "+dir, unlockOf(lockOf(file, silentNode)), want)
	}
	add("rmdir of the root", namespace.Rmdir{Parent: ids.RootIno, Name: "home"},
		outcomes{errs.NotEmpty, readOnly, stale})
	add("rename of the root", w.renameOp("/home", "/n"), outside)
	add("long name", namespace.Unlink{Parent: w.inos["/home"], Name: strings.Repeat("n", 5000)},
		outcomes{errs.NameTooLong, readOnly, errs.NameTooLong})
	for dir, want := range map[string]outcomes{"/": outside, "/home": inside, "/secret": outside} {
		add("snapshot of "+dir, retain.Snapshot{Dir: w.inos[dir], Name: "n"}, want)
		add("removal of a snapshot of "+dir, retain.RemoveSnapshot{Dir: w.inos[dir], Name: "first"}, want)
		add("rename of a snapshot of "+dir,
			retain.RenameSnapshot{Dir: w.inos[dir], OldName: "first", NewName: "n"}, want)
	}
	add("quota", namespace.SetQuota{Dir: w.inos["/home/sub"], Limits: namespace.Limits{Files: 9}},
		outcomes{ok, readOnly, denied})
	add("retention", retain.SetKeep{Dir: w.inos["/home"]}, inside)
	add("retention above", retain.SetKeep{Dir: ids.RootIno}, outcomes{ok, readOnly, stale})
	for _, op := range []encoder{
		namespace.Init{}, retain.Thin{}, retain.Trim{},
		retain.Missed{},
		retain.SetBudget{}, retain.Refuse{}, retain.Expire{}, retain.SetPolicy{},
		namespace.Inherit{Dir: w.inos["/home"]}, namespace.Inherited{Quota: 1},
		namespace.Announce{}, namespace.Reap{}, namespace.Dropped{}, retain.SetScope{}, retain.DropScope{},
	} {
		add("administration", op, nodesOnly)
	}

	exclusive, future := w.lock("/home/shared", client), w.lock("/home/f", client)
	exclusive.Lock.Exclusive, future.Lock.Owner.Incarnation = true, incarnation+1
	add("write lock", exclusive, inside)
	add("lock of a later mount", future, never)
	add("lock for another", w.lock("/home/f", liveNode), never)
	add("lock on a future inode", lockOf(1000, client), outcomes{stale, stale, stale})
	add("lock in history", lockOf(locks.HistoricalLock|7<<40, client), outcomes{ok, ok, denied})
	add("lock in the own history", lockOf(locks.ConfinedLock(w.inos["/home"], 7), client), always)
	add("own unlock anywhere", unlockOf(w.lock("/secret/f", client)), always)
	add("revocation of a live lock", unlockOf(w.lock("/home/sub/f", liveNode)),
		outcomes{errs.NotPermitted, errs.NotPermitted, errs.NotPermitted})
	add("cancel for another", locks.CancelLock{Owner: locks.Owner{Node: liveNode}}, never)
	add("release of own locks", locks.ReleaseNode{Node: client, Incarnation: incarnation}, always)
	add("release of a node's locks", locks.ReleaseNode{Node: silentNode, Incarnation: incarnation}, never)
	add("no-op", locks.ReleaseNode{}, always)
	orphans := []ids.Ino{w.inos["/home/orphan"], w.inos["/secret/orphan"]}
	add("waive", namespace.Waive{Node: client, Before: hlc.Latest, Keep: orphans}, always)
	add("waive for another", namespace.Waive{Node: liveNode, Before: hlc.Latest}, never)
	return all
}

func (w *world) dataCases() (all []opCase) {
	add := func(name string, sub ids.Subgroup, op encoder, size int, want outcomes) {
		all = append(all, opCase{name, gateway.Request{Sub: sub, Op: op.Encode(), Size: size}, want})
	}
	for p, want := range map[string]outcomes{
		"/home/f": inside, "/home/sub/f": inside, "/home/orphan": inside, "/home/shared": inside,
		"/secret/f": outside, "/secret/orphan": outside, "/home/sub": {stale, readOnly, stale},
	} {
		ino := w.inos[p]
		sub := shardOf(ino)
		add("write "+p, sub, contents.Write{Ino: ino}, 5, want)
		add("writes "+p, sub, contents.WriteMany{Ino: ino, Parts: []contents.Part{{Off: 20, Len: 5}}}, 5, want)
		add("append "+p, sub, contents.Append{Ino: ino}, 5, want)
		add("truncate "+p, sub, contents.Truncate{Ino: ino}, 0, want)
		add("punch "+p, sub, contents.PunchHole{Ino: ino, Len: 1}, 0, want)
		add("zero "+p, sub, contents.ZeroRange{Ino: ino, Len: 1}, 0, want)
		add("allocate "+p, sub, contents.Allocate{Ino: ino, Len: 99}, 0, want)
		add("times "+p, sub, contents.SetTimes{Ino: ino}, 0, want)
		add("clone "+p, sub, contents.Clone{Src: ino, Dst: ino, DstOff: 50, Len: 5}, 0, want)
		add("touch "+p, sub, contents.Touch{Files: []contents.Access{{Ino: ino, At: 1 << 60}}}, 0, inside)
		add("closed "+p, sub, contents.Closed{Inos: []ids.Ino{ino}}, 0, inside)
		add("wrong shard "+p, 3-sub, contents.Write{Ino: ino}, 5, outcomes{invalid, readOnly, invalid})
		add("drop "+p, sub, contents.Drop{Inos: []ids.Ino{ino}}, 0, nodesOnly)
		add("defragment "+p, sub, contents.Defragment{Ino: ino, Extents: 2}, 0, nodesOnly)
		add("mark as lost "+p, sub, contents.MarkLost{Inos: []ids.Ino{ino}}, 0, nodesOnly)
		add("charge "+p, sub, contents.Charge{Inos: []ids.Ino{ino}}, 0, nodesOnly)
	}
	src := w.inos["/secret/f"]
	for _, p := range []string{"/home/f", "/home/sub/f", "/home/orphan"} {
		if dst := w.inos[p]; shardOf(dst) == shardOf(src) {
			add("clone from the outside", shardOf(src), contents.Clone{Src: src, Dst: dst, Len: 5}, 0, outside)
		}
	}
	for p, want := range map[string]outcomes{"/home/sub/f": inside, "/secret/f": outside} {
		src, dst := w.inos[p], w.inos["/home/f"]
		for _, at := range []hlc.Timestamp{0, w.now} {
			clone := contents.Clone{
				Src: src, Dst: dst, Len: 5, From: contents.Source{Shard: shardOf(src), At: at, Checked: at},
			}
			add("clone with a source "+p, shardOf(dst), clone, 0, want)
			clone.From.Shard = 3 - clone.From.Shard
			add("clone from the wrong shard "+p, shardOf(dst), clone, 0, outcomes{invalid, readOnly, invalid})
		}
	}
	add("write to a future inode", shardOf(1000), contents.Write{Ino: 1000}, 5, outcomes{stale, readOnly, stale})
	for code := streams.Create; code <= streams.Delete; code++ {
		op := &streams.Op{Code: code, Stream: streams.ID{Name: "a"}, Sender: 1, Counter: 1, Count: 1}
		add(code.String()+" a stream", 1, op, 0, outcomes{invalid, invalid, invalid})
	}
	add("prune", 1, contents.Prune{}, 0, inside)
	add("defragment with data", 1, contents.Defragment{Extents: 2}, 5, outcomes{invalid, readOnly, invalid})
	add("stray data", 1, contents.Prune{}, 5, outcomes{invalid, readOnly, invalid})
	return all
}

// GD1, GD2, GD3, GD4: the outcome of each operation under each grant.
func TestOperations(t *testing.T) {
	w := newWorld(t)
	for _, tc := range slices.Concat(w.namespaceCases(), w.dataCases()) {
		for i, want := range tc.want {
			w := newWorld(t)
			g := w.grant(i)
			defer w.watch(g)()
			if got := w.submit(g, tc.q); got != want {
				t.Errorf("%s (%x) under grant %d: %v, want %v", tc.name, tc.q.Op[:min(len(tc.q.Op), 20)], i, got, want)
			}
		}
	}
}

// GD7: a client cannot claim that expired history is retained.
func TestCloneFromExpiredHistory(t *testing.T) {
	w := newWorld(t)
	ino, expired := w.inos["/home/f"], w.now+1
	w.do(0, retain.SetPolicy{Policy: retention.Policy{All: 1}}, 0)
	w.do(0, retain.Thin{Now: hlc.Latest}, 0)
	clone := contents.Clone{Src: ino, Dst: ino, Len: 5}
	clone.From = contents.Source{Shard: shardOf(ino), At: expired, Checked: w.now}
	if kind := w.submit(w.grant(0), gateway.Request{Sub: shardOf(ino), Op: clone.Encode()}); kind != stale {
		t.Errorf("got %v", kind)
	}
}

// GD1: the guard fences the holder of a lock that it revokes, and nothing else.
func TestRevocationFences(t *testing.T) {
	w := newWorld(t)
	g, op := w.grant(0), unlockOf(w.lock("/home/f", silentNode))
	later := op
	later.Owner.Incarnation++
	if kind := w.submit(g, gateway.Request{Op: later.Encode()}); kind != ok || len(w.fenced) > 0 {
		t.Errorf("revoking a lock that does not exist: %v, fenced %v", kind, w.fenced)
	}
	if kind := w.submit(g, gateway.Request{Op: op.Encode()}); kind != ok || len(w.fenced) != 1 {
		t.Errorf("revoking a lock: %v, fenced %v", kind, w.fenced)
	}
}

// GD2: a write is charged to its file's quota, whichever it names, and stops soon after the limit.
func TestQuota(t *testing.T) {
	w := newWorld(t)
	g, ino := w.grant(2), w.create("/home/sub/new", namespace.Regular)
	write := func(op []byte) errs.Kind {
		return w.submit(g, gateway.Request{Sub: shardOf(ino), Op: op, Size: 1 << 20})
	}
	written := 0
	for ; write(contents.Begin(contents.Append{Ino: ino}.Encode())) == ok && written < 100; written++ {
	}
	a, _ := contents.Stat(w.Applied(index.NewScope(t.Context()), shardOf(ino)), ino)
	if written != 1+quotaSlack>>20 || a.Quota != w.stat(ino).Quota || !a.First {
		t.Errorf("wrote %d MiB under a limit of 1; the file has %+v", written, a)
	}
	if kind := write(contents.Write{Ino: ino}.Encode()); kind != ok {
		t.Errorf("overwriting: %v", kind)
	}
	clone := contents.Clone{Src: ino, Dst: ino, DstOff: 1 << 40, Len: 1 << 30}
	if kind := w.submit(g, gateway.Request{Sub: shardOf(ino), Op: clone.Encode()}); kind != errs.OverQuota {
		t.Errorf("cloning: %v", kind)
	}
	w.do(0, retain.Refuse{Producer: retain.Producer{Quota: a.Quota}, Refused: true}, 0)
	if kind := write(contents.Write{Ino: ino}.Encode()); kind != ok {
		t.Errorf("a write that may have returned before the client heard of the budget: %v", kind)
	}
	w.now += hlc.Timestamp(refusalSlack)
	if kind := write(contents.Write{Ino: ino}.Encode()); kind != errs.OverQuota {
		t.Errorf("overwriting beyond the history budget: %v", kind)
	}
}

// A quota inside another does not lift the outer limit for a client that ignores it.
func TestOuterQuota(t *testing.T) {
	w := newWorld(t)
	g := w.grant(2)
	var files []ids.Ino
	for _, dir := range []string{"/home/sub/a", "/home/sub/b"} {
		w.do(0, namespace.SetQuota{Dir: w.create(dir, namespace.Directory), Limits: namespace.Limits{Files: 9}}, 0)
		files = append(files, w.create(dir+"/f", namespace.Regular))
	}
	written := 0
	for ; written < 100; written++ {
		ino := files[written%len(files)]
		if w.submit(g, gateway.Request{Sub: shardOf(ino), Op: contents.Append{Ino: ino}.Encode(), Size: 1 << 20}) != ok {
			break
		}
	}
	if written != 1+quotaSlack>>20 {
		t.Errorf("wrote %d MiB under a limit of 1", written)
	}
}

// GD7: a client cannot fill the lock table, even by reconnecting.
func TestLockLimit(t *testing.T) {
	w := newWorld(t)
	tx := w.x.Begin()
	w.now++
	for i := range ids.Ino(maxLockedFiles) {
		namespace.Apply(dataformat.Current, tx.Writer(0, w.now), w.now, lockOf(locks.HistoricalLock|i, client).Encode())
	}
	if err := tx.Commit(); err != nil {
		t.Fatal(err)
	}
	if kind := w.submit(w.grant(1), gateway.Request{Op: w.lock("/home/f", client).Encode()}); kind != errs.NoLocks {
		t.Errorf("one more lock: %v", kind)
	}
}

// GD7: a client cannot move the clock of a group.
func TestClock(t *testing.T) {
	w := newWorld(t)
	for ahead, want := range map[time.Duration]errs.Kind{0: ok, time.Millisecond: ok, time.Hour: errs.Unavailable} {
		_, err := w.check(w.grant(1), gateway.Request{Clock: w.now + hlc.Timestamp(ahead)})
		if errs.KindOf(err) != want {
			t.Errorf("a clock that is %v ahead: %v", ahead, err)
		}
	}
}

// A confined client uses up neither the cluster's snapshots nor those of the users that it poses as, even if
// its gateway has not yet seen the earlier ones.
func TestSnapshotLimit(t *testing.T) {
	w := newWorld(t)
	g := w.guard(false, "/home")
	w.lagsAt = w.now
	take := func(dir string, i int) errs.Kind {
		attr := takenBy(uint32(i / retain.MaxUserSnapshots))
		op := retain.Snapshot{Dir: w.inos[dir], Name: fmt.Sprint("n", i), Attr: attr}
		return w.submit(g, gateway.Request{Op: op.Encode()})
	}
	for i := range retain.MaxClientSnapshots {
		if got := take("/home/sub", i); got != ok {
			t.Fatalf("snapshot %d: %v", i, got)
		}
	}
	if got := take("/home", 0); got != errs.TooManyLinks {
		t.Errorf("a snapshot beyond the limit: %v", got)
	}
	w.do(0, retain.Snapshot{Dir: w.inos["/secret"], Name: "user", Attr: takenBy(1)}, 0)
	w.do(0, retain.Snapshot{Dir: w.inos["/home/sub"], Name: "root", Attr: takenBy(0)}, 0)
}

// GD4: a confined client changes the snapshots that its own root user takes, but not an administrator's.
func TestProtectedSnapshot(t *testing.T) {
	w := newWorld(t)
	home := w.inos["/home"]
	w.do(0, retain.Snapshot{Dir: home, Name: "nightly", Attr: takenBy(0)}, 0)
	for _, step := range []struct {
		root string
		op   namespace.Op
		want errs.Kind
	}{
		{"/home", retain.RemoveSnapshot{Dir: home, Name: "nightly"}, errs.NotPermitted},
		{"/home", retain.RenameSnapshot{Dir: home, OldName: "nightly", NewName: "n"}, errs.NotPermitted},
		{"/home", retain.Snapshot{Dir: home, Name: "own"}, ok},
		{"/home", retain.RenameSnapshot{Dir: home, OldName: "own", NewName: "n"}, ok},
		{"/home", retain.RemoveSnapshot{Dir: home, Name: "n"}, ok},
		{"/", retain.RemoveSnapshot{Dir: home, Name: "nightly"}, ok},
	} {
		if got := w.submit(w.guard(false, step.root), gateway.Request{Op: step.op.Encode()}); got != step.want {
			t.Errorf("%#v by a client of %s: %v, want %v", step.op, step.root, got, step.want)
		}
	}
}

// GD4: a manager has an administrator's rights to the quotas and snapshots below its root, and nowhere else.
func TestManager(t *testing.T) {
	w := newWorld(t)
	manager, tenant := w.guard(false, "/home"), w.guard(false, "/home/sub")
	manager.cfg.Manager, tenant.cfg.Tenant = true, true
	home, sub, outside := w.inos["/home"], w.inos["/home/sub"], w.inos["/secret/sub"]
	w.do(0, retain.Snapshot{Dir: home, Name: "nightly", Attr: takenBy(0)}, 0)
	limits := namespace.Limits{Files: 9}
	for i, step := range []struct {
		by   *Guard
		op   namespace.Op
		want errs.Kind
	}{
		{manager, namespace.SetQuota{Dir: sub, Limits: limits}, ok},
		{manager, namespace.SetQuota{Dir: home, Limits: limits}, errs.AccessDenied},
		{manager, namespace.SetQuota{Dir: outside, Limits: limits}, errs.Stale},
		{manager, namespace.SetQuota{Limits: limits}, errs.Stale},
		{manager, retain.Snapshot{Dir: sub, Name: "s", Attr: takenBy(0)}, ok},
		{tenant, retain.RemoveSnapshot{Dir: sub, Name: "s"}, errs.NotPermitted},
		{tenant, retain.SetKeep{Dir: sub}, errs.AccessDenied},
		{tenant, namespace.SetExcluded{Dir: sub, Excluded: true}, errs.AccessDenied},
		{manager, namespace.SetExcluded{Dir: sub, Excluded: true}, errs.AccessDenied},
		{manager, retain.SetKeep{Dir: sub}, ok},
		{manager, retain.RenameSnapshot{Dir: sub, OldName: "s", NewName: "t"}, ok},
		{manager, retain.RemoveSnapshot{Dir: sub, Name: "t"}, ok},
		{manager, retain.RemoveSnapshot{Dir: home, Name: "nightly"}, errs.NotPermitted},
		{manager, retain.RemoveSnapshot{Name: "first"}, errs.Stale},
		{manager, retain.Snapshot{Dir: outside, Name: "s"}, errs.Stale},
	} {
		if got := w.submit(step.by, gateway.Request{Op: step.op.Encode()}); got != step.want {
			t.Errorf("step %d, %#v: %v, want %v", i, step.op, got, step.want)
		}
	}
}
