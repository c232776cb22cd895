package shards

import (
	"context"
	"slices"
	"testing"

	"dfs/internal/errs"
	"dfs/internal/fsmachine"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/index"
	"dfs/namespace"
	"dfs/versionlog"
	"dfs/versionlog/record"
	"dfs/views"
)

// packLog is a log of segments that cannot be packed, for a reason of each.
type packLog struct {
	memLog
	fails  []error
	packed []uint64
}

func (l *packLog) Pack(number uint64, _ versionlog.Packing) (int64, bool, error) {
	l.packed = append(l.packed, number)
	if err := l.fails[number]; err != nil {
		return 0, false, err
	}
	return 1, false, nil
}

func (l *packLog) Positions(number uint64) (from, to versionlog.LSN) {
	return versionlog.LSN(number << 10), versionlog.LSN((number + 1) << 10)
}

// sweepOf returns a sweep of a node that does not run, which is about to pack segments.
func sweepOf(t *testing.T, log Log, segments ...uint64) *Sweep {
	n, err := New(Config{
		Machine: fsmachine.Machine{},
		Self:    views.Member{Node: 1, Incarnation: 1}, Nodes: []views.Peer{{Node: 1}}, Shards: 1, Log: log,
		Index: index.New(index.NewMem(), index.Config{}), Physical: func() hlc.Timestamp { return 1 },
	})
	if err != nil {
		t.Fatal(err)
	}
	return &Sweep{n: n, pace: func(int) error { return nil }, marking: true, next: ids.Subgroup(n.cfg.Shards) + 1, segments: segments}
}

// What is damaged for good in one segment, or finds no room, does not keep a sweep from the others; that the node stops does.
func TestSweepPassesOverDamage(t *testing.T) {
	stop := errs.New(errs.Interrupted, "this node is stopping")
	log := &packLog{fails: []error{
		errs.New(errs.Corrupt, "a head fails its checksum"), errs.New(errs.IO, "a sector cannot be read"), errs.New(errs.NoSpace, "no room"), nil, stop, nil,
	}}
	s := sweepOf(t, log, 0, 1, 2, 3, 4, 5)
	var err error
	for more := true; more && err == nil; {
		more, err = s.Next(context.Background())
	}
	if want := []uint64{0, 1, 2, 3, 4}; !slices.Equal(log.packed, want) || errs.KindOf(err) != errs.Interrupted {
		t.Errorf("the segments %v were looked at, not %v; the sweep ended with %v", log.packed, want, err)
	}
}

// Whoever finds damaged data has it repaired, and packs the others meanwhile.
func TestSweepHasDamageRepaired(t *testing.T) {
	log := &packLog{}
	lsns, err := log.Append([]record.Record{record.Build(make([]byte, record.Size(2, 4)), record.Header{Kind: record.Op, Version: 7, Subgroup: 1}, []byte("op"), []byte("data"))})
	if err != nil {
		t.Fatal(err)
	}
	log.fails = []error{&versionlog.Damage{LSN: lsns[0], Err: errs.New(errs.Corrupt, "a sector cannot be read")}, nil}
	s := sweepOf(t, log, 0, 1)
	for more := true; more && err == nil; {
		more, err = s.Next(context.Background())
	}
	if err != nil || len(log.packed) != 2 || len(s.n.inbox) != 1 || s.n.inbox[0].repair == nil || s.n.inbox[0].repair.version != 7 {
		t.Errorf("the segments %v were looked at, %v; the steps are told of %+v", log.packed, err, s.n.inbox)
	}
}

// G12: when a copy of the index could not take its place, the last one may be gone, and no record is left out that only that had.
func TestFailedCheckpointCoversNothing(t *testing.T) {
	s := sweepOf(t, &packLog{fails: []error{nil}}, 0)
	calls := 0
	s.n.base = base{upTo: 7, next: 9, keep: func(ids.Version) error { calls++; return errs.New(errs.IO, "no rename") }}
	for range 2 {
		_, err := s.Next(context.Background())
		if calls != 1 || s.n.base.upTo != 0 || s.n.base.keep != nil {
			t.Fatalf("after %v the copy counts up to %v, and was kept %d times", err, s.n.base.upTo, calls)
		}
	}
}

