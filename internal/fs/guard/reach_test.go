package guard

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/locks"
	"dfs/namespace/retain"
	"dfs/shards/gateway"
	"dfs/shards/group"
)

// GD6: what a new gateway says about an open file after another mount has done something to it.
func TestOpenFiles(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(w *world)
		want   bool
	}{
		"renamed":    {func(w *world) { w.rename("/home/d/f", "/home/d/g") }, true},
		"moved":      {func(w *world) { w.rename("/home/d/f", "/home/g") }, true},
		"unlinked":   {func(w *world) { w.unlink("/home/d/f") }, true},
		"replaced":   {func(w *world) { w.rename("/home/f", "/home/d/f") }, true},
		"root moved": {func(w *world) { w.rename("/home", "/secret/home") }, true},
		"replaced by a link elsewhere": {func(w *world) {
			w.do(0, namespace.Link{Ino: w.inos["/home/d/f"], Parent: w.inos["/home"], Name: "l"}, 0)
			w.unlink("/home/d/f")
		}, true},
		"removed with its directory": {func(w *world) {
			w.unlink("/home/d/f")
			w.do(0, namespace.Rmdir{Parent: w.inos["/home"], Name: "d"}, 0)
			w.reap(w.inos["/home/d"])
		}, true},
		"moved out":           {func(w *world) { w.rename("/home/d/f", "/secret/g") }, false},
		"directory moved out": {func(w *world) { w.rename("/home/d", "/secret/d") }, false},
		"moved out and unlinked": {func(w *world) {
			w.rename("/home/d/f", "/secret/g")
			w.unlink("/secret/g")
		}, false},
		"left with a link outside": {func(w *world) {
			w.do(0, namespace.Link{Ino: w.inos["/home/d/f"], Parent: w.inos["/secret"], Name: "l"}, 0)
			w.unlink("/home/d/f")
		}, false},
		"moved out and name reused": {func(w *world) {
			w.rename("/home/d/f", "/secret/g")
			w.create("/home/d/f", namespace.Regular)
		}, false},
	} {
		w := newWorld(t)
		w.create("/home/d", namespace.Directory)
		ino := w.create("/home/d/f", namespace.Regular)
		before, old := w.now, w.grant(2)
		if !w.mayRead(old, ino, before) {
			t.Fatal("the file is unreachable")
		}
		tc.change(w)
		for _, g := range []*Guard{old, w.grant(2)} {
			kind := w.submit(g, gateway.Request{Sub: shardOf(ino), Op: contents.Append{Ino: ino}.Encode(), Size: 1})
			if (kind == ok) != tc.want || w.mayRead(g, ino, w.now) != tc.want ||
				w.mayRead(g, ino, hlc.Latest) != tc.want {
				t.Errorf("%s: write: %v, read: %t", name, kind, w.mayRead(g, ino, w.now))
			}
			if !w.mayRead(g, ino, before) {
				t.Errorf("%s: the history from before is unreachable", name)
			}
		}
	}
}

// GD6: a gateway whose namespace lags refuses nothing for that reason.
func TestLaggingGateway(t *testing.T) {
	w := newWorld(t)
	g := w.grant(2)
	w.lagsAt = w.now
	if kind := w.submit(g, gateway.Request{Op: namespace.Tmpfile{Parent: w.inos["/home"]}.Encode()}); kind != ok {
		t.Fatal(kind)
	}
	file := w.create("/home/new", namespace.Regular)
	for _, ino := range []ids.Ino{file, file - 1} {
		kind := w.submit(g, gateway.Request{Sub: shardOf(ino), Op: contents.Append{Ino: ino}.Encode(), Size: 1})
		if kind != ok || !w.mayRead(g, ino, w.now) {
			t.Errorf("new file %d: %v", ino, kind)
		}
	}
}

