package gc

import (
	"context"
	"slices"
	"testing"
	"time"

	"dfs/internal/fs/fsmachine"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards/capacity"
	"dfs/shards/internal/logmeta"
	"dfs/shards/internal/loop/looptest"
	"dfs/shards/internal/wire"
	"dfs/shards/statemachine"
	"dfs/versionlog"
	"dfs/views"
)

// compactionLog records compactions, and fails that of segment i with fails[i].
type compactionLog struct {
	Log
	fails     []error
	attempted []uint64
}

func (l *compactionLog) Compact(number uint64, _ versionlog.CompactOptions) (int64, bool, error) {
	l.attempted = append(l.attempted, number)
	if err := l.fails[number]; err != nil {
		return 0, false, err
	}
	return 1, false, nil
}

func (l *compactionLog) SegmentBounds(number uint64) (from, to versionlog.LSN) {
	return versionlog.LSN(number << 10), versionlog.LSN((number + 1) << 10)
}

func (*compactionLog) SegmentEndTime(uint64) hlc.Timestamp { return 0 }

// newCompactingRun returns a run on a single node that is about to compact segments.
func newCompactingRun(log Log, segments ...uint64) *Run {
	c := New(looptest.New(1).Loop, Config{
		Log: log, Index: index.New(index.NewMem(), index.Config{}), Machine: fsmachine.Machine{}, Shards: 1,
		CatchUp: time.Hour, Physical: func() hlc.Timestamp { return 1 },
		Disk:    func() capacity.Disk { return capacity.Unlimited },
		Durable: func() wire.Position { return wire.Position{} },
		Sending: func() bool { return false }, Repair: func(error) {},
	})
	return &Run{
		Collector: c, pace: func(int) error { return nil }, marking: true, marked: true, next: 2, segments: segments,
	}
}

// A run skips segments that are corrupt or lack space, but ends when it is interrupted.
func TestGCSkipsFailedSegments(t *testing.T) {
	stop := errs.New(errs.Interrupted, "this node is stopping")
	log := &compactionLog{fails: []error{
		errs.New(errs.Corrupt, "checksum mismatch"), errs.New(errs.IO, "a sector cannot be read"),
		errs.New(errs.NoSpace, "disk full"), nil, stop, nil,
	}}
	gc := newCompactingRun(log, 0, 1, 2, 3, 4, 5)
	var err error
	for more := true; more && err == nil; {
		more, err = gc.Next(context.Background())
	}
	if want := []uint64{0, 1, 2, 3, 4}; !slices.Equal(log.attempted, want) || errs.KindOf(err) != errs.Interrupted {
		t.Errorf("tried segments %v, want %v; err = %v", log.attempted, want, err)
	}
}

// A run that finds a corrupt record starts a repair and continues with the other segments.
func TestGCStartsRepair(t *testing.T) {
	corrupt := &versionlog.CorruptionError{LSN: 64, Err: errs.New(errs.Corrupt, "a sector cannot be read")}
	log := &compactionLog{fails: []error{corrupt, nil}}
	gc := newCompactingRun(log, 0, 1)
	var repairs []error
	gc.cfg.Repair = func(cause error) { repairs = append(repairs, cause) }
	var err error
	for more := true; more && err == nil; {
		more, err = gc.Next(context.Background())
	}
	if err != nil || len(log.attempted) != 2 || !slices.Equal(repairs, []error{corrupt}) {
		t.Errorf("tried segments %v, err = %v, repairs = %v", log.attempted, err, repairs)
	}
}

// G12: a failed checkpoint installation may have destroyed the previous one, so neither counts.
func TestFailedCheckpointCoversNothing(t *testing.T) {
	gc := newCompactingRun(&compactionLog{fails: []error{nil}}, 0)
	calls := 0
	gc.checkpoint = checkpoint{upTo: 7, atLeast: 9, install: func(ids.Version) error {
		calls++
		return errs.New(errs.IO, "rename failed")
	}}
	for range 2 {
		_, err := gc.Next(context.Background())
		if calls != 1 || gc.checkpoint.upTo != 0 || gc.checkpoint.install != nil {
			t.Fatalf("err = %v: checkpoint covers %v after %d installations", err, gc.checkpoint.upTo, calls)
		}
	}
}

// When the data of metadata-only records is reclaimed, their copies are removed from the index.
func TestGCDeletesCopyRows(t *testing.T) {
	gc := newCompactingRun(&compactionLog{fails: []error{nil, errs.New(errs.NoSpace, "disk full")}}, 0, 1)
	gc.live = newLiveData(4096)
	gc.live.records.add(128)
	tx := gc.cfg.Index.Begin()
	var all []logmeta.Copy
	for of := versionlog.LSN(64); of < 2048; of += 64 {
		all = append(all, logmeta.Copy{Of: of, At: of + 4096})
		all[len(all)-1].Save(tx)
	}
	if err := tx.Commit(); err != nil {
		t.Fatal(err)
	}
	for more := true; more; {
		var err error
		if more, err = gc.Next(context.Background()); err != nil {
			t.Fatal(err)
		}
		gc.loop.RunEvents()
	}
	for _, c := range all {
		if at, ok := gc.copies.Find(c.Of); ok != (c.Of == 128 || c.Of >= 1024) || ok && at != c.At {
			t.Errorf("copy of the record at %d: found = %v, at %d", c.Of, ok, at)
		}
	}
}

// handingOver is a machine whose shard 2 passes its data to shard 1 and leaves, just after shard 1 was
// marked.
type handingOver struct {
	fsmachine.Machine
	clearings uint64
}

func (m *handingOver) Clearings() uint64 { return m.clearings }