// When hollow records lose their data for good, the index need not know any more where the copies of them are.
func TestSweepForgetsCopies(t *testing.T) {
	s := sweepOf(t, &packLog{fails: []error{nil, errs.New(errs.NoSpace, "no room")}}, 0, 1)
	s.live = newLiveData(4096)
	s.live.records.add(128)
	var all []copied
	for of := versionlog.LSN(64); of < 2048; of += 64 {
		all = append(all, copied{of: of, at: of + 4096})
	}
	if err := s.n.noteCopies(all, 0); err != nil {
		t.Fatal(err)
	}
	for more := true; more; {
		var err error
		if more, err = s.Next(context.Background()); err != nil {
			t.Fatal(err)
		}
		for _, e := range s.n.inbox {
			s.n.onRowsFound(e.rows, e.done)
		}
		s.n.inbox = nil
	}
	for _, c := range all {
		if at, ok := s.n.copyHere(c.of); ok != (c.of == 128 || c.of >= 1024) || ok && at != c.at {
			t.Errorf("a copy of the record at %d is known: %v, at %d", c.of, ok, at)
		}
	}
}

// coveredLog is a log of old segments; a copy of the index has what happened in the first.
type coveredLog struct {
	packLog
	sparse []bool
}

func (l *coveredLog) Ended(uint64) hlc.Timestamp { return 1 }

func (l *coveredLog) Packable(upTo ids.Version) []uint64 { return []uint64{0}[:min(upTo, 1)] }

func (l *coveredLog) Pack(number uint64, how versionlog.Packing) (int64, bool, error) {
	l.sparse = append(l.sparse, how.Sparse)
	return l.packLog.Pack(number, how)
}

// G12: records are left out only if a copy of the index has what they did.
func TestRecordsAreLeftOutOfCoveredSegments(t *testing.T) {
	log := &coveredLog{packLog: packLog{fails: []error{nil, nil}}}
	s := sweepOf(t, log, 0, 1)
	s.n.configured.Store(&[]views.Peer{{Node: 1}, {Node: 2}})
	s.n.cfg.Physical = func() hlc.Timestamp { return hlc.Latest }
	s.Kept.From = hlc.Latest
	s.n.base.upTo = 7
	for more := true; more; {
		var err error
		if more, err = s.Next(context.Background()); err != nil {
			t.Fatal(err)
		}
	}
	if want := []bool{true, false}; !slices.Equal(log.sparse, want) {
		t.Errorf("G12: records are left out of segments: %v, want %v", log.sparse, want)
	}
}

// headyLog is a log whose segment i ended at time i and has 100 bytes of heads.
type headyLog struct{ packLog }

func (*headyLog) Ended(number uint64) hlc.Timestamp { return hlc.Timestamp(number) }
func (*headyLog) HeadBytes(uint64) int64            { return 100 }

// Heads go before CatchUp only if history was thinned and they are what fills the disk.
func TestEarlyTruncation(t *testing.T) {
	for _, c := range []struct {
		cutoff hlc.Timestamp
		disk   Disk
		want   bool
	}{
		{2, Disk{Total: 1000, Room: 300}, true},
		{2, Disk{Total: 1000, Room: 500}, false},
		{2, Disk{Total: 9000}, false},
		{0, Disk{Total: 1000}, false},
	} {
		tx := index.New(index.NewMem(), index.Config{}).Begin()
		names := tx.Writer(ids.Namespace, 9)
		namespace.Apply(names, 9, namespace.Trim{Cutoff: c.cutoff}.Encode())
		s := sweepOf(t, &headyLog{}, 0, 1, 2)
		s.n.configured.Store(&[]views.Peer{{Node: 1}, {Node: 2}})
		_, s.cutoff = s.n.cfg.Machine.Trims(names)
		s.n.cfg.Disk = func() Disk { return c.disk }
		if s.truncateEarly(); s.old(1) != c.want || s.old(2) {
			t.Errorf("%+v: truncates segment 1: %t, segment 2: %t", c, s.old(1), s.old(2))
		}
	}
}