// GD5: a confined client reads history only as far as it was inside, and only at retained timestamps.
func TestHistory(t *testing.T) {
	w := newWorld(t)
	dir := w.create("/secret/d", namespace.Directory)
	early, file := w.create("/secret/d/early", namespace.Regular), w.create("/secret/d/f", namespace.Regular)
	outsideAt := w.now
	w.unlink("/secret/d/early")
	w.reap(early)
	w.rename("/secret/d", "/home/d")
	w.write(file, 1)
	insideAt := w.now
	if w.mayRead(w.grant(2), early, outsideAt) {
		t.Error("read a file that was deleted before its directory moved in")
	}
	w.rename("/home/d", "/secret/d")
	w.write(file, 1)
	w.create("/secret/d/late", namespace.Regular)
	w.unlink("/secret/d/late")

	g := w.grant(2)
	for _, row := range w.read(g, gateway.Request{
		Access: gateway.AccessHistory, Sub: shardOf(file), Key: contents.AttrKey(file),
	}) {
		if insideAt -= row.Since; insideAt != 0 {
			t.Errorf("saw the version from %v", row.Since)
		}
	}
	keys := w.read(g, gateway.Request{
		Access: gateway.AccessHistoryKeys, Key: namespace.DirentKey(dir, ""), End: namespace.DirentKey(dir+1, ""),
	})
	if insideAt != 0 || len(keys) > 0 && bytes.HasSuffix(keys[len(keys)-1].Key, []byte("late")) {
		t.Errorf("missed the version from the inside, or saw the names %v", keys)
	}

	ino, then := w.inos["/home/f"], w.now
	w.rename("/home/f", "/secret/g")
	w.do(0, retain.SetPolicy{Policy: retention.Policy{All: time.Minute}}, 0)
	w.now += hlc.Timestamp(time.Hour)
	w.do(0, retain.Thin{Now: w.now}, 0)
	snapshot := retain.SnapshotTimes(w.Applied(index.NewScope(t.Context()), 0))[0]
	if g = w.grant(2); w.mayRead(g, ino, then) || !w.mayRead(g, ino, snapshot) {
		t.Error("access does not follow retention")
	}
}

type readCase struct {
	name string
	q    gateway.Request
	want [2]bool // with full access, and confined to /home
}

