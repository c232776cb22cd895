package shards

import (
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/multicast"
	"dfs/namespace"
	"dfs/shards/capacity"
	"dfs/shards/internal/wire"
	"dfs/sst"
	"dfs/versionlog/record"
	"dfs/views"
)

// fullStore is an index store whose disk can become full.
type fullStore struct {
	index.KV
	full bool
}

func (s *fullStore) Apply(changes []index.Change) error {
	if s.full {
		return errs.New(errs.NoSpace, "disk full")
	}
	return s.KV.Apply(changes)
}

// G4: if the index is out of space, the replica stops instead of logging the operation again.
func TestFullIndex(t *testing.T) {
	n, now := newManualNode(t, &silentFabric{}, 1)
	store := &fullStore{KV: index.NewMem()}
	n.cfg.Index = index.New(store, index.Config{})
	stepUntilServing(t, n, now)
	store.full = true
	if _, _, err := n.trySubmit(ids.Namespace, create("file"), nil, SubmitOptions{}); err != nil {
		t.Fatal(err)
	}
	for range 5 {
		*now += n.cfg.Heartbeat
		n.Step()
	}
	if n.Err() == nil || len(n.cfg.Log.(*memLog).recs) != 1 {
		t.Errorf("G4: the log has %d records of one operation, and the replica ended with %v",
			len(n.cfg.Log.(*memLog).recs), n.Err())
	}
}

// A replica whose log stays full evicts itself if a quorum has space, and otherwise waits.
func TestFullLogEvicts(t *testing.T) {
	for full := range uint64(2) { // number of peers with a full disk
		n, now := newManualNode(t, &silentFabric{}, 3)
		members := []views.Member{{Node: 1, Incarnation: 1}, {Node: 2, Incarnation: 1}, {Node: 3, Incarnation: 1}}
		n.activate(views.View{ID: 2, Members: members, Nodes: n.cfg.Nodes}, false)
		fillLog(n)
		layout := n.view.table.Layout()
		mem := make([]uint64, layout.Words())
		n.view.table = sst.New(layout, 0, mem)
		mem[layout.RowWords()+int(layout.DiskFull())] = full
		if err := n.view.table.Snapshot(n.view.snap); err != nil {
			t.Fatal(err)
		}
		op := create("file")
		r := buildRecord(record.Header{Origin: 1, Incarnation: 1, Counter: 1, Kind: record.Op}, op)
		n.deliver([]multicast.Delivery{{Record: r}})
		*now += n.cfg.SuspectAfter / 2
		n.deliver(nil)
		if n.eviction.reason != nil {
			t.Fatal("eviction requested early: ", n.eviction.reason)
		}
		*now += n.cfg.SuspectAfter
		n.deliver(nil)
		if left := n.eviction.reason != nil; left != (full == 0) || n.Err() != nil {
			t.Errorf("%d full peers: eviction requested = %v, err = %v", full, left, n.Err())
		}
	}
}

// A replica without space for a trim evicts itself and loses none of it. It returns only when it
// has enough space, because each failed attempt delays the other nodes.
func TestFullLogDuringTrim(t *testing.T) {
	n, now := newManualNode(t, &silentFabric{}, 1)
	stepUntilServing(t, n, now)
	log := fillLog(n)
	call, _, err := n.trySubmit(ids.Namespace, create("file"), nil, SubmitOptions{})
	if err != nil {
		t.Fatal(err)
	}
	for range 3 {
		n.Step()
	}
	disk := Disk{Total: 1 << 30, Available: -capacity.RejoinOverdraft}
	setDisk(n, disk)
	n.applyEffects(n.core.Break()) // starts a view change on the single node
	advance := func(d time.Duration) {
		for end := *now + d; *now < end; n.Step() {
			*now += n.cfg.Heartbeat
		}
	}
	advance(3 * n.cfg.SuspectAfter)
	if n.Err() != nil || !n.eviction.evicted || n.view.open {
		t.Fatalf("not evicted with a full log: open = %v, err = %v", n.view.open, n.Err())
	}
	log.full = false
	advance(2 * n.cfg.SuspectAfter)
	if !n.eviction.evicted {
		t.Error("rejoined with too little space")
	}
	disk.Available = 1 << 20
	setDisk(n, disk)
	advance(2 * n.cfg.SuspectAfter)
	if n.eviction.evicted || !n.view.open || !call.Ready() {
		t.Errorf("after space was freed: open = %v, call done = %v", n.view.open, call.Ready())
	}
	if len(log.recs) != 1 {
		t.Errorf("the log has %d records of one operation", len(log.recs))
	}
}

// The remains of a failed append must not reappear after a view has started without them. A replica
// stays evicted until it can discard them.
func TestFullLogAfterFailedAppend(t *testing.T) {
	n, now := newManualNode(t, &silentFabric{}, 1)
	stepUntilServing(t, n, now)
	log := fillLog(n)
	log.dirty = true
	n.applyEffects(n.core.Break())
	advance := func() {
		for end := *now + 3*n.cfg.SuspectAfter; *now < end; n.Step() {
			*now += n.cfg.Heartbeat
		}
	}
	advance()
	if n.Err() != nil || n.view.open || !n.eviction.evicted {
		t.Fatalf("not evicted: open = %v, err = %v", n.view.open, n.Err())
	}
	log.full = false
	advance()
	if !n.view.open || log.dirty {
		t.Errorf("after space was freed: open = %v, failed append remains = %v", n.view.open, log.dirty)
	}
}

