package transfer

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/nvm/nvmtest"
	"dfs/shards/internal/loop/looptest"
	"dfs/shards/internal/wire"
	"dfs/shards/transfer/transfertest"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// A source is a replica that sends its state. Each of its segments fits into one piece.
type source struct {
	*looptest.Host
	*Sender
	id   ids.NodeID
	dir  *nvmtest.CrashableDir
	log  *versionlog.Log
	kv   *index.Mem
	ops  uint64
	busy bool
}

func newSource(t *testing.T, id ids.NodeID, segments int) *source {
	s := &source{Host: looptest.New(3), id: id, dir: nvmtest.NewCrashableDir(), kv: index.NewMem()}
	var err error
	s.log, err = versionlog.Open(versionlog.Config{Dir: s.dir, SegmentSize: versionlog.MinSegmentSize})
	must(t, err)
	s.Sender = NewSender(s.Loop, SenderConfig{
		Log: s.log, Index: index.New(s.kv, index.Config{}), Repair: func(err error) { t.Error(err) },
		InDoubt: func() bool { return false }, Intact: func() bool { return true },
		Damaged: func() bool { return false }, Busy: func() bool { return s.busy },
	})
	s.grow(t, segments)
	return s
}

// grow appends one record for each further segment, and replaces the only row of the index.
func (s *source) grow(t *testing.T, segments int) {
	must(t, s.kv.Apply([]index.Change{{Key: s.rowKey(), Delete: true}}))
	for range segments {
		s.ops++
		data := bytes.Repeat([]byte{byte(s.id)}, versionlog.MinSegmentSize*5/8)
		header := record.Header{Origin: 1, Incarnation: 1, Counter: s.ops, Kind: record.Op}
		r := record.Build(make([]byte, record.Size(1, len(data))), header, []byte{1}, data)
		r.Deliver(ids.MakeVersion(1, s.ops), hlc.Timestamp(s.ops))
		_, err := s.log.Append([]record.Record{r})
		must(t, err)
	}
	must(t, s.kv.Apply([]index.Change{{Key: s.rowKey(), Value: []byte("v")}}))
}

func (s *source) rowKey() []byte { return fmt.Append(nil, "row", s.id, s.ops) }

// erase drops the data of a segment, as garbage collection or a purge would.
func (s *source) erase(t *testing.T, segment uint64) {
	_, _, err := s.log.Compact(segment, versionlog.CompactOptions{
		Live: func(versionlog.LSN) bool { return false }, Force: true, Throttle: func(int) error { return nil },
	})
	must(t, err)
}

// A target is a replica that receives a state.
type target struct {
	*looptest.Host
	*Receiver
	staging                   transfertest.Staging
	inView, damaged, diskFull bool

	roundTrip   time.Duration
	roundTrips  int
	maxInFlight int
	sent        []uint64 // the segments whose data the source has sent in the last attempt
}

func newTarget() *target {
	r := &target{}
	r.restart()
	return r
}

// restart replaces the receiver without closing it, as after a crash of the process.
func (r *target) restart() {
	r.Host = looptest.New(3)
	r.Receiver = NewReceiver(r.Loop, ReceiverConfig{
		Staging: &r.staging, ResumeFetch: func() {}, BaseID: rand.Uint64() >> 1,
		InView: func() bool { return r.inView }, Damaged: func() bool { return r.damaged },
		DiskFull: func() bool { return r.diskFull },
	})
}

func drain(h *looptest.Host) {
	for range 2 * wire.MaxPieces {
		h.Loop.RunEvents()
	}
}

// copyFrom runs an attempt until it ends, or until that many pieces have been stored. In each round
// trip, the source gets all requests, and then the receiver gets all responses.
func (r *target) copyFrom(t *testing.T, s *source, pieces int) {
	r.sent = nil
	r.StartCatchUp(s.id)
	for r.CatchingUp() && !r.Complete() && pieces > 0 {
		r.roundTrips++
		s.Now += r.roundTrip
		for _, m := range r.Take() {
			s.OnRequest(1, m.Body.(wire.StateReq))
		}
		drain(s.Host)
		responses := s.Take()
		if len(responses) == 0 {
			t.Fatal("the transfer has stalled")
		}
		r.maxInFlight = max(r.maxInFlight, len(responses))
		for _, m := range responses[:min(pieces, len(responses))] {
			response := m.Body.(wire.StateResp)
			if p, _ := wire.DecodePiece(response.Piece); p.Kind == wire.PieceSegment {
				r.sent = append(r.sent, p.Segment.Number)
			}
			r.OnResponse(s.id, response)
			pieces--
		}
		drain(r.Host)
	}
}

const allPieces = 1 << 30

func (r *target) breakLink(s *source) {
	s.End(1)
	r.OnPeerDown(s.id)
	drain(r.Host)
	r.Take()
}

