package guard

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsstore"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/locks"
	"dfs/shards/gateway"
	"dfs/shards/group"
)

// isOutside reports whether a key belongs to an inode that /home does not reach.
func (w *world) isOutside(sub ids.Subgroup, key []byte) bool {
	tables, ino := "aeg", ids.Ino(keyNumber(key))
	if sub == ids.Namespace {
		tables = "idxylp"
		if namespace.IsLinkKey(key) {
			ino = namespace.Owner(key)
		}
	}
	if !strings.Contains(tables, string(key[:1])) || ino == w.inos["/home/shared"] || isRootSnapshot(sub, key) {
		return false
	}
	for p, known := range w.inos {
		if known == ino&^locks.ExecLock {
			return !strings.HasPrefix(p, "/home")
		}
	}
	return false
}

// isRootSnapshot reports whether a key is about the snapshots of the whole filesystem, which all may read.
func isRootSnapshot(sub ids.Subgroup, key []byte) bool {
	return sub == ids.Namespace && key[0] == 'p' && ids.Ino(keyNumber(key)) == ids.RootIno
}

// watch returns a function that checks that the client of g has harmed nothing since.
func (w *world) watch(g *Guard) (check func()) {
	protected := func(sub ids.Subgroup, key []byte) bool {
		switch {
		case g.confined && (w.isOutside(sub, key) || isRootSnapshot(sub, key)):
			return true
		case sub != ids.Namespace:
			return g.cfg.ReadOnly
		case g.cfg.ReadOnly:
			return !strings.Contains("Goyz", string(key[:1]))
		}
		return strings.Contains("bfhknu", string(key[:1]))
	}
	before := w.rows(protected)
	return func() {
		w.checkInvariants()
		if after := w.rows(protected); after != before {
			w.t.Errorf("protected rows changed from\n%sto\n%s", before, after)
		}
		for _, dir := range []string{"/home", "/secret"} {
			if w.stat(w.inos[dir+"/orphan"]).Mode == 0 {
				w.t.Errorf("%s/orphan was deleted before node %d waived it", dir, liveNode)
			}
			locks := locks.Held(w.x.At(0, w.now), w.inos[dir+"/sub/f"])
			if !slices.Contains(locks, w.lock("/", liveNode).Lock) {
				w.t.Errorf("node %d lost its lock in %s", liveNode, dir)
			}
		}
		w.checkContents()
	}
}

// checkContents checks that only regular files have contents, in their shard and under their quota.
func (w *world) checkContents() {
	w.rows(func(sub ids.Subgroup, key []byte) bool {
		if sub != ids.Namespace && key[0] == 'a' {
			ino := contents.Owner(key)
			a, _ := contents.Stat(w.x.At(sub, w.now), ino)
			inode := w.stat(ino)
			if inode.Type() != namespace.Regular || sub != shardOf(ino) || a.Bytes > 0 && a.Quota != inode.Quota {
				w.t.Errorf("shard %d has %+v for inode %d, which is %+v", sub, a, ino, inode)
			}
		}
		return false
	})
}

// read returns the rows that a gateway would send for q.
func (w *world) read(g *Guard, q gateway.Request) (rows []group.Row) {
	permit, err := w.check(g, q)
	if err != nil {
		return nil
	}
	add := func(row group.Row) bool {
		row.Key, row.Value = bytes.Clone(row.Key), bytes.Clone(row.Value)
		rows = append(rows, row)
		return true
	}
	switch r := w.x.At(q.Sub, q.At); q.Access {
	case gateway.AccessGet:
		if value, ok := r.Get(q.Key); ok {
			add(group.Row{Key: q.Key, Value: value})
		}
	case gateway.AccessScan:
		r.Scan(q.Key, q.End, func(key, value []byte) bool { return add(group.Row{Key: key, Value: value}) })
	case gateway.AccessHistory:
		w.x.History(q.Sub, q.Key, func(since hlc.Timestamp, value []byte, _ bool) bool {
			return add(group.Row{Key: q.Key, Value: value, Since: since})
		})
	case gateway.AccessHistoryKeys:
		w.x.HistoryKeys(q.Sub, q.Key, q.End, func(key []byte) bool { return add(group.Row{Key: key}) })
	case gateway.AccessQuery:
		request, _ := contents.DecodeRequest(q.Key)
		ino := request.Ino
		_, _ = fsstore.Query(r, func([]contents.DataRange) error { return nil }, q.Key, make([]byte, 64))
		add(group.Row{Key: contents.AttrKey(ino)})
	}
	return slices.DeleteFunc(rows, func(row group.Row) bool {
		if permit.Filter == nil {
			return false
		}
		shown, _ := permit.Filter(row)
		return !shown
	})
}

// GD1 to GD4, GD7: whatever sequence of operations the guard admits harms nothing.
func FuzzOperations(f *testing.F) {
	w := newWorld(f)
	cases := slices.Concat(w.namespaceCases(), w.dataCases())
	for i := 0; i+2 < len(cases); i += 3 {
		a, b, c := cases[i].q, cases[i+1].q, cases[len(cases)-1-i].q
		f.Add(byte(i), byte(a.Sub), a.Op, byte(b.Sub), b.Op, byte(c.Sub), c.Op, uint16(c.Size))
	}
	f.Fuzz(func(t *testing.T, grant, sub1 byte, op1 []byte, sub2 byte, op2 []byte, sub3 byte, op3 []byte,
		size uint16) {
		w := newWorld(t)
		g := w.grant(int(grant))
		defer w.watch(g)()
		for i := range 6 {
			q := gateway.Request{
				Sub: ids.Subgroup([]byte{sub1, sub2, sub3}[i%3] % (testShards + 1)), Op: [][]byte{op1, op2, op3}[i%3],
			}
			if op, _ := contents.Decode(q.Op); q.Sub != ids.Namespace && takesData(op) {
				q.Size = int(size)
			}
			w.submit(g, q)
		}
	})
}

// GD5, GD7: whatever read the guard admits shows nothing private.
func FuzzReads(f *testing.F) {
	w := newWorld(f)
	for i, tc := range w.readCases() {
		f.Add(byte(i), byte(tc.q.Sub), tc.q.Key, tc.q.End, int64(hlc.Latest))
	}
	f.Fuzz(func(t *testing.T, grant, sub byte, key, end []byte, at int64) {
		w.t = t
		g := w.grant(int(grant))
		q := gateway.Request{
			Sub: ids.Subgroup(sub % (testShards + 1)), At: hlc.Timestamp(max(at, 0)), Key: key, End: end,
		}
		for q.Access = gateway.AccessGet; q.Access <= gateway.AccessQuery; q.Access++ {
			for _, row := range w.read(g, q) {
				if g.confined && w.isOutside(q.Sub, row.Key) {
					t.Errorf("%+v shows %q", q, row.Key)
				}
			}
		}
	})
}
