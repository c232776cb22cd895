package gc

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"testing"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/nvm/nvmtest"
	"dfs/shards/capacity"
	"dfs/shards/internal/loop/looptest"
	"dfs/shards/internal/wire"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// A coldLog is a real log and its collector, in which four records fill a segment.
type coldLog struct {
	*versionlog.Log
	t         *testing.T
	collector *Collector
	index     *index.Index
	last      ids.Version
	lagging   ids.Version // the number of records that another member has not persisted
	disk      capacity.Disk
	sampled   []uint64
	failure   error // of the next Compress
	repairs   int
}

const quarterSegment = versionlog.MinSegmentSize/4 - 256

func newColdLog(t *testing.T) *coldLog {
	dir := nvmtest.NewCrashableDir()
	log, err := versionlog.Open(versionlog.Config{Dir: dir, SegmentSize: versionlog.MinSegmentSize})
	if err != nil {
		t.Fatal(err)
	}
	l := &coldLog{Log: log, t: t, index: index.New(index.NewMem(), index.Config{}), disk: capacity.Unlimited}
	l.restart()
	return l
}

// restart replaces the collector, and so forgets all that is not in the log or the index.
func (l *coldLog) restart() {
	l.collector = New(looptest.New(1).Loop, Config{
		Log: l, Index: l.index, Disk: func() capacity.Disk { return l.disk }, Repair: func(error) { l.repairs++ },
		Durable: func() wire.Position { return wire.Position{Version: l.last - l.lagging} },
	})
}

func (l *coldLog) CompressionPays(segment uint64) (bool, error) {
	l.sampled = append(l.sampled, segment)
	return l.Log.CompressionPays(segment)
}

func (l *coldLog) Compress(segment uint64, pace func(int) error) error {
	if err := l.failure; err != nil {
		l.failure = nil
		return err
	}
	return l.Log.Compress(segment, pace)
}

func (l *coldLog) write(count int, data []byte) (lsns []versionlog.LSN) {
	for range count {
		r := record.Build(make([]byte, record.Size(0, len(data))), record.Header{Kind: record.Op}, nil, data)
		l.last++
		r.Deliver(l.last, 1)
		at, err := l.Append([]record.Record{r})
		if err != nil {
			l.t.Fatal(err)
		}
		lsns = append(lsns, at...)
	}
	return lsns
}

func (l *coldLog) writeText(count int) []versionlog.LSN {
	return l.write(count, bytes.Repeat([]byte("text"), quarterSegment/4))
}

func (l *coldLog) writeNoise(count int) {
	data := make([]byte, quarterSegment)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data)
	l.write(count, data)
}

// pass makes one pass, and checks which segments it samples, and which are compressed afterwards.
func (l *coldLog) pass(what string, sampled []uint64, compressed ...uint64) {
	l.t.Helper()
	l.sampled = nil
	p := l.collector.BeginCompression()
	for worked := true; worked; l.collector.loop.RunEvents() {
		var err error
		if worked, err = p.Next(func(int) error { return nil }); err != nil {
			l.t.Fatal(err)
		}
	}
	var got []uint64
	for segment := range l.Active() {
		if l.Compacted(segment) {
			got = append(got, segment)
		}
	}
	if !slices.Equal(l.sampled, sampled) || !slices.Equal(got, compressed) {
		l.t.Errorf("%s: sampled %v, want %v; compressed %v, want %v", what, l.sampled, sampled, got, compressed)
	}
}

func TestEachColdSegmentIsSampledOnce(t *testing.T) {
	l := newColdLog(t)
	l.writeText(4)
	l.writeNoise(4)
	l.writeText(1)
	l.pass("all is new", nil)
	l.writeText(3)
	l.writeNoise(1)
	l.pass("segment 2 has new data", []uint64{0, 1}, 0)
	l.pass("all is cold", []uint64{2, 3}, 0, 2)
	l.restart()
	l.pass("after a restart", nil, 0, 2)
	l.pass("a period later", nil, 0, 2)
}

func TestSmallReadsKeepSegmentWarm(t *testing.T) {
	l := newColdLog(t)
	lsns := l.writeText(8)
	l.write(1, make([]byte, 2000))
	l.pass("all is new", nil)
	for i, length := range map[int]int{0: 100, 4: quarterSegment} {
		if err := l.ReadData(lsns[i], 0, make([]byte, length)); err != nil {
			t.Fatal(err)
		}
	}
	l.pass("segment 0 is in use", []uint64{1}, 1)
	l.pass("the reads have ended", []uint64{0}, 0, 1)
}

func TestQuietLogIsSealed(t *testing.T) {
	l := newColdLog(t)
	l.writeNoise(1)
	l.pass("all is new", nil)
	l.pass("it does not pay", []uint64{0})
	l.writeText(2)
	l.pass("the text is new", nil)
	l.disk.Available = 0
	l.pass("the disk is low", []uint64{0})
	l.disk = capacity.Unlimited
	l.pass("the text is cold", []uint64{0, 0}, 0)
	l.write(1, []byte("too little for a file of its own"))
	l.pass("that is new", nil, 0)
	l.pass("that is cold", nil, 0)
}

// G11: a compressed segment cannot be truncated.
func TestCompressionWaitsForAllMembers(t *testing.T) {
	l := newColdLog(t)
	l.writeText(8)
	l.write(1, make([]byte, 2000))
	l.lagging = 2
	l.pass("all is new", nil)
	l.pass("a member lacks the end of segment 1", []uint64{0}, 0)
}

func TestCompressionTriesAgain(t *testing.T) {
	for kind, repairs := range map[errs.Kind]int{errs.NoSpace: 0, errs.Corrupt: 1} {
		l := newColdLog(t)
		l.writeText(8)
		l.write(1, make([]byte, 2000))
		l.pass("all is new", nil)
		l.failure = errs.New(kind, "injected")
		l.pass("segment 0 fails", []uint64{0, 1}, 1)
		l.pass("the next pass", []uint64{0}, 0, 1)
		if l.repairs != repairs {
			t.Errorf("%v: %d repairs", kind, l.repairs)
		}
	}
}