func segmentFiles(t *testing.T, dir *nvmtest.CrashableDir) map[string]string {
	files := map[string]string{}
	entries, err := dir.List()
	must(t, err)
	for _, e := range entries {
		f, err := dir.Open(e.Name)
		must(t, err)
		b := make([]byte, e.Size)
		_, _ = f.ReadAt(b, 0)
		must(t, f.Close())
		if bytes.HasPrefix(b, []byte("dfsLOG")) { // neither the watermark nor a spare segment
			files[e.Name] = string(b)
		}
	}
	return files
}

// finish runs an attempt to its end, and checks TR1.
func (r *target) finish(t *testing.T, s *source) {
	t.Helper()
	r.copyFrom(t, s, allPieces)
	if !errors.As(r.Loop.Err(), new(*ReceivedError)) {
		t.Fatalf("the transfer ended with %v", r.Loop.Err())
	}
	dir, kv := r.staging.Install(rand.New(nvmtest.DurableOnly{}))
	if !maps.Equal(segmentFiles(t, dir), segmentFiles(t, s.dir)) {
		t.Fatal("TR1: the segment files differ from those of the source")
	}
	if _, found, _ := kv.Get(s.rowKey()); !found || kv.Len() != 1 {
		t.Fatalf("TR1: the index has %d rows, and that of the source: %t", kv.Len(), found)
	}
	log, err := versionlog.Open(versionlog.Config{Dir: dir, VerifyAll: true})
	if err != nil || log.End() != s.log.End() {
		t.Fatalf("TR1: the log does not end at %d: %v", s.log.End(), err)
	}
}

func numbers(from, to int) (all []uint64) {
	for n := from; n < to; n++ {
		all = append(all, uint64(n))
	}
	return all
}

// TR2: eight pieces are in flight, unless they would delay other traffic.
func TestPiecesInFlight(t *testing.T) {
	for _, c := range []struct {
		roundTrip            time.Duration
		busy                 bool
		inFlight, roundTrips int
	}{
		{2 * time.Millisecond, false, 8, 11}, // 1, 2 and 4 pieces, and then 8 at a time
		{2 * time.Millisecond, true, 8, 11},
		{lateAfter, false, 8, 11},
		{lateAfter, true, 1, 66},
		{2 * lateAfter, false, 1, 66},
	} {
		s := newSource(t, 2, 64)
		s.busy = c.busy
		r := newTarget()
		r.roundTrip = c.roundTrip
		r.finish(t, s)
		if r.maxInFlight != c.inFlight || r.roundTrips != c.roundTrips {
			t.Errorf("%+v: %d pieces in flight, %d round trips", c, r.maxInFlight, r.roundTrips)
		}
	}
}

// The window shrinks again when a link becomes slow.
func TestWindowShrinks(t *testing.T) {
	w := window{extra: wire.MaxPieces - 1}
	for w.hasRoom() {
		w.onSent(0)
	}
	w.onReport(w.sent, 2*lateAfter, false)
	w.onSent(0)
	if w.hasRoom() {
		t.Errorf("after eight late reports, %d pieces may be in flight", 1+w.extra)
	}
}

// TR1, TR3: after any interruption at any point, the source sends only what the receiver lacks.
func TestResume(t *testing.T) {
	const segments = wire.MaxPieces + 3
	for name, interrupt := range map[string]func(*target, *source) (lost int){
		"broken link": func(r *target, s *source) int {
			r.breakLink(s)
			return 0
		},
		"shutdown": func(r *target, s *source) int {
			r.Receiver.Close()
			r.staging.Crash(rand.New(nvmtest.DurableOnly{}))
			r.restart()
			return 0
		},
		"crash": func(r *target, s *source) int {
			r.restart()
			return 1 // the segment that was being written
		},
		"power failure": func(r *target, s *source) int {
			r.staging.Crash(rand.New(nvmtest.DurableOnly{}))
			r.restart()
			return 1 // the segment that was being written
		},
	} {
		t.Run(name, func(t *testing.T) {
			for stored := range segments + 1 {
				s := newSource(t, 2, segments)
				r := newTarget()
				r.copyFrom(t, s, 1+stored) // the first piece has the rows
				lost := interrupt(r, s)
				r.finish(t, s)
				if want := numbers(min(max(stored-lost, 0), segments-1), segments); !slices.Equal(r.sent, want) {
					t.Errorf("TR3: after %d segments, the source sent %v, want %v", stored, r.sent, want)
				}
			}
		})
	}
}

// TR1: whatever has changed between two attempts is sent again, and nothing else.
func TestResumeAfterChanges(t *testing.T) {
	s := newSource(t, 2, 12)
	r := newTarget()
	r.copyFrom(t, s, 13) // all but the end
	r.breakLink(s)
	s.erase(t, 3)
	s.grow(t, 2)
	r.staging.Log.FlipBits("segment-0000000007", 5000, 1)
	r.finish(t, s)
	if want := []uint64{3, 7, 11, 12, 13}; !slices.Equal(r.sent, want) { // segment 11 has got its padding
		t.Errorf("the source sent %v, want %v", r.sent, want)
	}
}

