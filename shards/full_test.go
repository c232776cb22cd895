package shards

import (
	"encoding/binary"
	"testing"
	"time"

	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/internal/index"
	"dfs/internal/objects"
	"dfs/multicast"
	"dfs/namespace"
	"dfs/sst"
	"dfs/versionlog/record"
	"dfs/views"
)

// fullStore is a store of the index whose disk can become full.
type fullStore struct {
	index.KV
	full bool
}

func (s *fullStore) Apply(changes []index.Change) error {
	if s.full {
		return errs.New(errs.NoSpace, "no room")
	}
	return s.KV.Apply(changes)
}

func create(name string) []byte {
	return namespace.Create{Parent: ids.RootIno, Name: name, Mode: 0o100644}.Encode()
}

// G4: what is in the log and not in the index, because the disk is full, is not logged again: the replica stops.
func TestNoRoomForTheIndex(t *testing.T) {
	n, now := alone(t, &silentFabric{}, 1)
	store := &fullStore{KV: index.NewMem()}
	n.cfg.Index = index.New(store, index.Config{})
	serve(t, n, now)
	store.full = true
	if _, _, err := n.TrySubmit(ids.Namespace, create("file")); err != nil {
		t.Fatal(err)
	}
	for range 5 {
		*now += n.cfg.Heartbeat
		n.Step()
	}
	if n.Err() == nil || len(n.cfg.Log.(*memLog).recs) != 1 {
		t.Errorf("G4: the log has %d records of one operation, and the replica ended with %v", len(n.cfg.Log.(*memLog).recs), n.Err())
	}
}

// A replica whose log stays full takes no part when the others can go on without it, and waits for room when they cannot.
func TestNoRoomForTheLog(t *testing.T) {
	for full := range uint64(2) { // of the other two
		n, now := alone(t, &silentFabric{}, 3)
		members := []views.Member{{Node: 1, Incarnation: 1}, {Node: 2, Incarnation: 1}, {Node: 3, Incarnation: 1}}
		n.activate(views.View{ID: 2, Members: members, Nodes: n.cfg.Nodes}, false)
		n.cfg.Log = &fullLog{memLog: n.cfg.Log.(*memLog), full: true}
		layout := n.view.table.Layout()
		mem := make([]uint64, layout.Words())
		n.view.table = sst.New(layout, 0, mem)
		mem[layout.RowWords()+int(layout.DiskFull())] = full
		if err := n.view.table.Snapshot(n.view.snap); err != nil {
			t.Fatal(err)
		}
		op := create("file")
		r := record.Build(make([]byte, record.Size(len(op), 0)), record.Header{Origin: 1, Incarnation: 1, Counter: 1, Kind: record.Op}, op)
		n.deliver(n.orders[0], []multicast.Delivery{{Record: r}})
		*now += n.cfg.SuspectAfter / 2
		n.deliver(n.orders[0], nil)
		if n.absence.lacking != nil {
			t.Fatal("the replica does not wait for room: ", n.absence.lacking)
		}
		*now += n.cfg.SuspectAfter
		n.deliver(n.orders[0], nil)
		if left := n.absence.lacking != nil; left != (full == 0) || n.Err() != nil {
			t.Errorf("with %d of the other disks full the replica is to leave: %v, it ended with %v", full, left, n.Err())
		}
	}
}

// A replica that has no room for how a view ends takes no part until there is some, and loses nothing of that end. It
// does not hurry: others would wait for it each time.
func TestNoRoomForTheEnd(t *testing.T) {
	n, now := alone(t, &silentFabric{}, 1)
	serve(t, n, now)
	log := &fullLog{memLog: n.cfg.Log.(*memLog), full: true}
	n.cfg.Log = log
	call, _, err := n.TrySubmit(ids.Namespace, create("file"))
	if err != nil {
		t.Fatal(err)
	}
	for range 3 {
		n.Step()
	}
	disk := Disk{Total: 1 << 30, Room: -rejoinOverdraft}
	n.cfg.Disk = func() Disk { return disk }
	n.carryOut(n.core.Break()) // it is to agree with itself on the end of the view
	pass := func(d time.Duration) {
		for end := *now + d; *now < end; n.Step() {
			*now += n.cfg.Heartbeat
		}
	}
	if pass(3 * n.cfg.SuspectAfter); n.Err() != nil || !n.absence.away || n.view.open {
		t.Fatalf("without room for the end of a view the replica goes on: %v, %v", n.view.open, n.Err())
	}
	log.full = false
	if pass(2 * n.cfg.SuspectAfter); !n.absence.away {
		t.Error("the replica comes back while there is little room")
	}
	disk.Room = 1 << 20
	if pass(2 * n.cfg.SuspectAfter); n.absence.away || !n.view.open || !call.Ready() {
		t.Errorf("with room again it takes part: %v, and what was under way is done: %v", n.view.open, call.Ready())
	}
	if len(log.recs) != 1 {
		t.Errorf("the log has %d records of one operation", len(log.recs))
	}
}