func (w *world) readCases() (all []readCase) {
	get := func(name string, sub ids.Subgroup, key []byte, want [2]bool) {
		all = append(all, readCase{name, gateway.Request{Access: gateway.AccessGet, Sub: sub, Key: key}, want})
	}
	scan := func(name string, from, to []byte, want [2]bool) {
		all = append(all, readCase{name, gateway.Request{Access: gateway.AccessScan, Key: from, End: to}, want})
	}
	numbered := func(table byte, n ids.Ino) []byte { return append([]byte{table}, namespace.InodeKey(n)[1:]...) }
	both, full, neither := [2]bool{true, true}, [2]bool{true, false}, [2]bool{}
	for dir, want := range map[string][2]bool{"/home": both, "/secret": full} {
		parent, file, quota := w.inos[dir], w.inos[dir+"/f"], ids.Ino(w.stat(w.inos[dir+"/sub"]).Quota)
		get("inode in "+dir, 0, namespace.InodeKey(file), want)
		get("entry in "+dir, 0, namespace.DirentKey(parent, "f"), want)
		get("xattr of "+dir, 0, namespace.XattrKey(parent, "user.a"), want)
		get("locks in "+dir, 0, numbered('y', file), want)
		get("quota in "+dir, 0, numbered('q', quota), want)
		get("usage in "+dir, 1, numbered('q', quota), want)
		get("size in "+dir, shardOf(file), contents.AttrKey(file), want)
		get("extent in "+dir, shardOf(file), contents.ExtentKey(file, 0, 0), want)
		get("link in "+dir, 0, namespace.LinkKey(file, parent, "f"), want)
		get("name in "+dir, 0, namespace.LinkKey(w.inos[dir+"/sub"], parent, ""), want)
		from, to := namespace.LinkRange(file)
		scan("snapshots of "+dir, numbered('p', parent), numbered('p', parent+1), want)
		scan("links in "+dir, from, to, want)
		scan("listing of "+dir, namespace.DirentKey(parent, ""), namespace.DirentKey(parent+1, ""), want)
	}
	home := namespace.DirentKey(w.inos["/home"], "")
	get("the parent of the root", 0, namespace.InodeKey(ids.RootIno), full)
	get("the name of the root", 0, namespace.LinkKey(w.inos["/home"], ids.RootIno, ""), full)
	shared := w.inos["/home/shared"]
	first, end := namespace.LinkRange(shared)
	scan("links on both sides", first, end, both)
	scan("more links", namespace.LinkKey(shared, w.inos["/home"], "a"), end, both)
	get("a guess at a link outside", 0, namespace.LinkKey(shared, w.inos["/secret"], "shared"), full)
	scan("links from a guess", namespace.LinkKey(shared, w.inos["/secret"], "m"), end, full)
	scan("links up to a guess", first, namespace.LinkKey(shared, w.inos["/secret"], "m"), full)
	get("its own pins", 0, binary.BigEndian.AppendUint32([]byte("n"), uint32(client)), both)
	get("the pins of another mount", 0, binary.BigEndian.AppendUint32([]byte("n"), uint32(liveNode)), full)
	scan("all pins", []byte("n"), []byte("o"), full)
	stream := []byte("t\x01a\x00\x00p")
	get("the specification of a stream", 1, stream, neither)
	for _, access := range []gateway.Access{gateway.AccessScan, gateway.AccessHistory, gateway.AccessHistoryKeys} {
		q := gateway.Request{Access: access, Sub: 1, Key: stream, End: []byte("u")}
		all = append(all, readCase{"streams", q, neither})
	}
	into := gateway.Request{Access: gateway.AccessScan, Sub: 1, Key: []byte("s"), End: []byte("u")}
	all = append(all, readCase{"into the streams", into, neither})
	get("short key", 0, []byte("i"), full)
	scan("into the next directory", home, namespace.DirentKey(w.inos["/home"]+1, "z"), full)
	scan("all entries", home, []byte("e"), full)
	scan("no end", home, nil, neither)
	scan("no beginning", nil, home, neither)
	scan("the audit of purges", []byte("a"), []byte("b"), neither)
	scan("into the next table", []byte("s"), []byte("u"), neither)
	scan("all locks", []byte("y"), []byte("z"), full)
	scan("orphans", []byte("o"), []byte("p"), both)
	scan("all waiver times", []byte("G"), []byte("H"), full)
	scan("all snapshots", []byte("p"), []byte("q"), both) // see TestScanOfSnapshots
	scan("snapshots from a guess", append(numbered('p', w.inos["/secret"]), 'm'), []byte("q"), full)
	scan("snapshots up to a guess", []byte("p"), append(numbered('p', w.inos["/secret"]), 'm'), full)
	scan("snapshots of the filesystem", numbered('p', ids.RootIno), numbered('p', ids.RootIno+1), both)
	scan("all scopes", []byte("f"), []byte("g"), full)
	return all
}

// GD5: which rows each client may read.
func TestReads(t *testing.T) {
	w := newWorld(t)
	for _, tc := range w.readCases() {
		for i, want := range tc.want {
			tc.q.At = w.now
			if _, err := w.check(w.grant(2*i), tc.q); (err == nil) != want {
				t.Errorf("%s under grant %d: %v", tc.name, 2*i, err)
			}
		}
	}
	file := w.inos["/home/f"]
	for _, sub := range []ids.Subgroup{0, 3 - shardOf(file)} {
		q := gateway.Request{Access: gateway.AccessQuery, Sub: sub, Key: []byte{byte(file), 0}}
		if _, err := w.check(w.grant(0), q); errs.KindOf(err) != invalid {
			t.Errorf("reading a file from subgroup %d: %v", sub, err)
		}
	}
}