// TR1: nothing remains of the longer log of another source.
func TestResumeFromAnotherSource(t *testing.T) {
	first := newSource(t, 2, 12)
	r := newTarget()
	r.copyFrom(t, first, 13)
	r.breakLink(first)
	r.finish(t, newSource(t, 3, 5))
	if !slices.Equal(r.sent, numbers(0, 5)) {
		t.Errorf("the second source sent %v", r.sent)
	}
}

// After a failure of any operation on its disk, the receiver keeps nothing, and installs nothing.
func TestReceiverDiskFails(t *testing.T) {
	for n := 0; ; n++ {
		s := newSource(t, 2, 6)
		r := newTarget()
		r.copyFrom(t, s, 4)
		r.breakLink(s)
		dir := r.staging.Log
		before := dir.Ops()
		dir.FailNth(n, errs.NoSpace, true, nil)
		r.copyFrom(t, s, allPieces)
		if dir.Ops()-before <= n {
			return
		}
		if r.Loop.Err() != nil || r.staging.Log != nil {
			t.Fatalf("operation %d failed: stopped with %v, kept files: %t", n, r.Loop.Err(), r.staging.Log != nil)
		}
		r.Now += retryDelay
		r.finish(t, s)
	}
}

func isPersist(op nvmtest.Op) bool { return op.Verb == nvmtest.Persist }

// A failed sync ends the attempt at once, not when the last piece arrives.
func TestFailedSyncEndsAttempt(t *testing.T) {
	r := newTarget()
	r.staging.Log = nvmtest.NewCrashableDir()
	r.staging.Log.FailNth(0, errs.IO, false, isPersist)
	r.copyFrom(t, newSource(t, 2, 12), 3)
	if r.Busy() || r.staging.Log != nil {
		t.Errorf("transferring: %t, has files: %t", r.Busy(), r.staging.Log != nil)
	}
}

// TR1: a segment whose sync has failed is sent again, even if the process dies before it can react.
func TestCrashAfterFailedSync(t *testing.T) {
	s := newSource(t, 2, 4)
	r := newTarget()
	dir := nvmtest.NewCrashableDir()
	r.staging.Log = dir
	dir.FailNth(1, errs.IO, false, isPersist)
	r.copyFrom(t, s, 4)
	r.staging.Log = dir // as if the process had not lived to discard the files
	r.restart()
	r.finish(t, s)
	if !slices.Equal(r.sent, numbers(1, 4)) {
		t.Errorf("the source sent %v", r.sent)
	}
}

// TR3: a crash while a segment is being replaced does not cost the segments that follow it.
func TestCrashWhileReplacingSegment(t *testing.T) {
	s := newSource(t, 2, 6)
	r := newTarget()
	r.copyFrom(t, s, 7)
	r.breakLink(s)
	s.erase(t, 1)
	r.copyFrom(t, s, 3)
	r.restart()
	r.finish(t, s)
	if want := []uint64{1, 5}; !slices.Equal(r.sent, want) {
		t.Errorf("the source sent %v, want %v", r.sent, want)
	}
}

// The receiver waits for its source for a while, and deletes the files once they are of no use.
func TestKeptFiles(t *testing.T) {
	for _, c := range []struct {
		inView, damaged, diskFull bool
		after                     time.Duration
		waits, keeps              bool
	}{
		{waits: true, keeps: true},
		{after: time.Hour, keeps: true},
		{diskFull: true},
		{inView: true},
		{inView: true, damaged: true, waits: true, keeps: true},
		{inView: true, damaged: true, after: maxPatience},
	} {
		s := newSource(t, 2, 4)
		r := newTarget()
		r.copyFrom(t, s, 3)
		r.restart()
		r.inView = c.inView
		r.damaged = c.damaged
		r.diskFull = c.diskFull
		r.Now += c.after
		r.Tick()
		drain(r.Host)
		from, waits := r.Resumable()
		if keeps := r.staging.Log != nil; keeps != c.keeps || keeps != (from == 2) || waits != c.waits {
			t.Errorf("%+v: keeps files: %t, of node %d, waits: %t", c, keeps, from, waits)
		}
	}
}

// The receiver admits to having data from the first piece until the files are deleted.
func TestHasData(t *testing.T) {
	r := newTarget()
	expect := func(when string, want bool) {
		t.Helper()
		drain(r.Host)
		if r.HasData() != want || (r.staging.Log != nil) != want {
			t.Fatalf("%s: HasData is %t, has files: %t", when, r.HasData(), r.staging.Log != nil)
		}
	}
	s := newSource(t, 2, 4)
	expect("at first", false)
	r.copyFrom(t, s, 3)
	r.DiscardKept()
	expect("during an attempt", true)
	r.breakLink(s)
	expect("after an interruption", true)
	r.restart()
	expect("after a restart", true)
	r.DiscardKept()
	expect("after DiscardKept", false)
}