// What a failed append has written must not come back after a view has begun without it, so a replica that cannot settle that
// takes no part until it can.
func TestNoRoomToSettle(t *testing.T) {
	n, now := alone(t, &silentFabric{}, 1)
	serve(t, n, now)
	log := &fullLog{memLog: n.cfg.Log.(*memLog), full: true, left: true}
	n.cfg.Log = log
	n.carryOut(n.core.Break())
	pass := func() {
		for end := *now + 3*n.cfg.SuspectAfter; *now < end; n.Step() {
			*now += n.cfg.Heartbeat
		}
	}
	if pass(); n.Err() != nil || n.view.open || !n.absence.away {
		t.Fatalf("a view is open: %v, the replica ended with %v", n.view.open, n.Err())
	}
	log.full = false
	if pass(); !n.view.open || log.left {
		t.Errorf("with room again the view is open: %v, and what was left may come back: %v", n.view.open, log.left)
	}
}

// What was missed finds no room: the replica stops catching up, and begins again when there is some.
func TestNoRoomToCatchUp(t *testing.T) {
	n, f, now := fetcher(t)
	n.cfg.Log = &fullLog{memLog: n.cfg.Log.(*memLog), full: true}
	op := create("file")
	h := record.Header{Origin: 2, Incarnation: 1, Counter: 1, Kind: record.Op, Version: ids.MakeVersion(1, 1), Timestamp: 5}
	msg := binary.LittleEndian.AppendUint16(make([]byte, 8), 0)
	msg = append(binary.LittleEndian.AppendUint64(msg, 0), replyLast)
	if err := n.onReply(f.peer, append(msg, record.Build(make([]byte, record.Size(len(op), 0)), h, op)...)); err != nil {
		t.Fatal(err)
	}
	*now += n.cfg.Heartbeat
	if n.Step(); n.Err() != nil || !n.absence.away || n.fetching != nil {
		t.Errorf("without room for what it missed the replica fetches: %v, and ended with %v", n.fetching != nil, n.Err())
	}
	// Each time in vain it waits longer.
	for pause := n.cfg.SuspectAfter; pause <= 4*n.cfg.SuspectAfter; pause *= 2 {
		if *now += pause - 1; n.absence.until != *now+1 {
			t.Fatalf("it comes back after %v, want %v", n.absence.until-*now+pause-1, pause)
		}
		n.Step()
		*now += n.cfg.Heartbeat
		if n.Step(); n.absence.away {
			t.Fatal("it does not come back")
		}
		n.abstain(errs.NoSpace)
		*now += n.cfg.Heartbeat
		n.Step()
	}
}

// On a full disk nothing new is made, and what makes room or order is done.
func TestFullDiskRefuses(t *testing.T) {
	n, now := alone(t, &silentFabric{}, 1)
	serve(t, n, now)
	n.cfg.Disk = func() Disk { return Disk{Total: 1 << 30} }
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
		if _, _, err := n.TrySubmit(ids.Namespace, c.op.Encode()); (errs.KindOf(err) == errs.NoSpace) != c.new {
			t.Errorf("%#v on a full disk: %v", c.op, err)
		}
	}
	write := objects.Write{Ino: 2}.Encode()
	if _, err := n.Submit(t.Context(), 1, write, []byte("new")); errs.KindOf(err) != errs.NoSpace || n.HasRoom() {
		t.Errorf("new data on a full disk: %v", err)
	}
	if _, err := n.SubmitOwed(t.Context(), 1, write, []byte("owed")); err != nil {
		t.Errorf("data that was promised before the disk was full: %v", err)
	}
}

// A writer has no more data in flight than the fullest disk has room for.
func TestWritesInFlightFit(t *testing.T) {
	n, now := alone(t, &silentFabric{}, 1)
	const room = 5 << 20
	n.cfg.Disk = func() Disk { return Disk{Total: 1 << 30, Room: room} }
	serve(t, n, now)
	n.watchDisk(true)
	op, data := objects.Append{Ino: 7}.Encode(), make([]byte, 1<<20)
	for sent := 0; sent <= room; sent += len(data) {
		if _, wait, err := n.TrySubmit(1, op, data); err != nil {
			t.Fatal(err)
		} else if wait != nil {
			return
		}
	}
	t.Error("more data was submitted than there is room for")
}