// A replica without space for fetched records stops catching up and retries later.
func TestFullLogDuringCatchUp(t *testing.T) {
	n, f, now := newFetchingNode(t)
	fillLog(n)
	op := create("file")
	h := record.Header{
		Origin: 2, Incarnation: 1, Counter: 1, Kind: record.Op,
		Version: ids.MakeVersion(1, 1), Timestamp: 5,
	}
	if err := receive(n, f.peer, wire.FetchResp{Status: wire.FetchDone, Records: buildRecord(h, op)}); err != nil {
		t.Fatal(err)
	}
	*now += n.cfg.Heartbeat
	n.Step()
	if n.Err() != nil || !n.eviction.evicted || n.fetcher.active != nil {
		t.Errorf("not evicted with a full log: fetching = %v, err = %v", n.fetcher.active != nil, n.Err())
	}
	// The backoff doubles with each failure.
	for pause := n.cfg.SuspectAfter; pause <= 4*n.cfg.SuspectAfter; pause *= 2 {
		*now += pause - 1
		if n.eviction.until != *now+1 {
			t.Fatalf("backoff = %v, want %v", n.eviction.until-*now+pause-1, pause)
		}
		n.Step()
		*now += n.cfg.Heartbeat
		n.Step()
		if n.eviction.evicted {
			t.Fatal("still evicted after the backoff")
		}
		n.eviction.request(errs.NoSpace)
		*now += n.cfg.Heartbeat
		n.Step()
	}
}

// A full disk refuses operations that add state, and accepts those that delete or rearrange it.
func TestFullDiskRefuses(t *testing.T) {
	n, now := newManualNode(t, &silentFabric{}, 1)
	stepUntilServing(t, n, now)
	setDisk(n, Disk{Total: 1 << 30})
	for _, c := range []struct {
		op  namespace.Op
		new bool
	}{
		{namespace.Create{Parent: ids.RootIno, Name: "file"}, true},
		{namespace.Tmpfile{Parent: ids.RootIno}, true},
		{namespace.Link{Ino: 2, Parent: ids.RootIno, Name: "file"}, true},
		{namespace.SetXattr{Ino: 2, Name: "user.a"}, true},
		{namespace.RemoveXattr{Ino: 2, Name: "user.a"}, false},
		{namespace.Unlink{Parent: ids.RootIno, Name: "file"}, false},
		{namespace.Rmdir{Parent: ids.RootIno, Name: "file"}, false},
		{namespace.Rename{}, false},
		{namespace.SetAttr{}, false},
	} {
		_, _, err := n.trySubmit(ids.Namespace, c.op.Encode(), nil, SubmitOptions{})
		if (errs.KindOf(err) == errs.NoSpace) != c.new {
			t.Errorf("%#v on a full disk: %v", c.op, err)
		}
	}
	write := contents.Write{Ino: 2}.Encode()
	_, err := n.Submit(t.Context(), 1, write, []byte("new"), SubmitOptions{})
	if errs.KindOf(err) != errs.NoSpace || n.Disks().HasSpace() {
		t.Errorf("new data on a full disk: %v", err)
	}
	if call, _, err := n.trySubmit(1, write, []byte("owed"), SubmitOptions{Admitted: true}); call == nil {
		t.Errorf("data admitted before the disk was full: %v", err)
	}
}

// A writer has no more data in flight than the fullest disk can hold.
func TestWritesInFlightFit(t *testing.T) {
	n, now := newManualNode(t, &silentFabric{}, 1)
	const room = 5 << 20
	setDisk(n, Disk{Total: 1 << 30, Available: room})
	stepUntilServing(t, n, now)
	n.disks.Poll(true)
	op, data := contents.Append{Ino: 7}.Encode(), make([]byte, 1<<20)
	for sent := 0; sent <= room; sent += len(data) {
		if _, wait, err := n.trySubmit(1, op, data, SubmitOptions{}); err != nil {
			t.Fatal(err)
		} else if wait != nil {
			return
		}
	}
	t.Error("submitted more data than the disk can hold")
}

// Removed files are kept for a node again as soon as it may have opened some.
func TestStrandedEnds(t *testing.T) {
	for name, end := range map[string]func(n *Node){
		"the link breaks": func(n *Node) { n.Events().Down(2, nil); n.Step() },
		"it joins a view": func(n *Node) {
			for _, other := range []ids.NodeID{2, 3} {
				n.disks.OnViewInstalled([]ids.NodeID{1, other})
			}
		},
	} {
		n, _ := newManualNode(t, &silentFabric{}, 3)
		n.onMessage(2, wire.Ping{Disk: &wire.DiskReport{Stranded: true}}.Encode())
		if !n.Disks().Stranded(2) {
			t.Fatal("the report has no effect")
		}
		end(n)
		if n.Disks().Stranded(2) {
			t.Errorf("node 2 is stranded after %s", name)
		}
	}
}
