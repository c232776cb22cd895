package shards

import (
	"bytes"
	"context"
	"math/rand/v2"
	"slices"
	"testing"

	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/internal/objects"
	"dfs/namespace"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// has returns the records of an inode's shard that a node has with their data, and without, by version.
func (m *member) has() (full, hollow map[ids.Version]record.Record) {
	full, hollow = map[ids.Version]record.Record{}, map[ids.Version]record.Record{}
	m.log.mu.Lock()
	defer m.log.mu.Unlock()
	for _, r := range m.log.recs {
		switch {
		case r.DataLen() == 0:
		case r.Hollow():
			hollow[r.Header().Version] = r
		default:
			full[r.Header().Version] = r
		}
	}
	for v := range full {
		delete(hollow, v)
	}
	return full, hollow
}

func (c *testCluster) readAll(i int, ino ids.Ino, size int) []byte {
	c.t.Helper()
	m := c.members[i]
	r, err := m.node.Now(context.Background(), ShardOf(ino, 2))
	if err != nil {
		c.t.Fatal(err)
	}
	var all []byte
	objects.Map(r, ino, 0, int64(size), func(p objects.Piece) bool {
		buf := make([]byte, p.Len)
		if !p.Hole {
			if err := m.node.ReadData(context.Background(), p.LSN, int(p.Off), buf); err != nil {
				c.t.Fatalf("node %d: %v", i+1, err)
			}
		}
		all = append(all, buf...)
		return true
	})
	return all
}

// G9: with more nodes than replicas data is where the layout says, and every node reads it, also when a keeper is away;
// a node that missed some gets what it is to keep before it is taken in.
func TestDataOnSomeNodes(t *testing.T) {
	const size, replicas = 300_000, 2
	c := newReplicatedCluster(t, 5, replicas)
	c.do(0, ids.Namespace, namespace.Init{}.Encode())
	var nodes []ids.NodeID
	for i := range c.members {
		nodes = append(nodes, ids.NodeID(i+1))
	}
	files := map[ids.Ino][]byte{}
	rng := rand.New(rand.NewPCG(1, 1))
	write := func(by int, ino ids.Ino) {
		data := make([]byte, size)
		for i := range data {
			data[i] = byte(rng.Uint32())
		}
		for off := 0; off < size; off += 100_000 {
			c.do(by, ShardOf(ino, 2), objects.Write{Ino: ino, Off: int64(off)}.Encode(), data[off:off+100_000])
		}
		files[ino] = data
	}
	check := func(what string, at ...int) {
		t.Helper()
		for _, i := range at {
			for ino, want := range files {
				if got := c.readAll(i, ino, size); !bytes.Equal(got, want) {
					t.Fatalf("%s: node %d reads file %d wrong", what, i+1, ino)
				}
			}
			full, hollow := c.members[i].has()
			for v, r := range full {
				if !slices.Contains(Keepers(nodes, r.Subgroup(), replicas), ids.NodeID(i+1)) {
					t.Fatalf("%s: node %d has version %v of shard %d", what, i+1, v, r.Subgroup())
				}
			}
			for v, r := range hollow {
				if slices.Contains(Keepers(nodes, r.Subgroup(), replicas), ids.NodeID(i+1)) {
					t.Fatalf("%s: node %d lacks version %v of shard %d", what, i+1, v, r.Subgroup())
				}
			}
		}
	}
	for ino := range ids.Ino(4) {
		write(int(ino), 70+ino)
	}
	check("healthy", 0, 1, 2, 3, 4)
	gone := int(Keepers(nodes, 1, replicas)[0]) - 1
	c.kill(gone)
	for ino := range ids.Ino(4) {
		write((gone+1+int(ino)%4)%5, 170+ino)
	}
	var left []int
	for i := range c.members {
		if i != gone {
			left = append(left, i)
		}
	}
	check("without a keeper", left...)
	c.start(gone)
	c.do(gone, ids.Namespace, namespace.Create{Parent: ids.RootIno, Name: "back", Mode: 0o100644}.Encode())
	check("with a keeper that is back", 0, 1, 2, 3, 4)
	for i := range c.members {
		if a, b := c.digests(i), c.digests(0); a != b {
			t.Fatalf("G1: digests differ: %s and %s", a, b)
		}
	}
}

// What peers send as data is refused unless it is what was asked for.
func FuzzCopies(f *testing.F) {
	full := record.Build(make([]byte, record.Size(2, 5000)), record.Header{Kind: record.Op, Version: 7, Subgroup: 1}, []byte("op"), make([]byte, 5000))
	head := full.Hollowed()
	f.Add([]byte(full))
	f.Add([]byte(head))
	f.Add([]byte(full.Forgotten()))
	f.Fuzz(func(t *testing.T, b []byte) {
		out, err := copies(map[ids.Version]record.Record{7: head}, b)
		if err != nil && errs.KindOf(err) != errs.Corrupt {
			t.Fatalf("error without its kind: %v", err)
		}
		for _, c := range out {
			if !c.SameData(head) || c.VerifyData() != nil {
				t.Fatal("other data is taken")
			}
		}
	})
}

// R5: data that is gone where it was kept is not looked for any more, and the log says so.
func TestGoneIsNoLack(t *testing.T) {
	full := record.Build(make([]byte, record.Size(2, 5000)), record.Header{Kind: record.Op, Version: 7, Subgroup: 1}, []byte("op"), make([]byte, 5000))
	out, err := copies(map[ids.Version]record.Record{7: full.Hollowed()}, full.Forgotten())
	if err != nil || len(out) != 1 || !out[0].Gone() || out[0].Kind() != record.Copy {
		t.Errorf("%d records to be appended, %v", len(out), err)
	}
}

// Requests of peers that make no sense are refused.
func FuzzSource(f *testing.F) {
	n := &Node{}
	n.cfg.Work = func(fn func()) {}
	f.Add(make([]byte, 16))
	f.Add(make([]byte, readHead))
	f.Fuzz(func(t *testing.T, b []byte) {
		for _, err := range []error{n.onFillWanted(1, b), n.onReadWanted(1, b), n.onCopyWanted(1, b), n.onRead(1, b), n.onFilled(1, b)} {
			if err != nil && errs.KindOf(err) != errs.Corrupt {
				t.Fatalf("error without its kind: %v", err)
			}
		}
	})
}

// A read of data waits while the only node that has it is away, until that is back, the reader gives up, or his node is stopped.
func TestKeeperAway(t *testing.T) {
	c := newReplicatedCluster(t, 3, 1)
	c.do(0, ids.Namespace, namespace.Init{}.Encode())
	keeper := int(Keepers([]ids.NodeID{1, 2, 3}, 1, 1)[0]) - 1
	ino := ids.Ino(70)
	for ShardOf(ino, 2) != 1 {
		ino++
	}
	reader := (keeper + 1) % 3
	c.do(reader, 1, objects.Write{Ino: ino}.Encode(), []byte("precious"))
	m := c.members[reader]
	if err := m.node.Sync(context.Background()); err != nil { // else it may be lost with the keeper's life
		t.Fatal(err)
	}
	c.kill(keeper)
	_, hollow := m.has()
	if len(hollow) != 1 {
		t.Fatalf("%d records without data", len(hollow))
	}
	m.log.mu.Lock()
	lsn := m.log.lsns[slices.IndexFunc(m.log.recs, func(r record.Record) bool { return r.Hollow() })]
	m.log.mu.Unlock()
	ctx, giveUp := context.WithCancel(t.Context())
	given, answered := make(chan error), make(chan error)
	p := make([]byte, 8)
	go func() { given <- m.node.ReadData(ctx, uint64(lsn), 0, make([]byte, 8)) }()
	go func() { answered <- m.node.ReadData(t.Context(), uint64(lsn), 0, p) }()
	giveUp()
	if err := <-given; errs.KindOf(err) != errs.Interrupted {
		t.Fatalf("who gives up gets %v", err)
	}
	c.start(keeper)
	if err := <-answered; err != nil || string(p) != "precious" {
		t.Fatalf("%q, %v", p, err)
	}
	c.kill(keeper)
	m.node.units = units{}
	go func() { given <- m.node.ReadData(t.Context(), uint64(lsn), 0, p) }()
	c.kill(reader)
	if err := <-given; errs.KindOf(err) != errs.Unavailable {
		t.Fatalf("when the node is stopped its readers get %v", err)
	}
}

// What nobody has any more stops nobody but the node that should have it.
func TestGoesOnWithoutLostData(t *testing.T) {
	c := newReplicatedCluster(t, 3, 2)
	c.do(0, ids.Namespace, namespace.Init{}.Encode())
	keepers := Keepers([]ids.NodeID{1, 2, 3}, 1, 2)
	lacks, damaged := int(keepers[0])-1, int(keepers[1])-1
	ino := ids.Ino(70)
	for ShardOf(ino, 2) != 1 {
		ino++
	}
	c.do(0, 1, objects.Write{Ino: ino}.Encode(), []byte("precious"))
	for i := range c.members {
		c.digests(i) // it is there
	}
	for i := range c.members {
		c.kill(i)
	}
	for i, r := range c.members[lacks].log.recs {
		if r.DataLen() > 0 {
			c.members[lacks].log.recs[i] = r.Hollowed()
		}
	}
	for i, r := range c.members[damaged].log.recs {
		if r.DataLen() > 0 {
			c.members[damaged].log.bad = map[versionlog.LSN]bool{c.members[damaged].log.lsns[i]: true}
		}
	}
	for i := range c.members {
		c.start(i)
	}
	c.do(damaged, ids.Namespace, namespace.Create{Parent: ids.RootIno, Name: "life goes on", Mode: 0o100644}.Encode())
}

// sparseLog has left out a record.
type sparseLog struct {
	*memLog
	left versionlog.LSN
}

func (l *sparseLog) Record(lsn versionlog.LSN) (record.Record, error) {
	if lsn == l.left {
		return nil, errs.New(errs.Stale, "the record at position %d is gone", lsn)
	}
	return l.memLog.Record(lsn)
}

// R5: a copy that the log has left out, while it has the record that it was of, is data that is gone: who gets that shard now
// would look for it for ever.
func TestCopyLeftOut(t *testing.T) {
	f := &silentFabric{}
	n, now := alone(t, f, 1)
	serve(t, n, now)
	log := &sparseLog{memLog: n.cfg.Log.(*memLog)}
	n.cfg.Log = log
	data := make([]byte, 5000)
	full := record.Build(make([]byte, record.Size(2, len(data))), record.Header{Kind: record.Op, Version: 7, Subgroup: 1}, []byte("op"), data)
	lsns, err := log.Append([]record.Record{full.Hollowed()})
	if err != nil {
		t.Fatal(err)
	}
	head, err := log.Head(lsns[0])
	if err != nil {
		t.Fatal(err)
	}
	c, err := versionlog.CopyOf(head, data)
	if err != nil {
		t.Fatal(err)
	}
	ask := func() record.Record {
		t.Helper()
		f.sent = nil
		if err := n.onFillWanted(2, append(make([]byte, 8), 7, 0, 0, 0, 0, 0, 0, 0)); err != nil {
			t.Fatal(err)
		}
		if n.Step(); len(f.sent) != 1 || f.sent[0][0] != forFilled {
			t.Fatalf("a request for data is answered by %x", f.sent)
		}
		out, err := copies(map[ids.Version]record.Record{7: head}, f.sent[0][firstByte+8:])
		if err != nil || len(out) != 1 {
			t.Fatalf("%d records come, %v", len(out), err)
		}
		return out[0]
	}
	if err := n.appendCopies([]record.Record{c}); err != nil {
		t.Fatal(err)
	}
	if ask().Gone() {
		t.Error("data that is in a copy is taken to be gone")
	}
	log.left, _ = n.copyHere(lsns[0])
	if !ask().Gone() {
		t.Error("R5: data comes that was left out")
	}
}