func (m *handingOver) References(
	_ *index.Index, _ index.Reader, sub ids.Subgroup, fn func(statemachine.DataRef) error,
) error {
	if sub == 1 && m.clearings > 0 {
		return fn(statemachine.DataRef{LSN: 128, Len: 1})
	}
	m.clearings = 1
	return nil
}

// G11: marking finds data that changes shards behind its back.
func TestGCMarksDataOfDepartedShard(t *testing.T) {
	gc := newCompactingRun(&compactionLog{})
	gc.cfg.Machine, gc.cfg.Shards = &handingOver{}, 2
	gc.marked, gc.live = false, newLiveData(4096)
	for gc.beginPass(); !gc.marked; {
		gc.loop.RunEvents()
		if _, err := gc.Next(context.Background()); err != nil {
			t.Fatal(err)
		}
	}
	if !gc.live.hasRecord(128) {
		t.Error("the shared record is not marked")
	}
}

// coveredLog has only old segments. A checkpoint covers the first.
type coveredLog struct {
	compactionLog
	sparse []bool
}

func (l *coveredLog) SegmentEndTime(uint64) hlc.Timestamp { return 1 }

func (l *coveredLog) Compactable(upTo ids.Version) []uint64 { return []uint64{0}[:min(upTo, 1)] }

func (l *coveredLog) Compact(number uint64, how versionlog.CompactOptions) (int64, bool, error) {
	l.sparse = append(l.sparse, how.Sparse)
	return l.compactionLog.Compact(number, how)
}

// G12: compaction drops records only from segments that a checkpoint covers.
func TestDropsOnlyCheckpointedRecords(t *testing.T) {
	log := &coveredLog{compactionLog: compactionLog{fails: []error{nil, nil}}}
	gc := newCompactingRun(log, 0, 1)
	gc.loop.SetNodes([]views.Peer{{Node: 1}, {Node: 2}})
	gc.cfg.Physical = func() hlc.Timestamp { return hlc.Latest }
	gc.Retained.From = hlc.Latest
	gc.checkpoint.upTo = 7
	for more := true; more; {
		var err error
		if more, err = gc.Next(context.Background()); err != nil {
			t.Fatal(err)
		}
	}
	if want := []bool{true, false}; !slices.Equal(log.sparse, want) {
		t.Errorf("G12: sparse = %v, want %v", log.sparse, want)
	}
}

// churnLog is a log whose segment i ended at time i and has 100 bytes of metadata.
type churnLog struct{ compactionLog }

func (*churnLog) SegmentEndTime(number uint64) hlc.Timestamp { return hlc.Timestamp(number) }
func (*churnLog) MetadataBytes(uint64) int64                 { return 100 }

// Records expire before Config.CatchUp only if history was trimmed and their metadata fills the
// disk.
func TestEarlyTruncation(t *testing.T) {
	for _, c := range []struct {
		cutoff hlc.Timestamp
		disk   capacity.Disk
		want   bool
	}{
		{2, capacity.Disk{Total: 1000, Available: 300}, true},
		{2, capacity.Disk{Total: 1000, Available: 500}, false},
		{2, capacity.Disk{Total: 9000}, false},
		{0, capacity.Disk{Total: 1000}, false},
	} {
		tx := index.New(index.NewMem(), index.Config{}).Begin()
		names := tx.Writer(ids.Namespace, 9)
		namespace.Apply(dataformat.Current, names, 9, retain.Trim{Cutoff: c.cutoff}.Encode())
		gc := newCompactingRun(&churnLog{}, 0, 1, 2)
		gc.loop.SetNodes([]views.Peer{{Node: 1}, {Node: 2}})
		_, gc.cutoff = gc.cfg.Machine.Trims(names)
		gc.cfg.Disk = func() capacity.Disk { return c.disk }
		gc.expireEarly()
		if gc.expired(1) != c.want || gc.expired(2) {
			t.Errorf("%+v: truncates segment 1: %t, segment 2: %t", c, gc.expired(1), gc.expired(2))
		}
	}
}

// floodedLog is a log whose segment i ended at time i and has 8 MiB of metadata.
type floodedLog struct{ churnLog }

func (*floodedLog) MetadataBytes(uint64) int64 { return 8 << 20 }

type wasteful struct {
	fsmachine.Machine
	overhead int64
}

func (m *wasteful) Overhead() int64 { return m.overhead }

// Overhead makes the oldest records expire without any trim, and other metadata does not.
func TestOverheadExpires(t *testing.T) {
	machine := &wasteful{}
	gc := newCompactingRun(&floodedLog{}, 0, 1, 2, 3, 4, 5)
	gc.cfg.Machine = machine
	gc.cfg.Disk = func() capacity.Disk { return capacity.Disk{Total: 1 << 30, Available: 8 * 32 << 20} }
	expect := func(when string, want int) {
		t.Helper()
		gc.expireEarly()
		if kept := slices.DeleteFunc(slices.Clone(gc.segments), gc.expired); len(kept) != want {
			t.Errorf("%s, the segments %v have not expired; want %d", when, kept, want)
		}
	}
	machine.overhead = 40 << 20
	expect("on a single node", 6)
	gc.loop.SetNodes([]views.Peer{{Node: 1}, {Node: 2}})
	machine.overhead = 30 << 20
	expect("below the limit", 6)
	machine.overhead = 40 << 20
	expect("above the limit", 2)
	gc.segments = append(gc.segments, 6, 7, 8)
	expect("without further overhead", 5)
	machine.overhead = 100 << 20
	gc.cfg.Disk = func() capacity.Disk { return capacity.Disk{Total: 1 << 40, Available: 1 << 20} }
	expect("on a large disk that is nearly full", 5)
}