// GD5: the scope of a snapshot tells a confined client no name on the path to it.
func TestScopeHidesNames(t *testing.T) {
	w := newWorld(t)
	names := w.x.At(0, hlc.Latest)
	ops, _ := namespace.PlanScope(names, retain.Hold{At: w.now, Dir: w.inos["/secret"]}, t.Context().Err)
	w.do(0, ops[0], 0)
	hidden := 0
	names.Scan([]byte("f"), []byte("g"), func(key, value []byte) bool {
		shown := len(w.read(w.grant(2), gateway.Request{Access: gateway.AccessGet, Key: key, At: w.now})) > 0
		if shown == bytes.Contains(value, []byte("secret")) {
			t.Errorf("record %q is shown: %v", value, shown)
		}
		if !shown {
			hidden++
		}
		return true
	})
	if hidden != 1 {
		t.Errorf("%d records are hidden, want 1", hidden)
	}
}

// GD5: a scan of all snapshots shows a confined client none of a directory outside.
func TestScanOfSnapshots(t *testing.T) {
	w := newWorld(t)
	for _, dir := range []string{"/home", "/secret"} {
		w.do(0, retain.Snapshot{Dir: w.inos[dir], Name: "scanned"}, 0)
	}
	seen := map[ids.Ino]bool{}
	q := gateway.Request{Access: gateway.AccessScan, Key: []byte("p"), End: []byte("q"), At: w.now}
	for _, row := range w.read(w.grant(2), q) {
		seen[ids.Ino(keyNumber(row.Key))] = true
	}
	if !seen[w.inos["/home"]] || seen[w.inos["/secret"]] {
		t.Errorf("saw snapshots of the directories %v", seen)
	}
}

// GD5, GD6: a file with very many links outside is reachable through its one link inside, and shows
// only that.
func TestManyLinks(t *testing.T) {
	w := newWorld(t)
	ino, dir := w.create("/secret/many", namespace.Regular), w.create("/home/last", namespace.Directory)
	w.now++
	tx := w.x.Begin()
	for i := range namespace.MaxLinks - 2 {
		op := namespace.Link{Ino: ino, Parent: w.inos["/secret"], Name: fmt.Sprint(i)}
		if kind, _ := namespace.Apply(dataformat.Current, tx.Writer(0, w.now), w.now, op.Encode()); kind != ok {
			t.Fatal(kind)
		}
	}
	if err := tx.Commit(); err != nil {
		t.Fatal(err)
	}
	if w.mayRead(w.grant(2), ino, w.now) {
		t.Error("read a file without a link inside")
	}
	w.do(0, namespace.Link{Ino: ino, Parent: dir, Name: "inside"}, 0)
	from, to := namespace.LinkRange(ino)
	rows := w.read(w.grant(2), gateway.Request{Access: gateway.AccessScan, Key: from, End: to, At: w.now})
	if len(rows) != 1 || !bytes.Equal(rows[0].Key, namespace.LinkKey(ino, dir, "inside")) {
		t.Errorf("saw %d links, want the one inside", len(rows))
	}
}

// GD5: a notification has no names or values from outside the root, even if the client has read
// every key.
func TestRedact(t *testing.T) {
	w := newWorld(t)
	home, secret := w.inos["/home"], w.inos["/secret"]
	created := namespace.Create{Parent: home, Name: "n"}
	for i, tc := range []struct {
		sub      ids.Subgroup
		op, want encoder
	}{
		{0, created, created},
		{0, w.renameOp("/home/f", "/home/sub/f"), w.renameOp("/home/f", "/home/sub/f")},
		{0, w.renameOp("/home/f", "/secret/n"), nil},
		{0, w.renameOp("/secret/f", "/home/n"), nil},
		{0, namespace.Create{Parent: secret, Name: "n"}, nil},
		{0, namespace.SetXattr{Ino: secret, Name: "user.a", Value: []byte("v")}, namespace.SetAttr{Ino: secret}},
		{0, w.lock("/secret/f", liveNode), locks.ReleaseNode{}},
		{0, namespace.SetQuota{Dir: secret}, nil},
		{1, contents.Write{Ino: 9, Off: 99, Quota: 5}, contents.Write{Ino: 9}},
		{1, contents.Truncate{Ino: 9, Size: 99}, contents.Truncate{Ino: 9}},
		{1, contents.MarkLost{Inos: []ids.Ino{9}}, contents.Touch{Files: []contents.Access{{Ino: 9}}}},
		{1, contents.Drop{Inos: []ids.Ino{9}}, contents.Closed{}},
	} {
		c := gateway.Change{
			Sub: tc.sub, Op: tc.op.Encode(), Rows: w.x.At(tc.sub, w.now), Tracked: func([]byte) bool { return true },
		}
		var want []byte
		if tc.want != nil {
			want = tc.want.Encode()
		}
		if got := w.grant(2).Redact(c); !bytes.Equal(got, want) || !bytes.Equal(w.grant(1).Redact(c), c.Op) {
			t.Errorf("case %d: %x, want %x", i, got, want)
		}
	}
}

// GD5: a change brings along only rows that the client may also read, even if the client once had
// every key. Among them are the inodes of the client's directories.
func TestReadable(t *testing.T) {
	w := newWorld(t)
	moved := w.create("/home/moved", namespace.Directory)
	w.rename("/home/moved", "/secret/moved")
	for _, g := range []*Guard{w.grant(0), w.grant(2)} {
		shown := map[string]bool{}
		w.rows(func(sub ids.Subgroup, key []byte) bool {
			change := gateway.Change{Sub: sub, Rows: w.x.At(sub, w.now)}
			if len(g.Readable(change, []group.Row{{Key: key}})) == 0 {
				return false
			}
			shown[string(key)] = true
			if _, err := w.check(g, gateway.Request{Access: gateway.AccessGet, Sub: sub, Key: key, At: hlc.Latest}); err != nil {
				t.Errorf("the client gets the row %q of subgroup %d, but reading that row fails: %v", key, sub, err)
			}
			return false
		})
		if !shown[string(namespace.InodeKey(w.inos["/home/sub"]))] || shown[string(namespace.InodeKey(moved))] == g.confined {
			t.Errorf("a client (confined: %v) gets the rows %#v", g.confined, shown)
		}
	}
}

// A decision that rests on a failed read makes the client try again. A refusal would hide a row from it.
func TestFailedReadDecidesNothing(t *testing.T) {
	w := newWorld(t)
	shared := w.inos["/home/shared"]
	from, to := namespace.LinkRange(shared)
	for name, q := range map[string]gateway.Request{
		"stat":  {Access: gateway.AccessGet, At: hlc.Latest, Key: namespace.InodeKey(w.inos["/home/sub/f"])},
		"links": {Access: gateway.AccessScan, At: hlc.Latest, Key: from, End: to},
	} {
		for n, trial := range vfstest.EachRead(t) {
			var err error
			failed := trial(&w.faults, func() {
				var permit gateway.Permit
				if permit, err = w.check(w.guard(false, "/home"), q); err == nil && permit.Filter != nil {
					_, err = permit.Filter(group.Row{Key: namespace.LinkKey(shared, w.inos["/home"], "shared")})
				}
			})
			if failed && errs.KindOf(err) != errs.Unavailable || !failed && err != nil {
				t.Errorf("%s, read %d (failed: %v): %v", name, n, failed, err)
			}
		}
	}
}

// GD7: a check that runs out of steps does not tell the client that there are no such rows.
func TestExhaustedCheck(t *testing.T) {
	w := newWorld(t)
	c := &check{Guard: w.grant(2), ctx: index.NewScope(t.Context())}
	c.now = c.newView(w.Applied(c.ctx, ids.Namespace), true)
	if err := c.outcome(c.require(w.inos["/home/sub"])); errs.KindOf(err) != errs.TooLarge {
		t.Errorf("got %v", err)
	}
}
