package stripe_test

import (
	"bytes"
	"context"
	"math"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/fs/outbox"
	"dfs/internal/fs/reclaim"
	"dfs/internal/fs/state"
	"dfs/internal/fs/stripe"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/gateway"
	"dfs/shards/group"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
)

// Package tests/sim/groups tests the invariants under faults. These tests hold the counts, and the
// choice of where data goes.

const (
	dataShards         = 3
	file       ids.Ino = 2
	unit               = 8 << 10 // TinyGeometry.Unit
)

var home = ids.ShardOf(file, dataShards)

// A world has each data shard in a group of its own, and a mount that has no replica.
type world struct {
	*testing.T
	*routertest.Cluster
	router *router.Router
	writer *stripe.Writer
	reader *stripe.Reader
	outbox *outbox.Outbox
	writes outbox.File
	roomy  atomic.Pointer[[][]ids.Subgroup]
	want   []byte // the contents of file
}

func inWorld(t *testing.T, format dataformat.Format, test func(*world)) {
	synctest.Test(t, func(t *testing.T) {
		query := func(r index.Reader, readData gateway.ReadData, request, p []byte) (int, error) {
			q, _ := contents.DecodeRequest(request)
			return q.Serve(r, p, readData)
		}
		w := &world{T: t, Cluster: routertest.New(t, routertest.Config{
			App: fsmachine.Machine{}, Shards: dataShards, Groups: dataShards,
			Router: router.Config{Query: query},
		})}
		for sub := ids.Subgroup(2); sub <= dataShards; sub++ {
			w.Move(ids.Group(sub), sub)
		}
		w.router = w.Router(9)
		w.router.UseFormat(format)
		w.Router(1).UseFormat(format)
		w.roomy.Store(&[][]ids.Subgroup{{1}, {2}, {3}})
		roomy := func() [][]ids.Subgroup { return *w.roomy.Load() }
		w.writer = stripe.NewWriter(stripe.Config{Router: w.router, Roomy: roomy, Geometry: stripe.TinyGeometry})
		w.outbox = outbox.New(outbox.Config{Router: w.router, Stripes: w.writer})
		w.reader = stripe.NewReader(w.router, func(context.Context) {})
		test(w)
	})
}

func (w *world) must(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

func (w *world) submit(op contents.Op) state.Call {
	call, err := w.outbox.Submit(w.Context(), outbox.Change{Sub: home, Op: op.Encode()})
	w.must(err)
	return call
}

func (w *world) await(calls ...state.Call) {
	w.Helper()
	for _, call := range calls {
		if result, err := call.Wait(w.Context()); err != nil || result.Kind != errs.OK {
			w.Fatalf("an operation has failed: %v, %v", result.Kind, err)
		}
	}
}

// write submits a buffered write of random bytes.
func (w *world) write(off, length int) state.Call {
	w.want = append(w.want, make([]byte, max(0, off+length-len(w.want)))...)
	data := w.want[off:][:length]
	for i := range data {
		data[i] = byte(1 + rand.IntN(255))
	}
	call, err := w.outbox.Write(w.Context(), outbox.Write{File: &w.writes, Ino: file, Off: int64(off), Data: data, Buffered: true})
	w.must(err)
	return call
}

// stream appends some units, and waits for them.
func (w *world) stream(units int) {
	var calls []state.Call
	for range units {
		calls = append(calls, w.write(len(w.want), unit))
	}
	w.await(calls...)
}

func (w *world) latest() index.Reader {
	rows, err := w.router.ReadLatest(index.NewScope(w.Context()), home)
	w.must(err)
	return rows
}

func (w *world) checkContents() {
	w.Helper()
	got := make([]byte, len(w.want)+1)
	n, err := w.reader.Read(w.Context(), w.latest(), file, 0, got)
	if err != nil || !bytes.Equal(got[:n], w.want) {
		w.Fatalf("the file has %d bytes (%v), which are not the %d that were written", n, err, len(w.want))
	}
}

// inChunks returns the bytes that a shard stores in chunks.
func (w *world) inChunks(sub ids.Subgroup) (bytes int64) {
	contents.ChunkRanges(w.Replica(ids.Group(sub)).Index.At(sub, hlc.Latest), sub, 0, math.MaxUint64, func(r contents.FileRange) bool {
		bytes += r.Len
		return true
	})
	return bytes
}

func (w *world) allInChunks() int64 { return w.inChunks(1) + w.inChunks(2) + w.inChunks(3) }

func (w *world) collector() reclaim.Collector {
	return reclaim.Collector{Router: w.Router(1), Physical: w.Replica(group.First).Engine.Physical}
}

// SP1, SP2: a large file is spread evenly, and its chunks are freed once they have expired.
func TestLifeOfAFile(t *testing.T) {
	inWorld(t, dataformat.Striping, func(w *world) {
		w.stream(31)
		w.checkContents()
		for sub := ids.Subgroup(1); sub <= dataShards; sub++ {
			if got := w.inChunks(sub); got != 10*unit {
				w.Errorf("shard %d has %d bytes", sub, got)
			}
		}
		past := w.latest()
		w.await(w.submit(contents.Truncate{Ino: file}))
		if remaining, err := w.collector().Collect(w.Context(), home); !remaining || err != nil || w.allInChunks() == 0 {
			w.Errorf("chunks were freed within their term: %v, %v", remaining, err)
		}
		time.Sleep(contents.ChunkTerm + time.Second)
		if remaining, err := w.collector().Collect(w.Context(), home); remaining || err != nil || w.allInChunks() != 0 {
			w.Errorf("%d bytes are left: %v, %v", w.allInChunks(), remaining, err)
		}
		got := make([]byte, len(w.want))
		if _, err := w.reader.Read(w.Context(), past, file, 0, got); err != nil || !bytes.Equal(got, w.want) {
			w.Errorf("history has other bytes than the file had (%v)", err)
		}
	})
}

// A stream does not wait for the opening of its next chunk, whether the last one is full or too old.
func TestChunksAreOpenedAhead(t *testing.T) {
	const delay = 100 * time.Millisecond
	for _, pause := range []time.Duration{2 * delay, stripe.ChunkUse / 4} {
		inWorld(t, dataformat.Striping, func(w *world) {
			w.roomy.Store(&[][]ids.Subgroup{{home%dataShards + 1}})
			w.stream(4) // beyond the first chunk
			w.Delay(9, ids.NodeID(home), delay)
			for i := range 40 {
				time.Sleep(pause)
				began := time.Now()
				w.stream(1)
				if took := time.Since(began); took >= 2*delay { // the attachment takes one delay
					w.Fatalf("with pauses of %v, write %d has taken %v", pause, i, took)
				}
			}
			w.checkContents()
		})
	}
}

// With the proportions of DefaultGeometry, a steady stream of at least two units a second waits for no opening.
func TestSteadyStreamNeverWaits(t *testing.T) {
	const delay = 10 * time.Millisecond
	const scale = 1 << 10
	g := stripe.DefaultGeometry
	g = stripe.Geometry{
		Head: g.Head / scale, Large: g.Large / scale, Unit: g.Unit / scale, MinChunk: g.MinChunk / scale, MaxChunk: g.MaxChunk / scale,
	}
	for _, unitsPerSecond := range []int{2, 8, 15, 25} {
		inWorld(t, dataformat.Striping, func(w *world) {
			w.writer.SetGeometry(g)
			w.roomy.Store(&[][]ids.Subgroup{{home%dataShards + 1}})
			for int64(len(w.want)) <= g.Head+g.MinChunk { // beyond the first chunk
				w.await(w.write(len(w.want), int(g.Unit)))
			}
			w.Delay(9, ids.NodeID(home), delay)
			for i := range 30 * unitsPerSecond {
				began := time.Now()
				w.await(w.write(len(w.want), int(g.Unit)))
				took := time.Since(began)
				if took >= 2*delay { // the attachment takes one delay
					w.Fatalf("at %d units a second, write %d has taken %v", unitsPerSecond, i, took)
				}
				time.Sleep(time.Second/time.Duration(unitsPerSecond) - took)
			}
		})
	}
}

// A chunk whose opening ahead of need has failed is replaced, and sends no write to the home shard.
func TestSuccessorWasRefused(t *testing.T) {
	inWorld(t, dataformat.Striping, func(w *world) {
		other := home%dataShards + 1
		w.roomy.Store(&[][]ids.Subgroup{{other}})
		w.stream(6)
		synctest.Wait()
		w.writer.RefuseSuccessor(file, ids.Group(other))
		w.stream(6)
		if got := w.inChunks(other); got != 11*unit {
			w.Errorf("%d bytes are in chunks", got)
		}
	})
}

func TestWhatIsStriped(t *testing.T) {
	const small = 100
	head := int(stripe.TinyGeometry.Head)
	for name, test := range map[string]struct {
		format dataformat.Format
		do     func(*world)
		want   int64
	}{
		"nothing in the first format": {dataformat.First, func(w *world) { w.stream(4) }, 0},
		"nothing in the head":         {dataformat.Striping, func(w *world) { w.await(w.write(head-1, unit)) }, 0},
		"nothing with only one group": {dataformat.Striping, func(w *world) {
			w.roomy.Store(&[][]ids.Subgroup{{1, 2, 3}})
			w.stream(4)
		}, 0},
		"no scattered small writes": {dataformat.Striping, func(w *world) {
			for i := range 50 {
				w.await(w.write(head+2*i*small, small))
			}
		}, 0},
		"no small writes that are synced": {dataformat.Striping, func(w *world) {
			for i := range 50 {
				w.await(w.write(head+i*small, small))
				w.writer.EndRuns([]ids.Subgroup{home})
			}
		}, 0},
		"a run of small writes": {dataformat.Striping, func(w *world) {
			for i := range 50 {
				w.await(w.write(head+i*small, small))
			}
		}, (50 - stripe.TinyGeometry.Large/small) * small},
		"any write if the home is short of space": {dataformat.Striping, func(w *world) {
			w.roomy.Store(&[][]ids.Subgroup{{home%dataShards + 1}})
			w.await(w.write(head, small))
		}, small},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, test.format, func(w *world) {
				test.do(w)
				w.checkContents()
				if got := w.allInChunks(); got != test.want {
					w.Errorf("%d bytes are in chunks, want %d", got, test.want)
				}
			})
		})
	}
}

// OX1: a small write and a truncation wait for the large write before them.
func TestOrder(t *testing.T) {
	inWorld(t, dataformat.Striping, func(w *world) {
		w.stream(4)
		for node := range ids.NodeID(dataShards) {
			if ids.Subgroup(node+1) != home {
				w.Delay(9, node+1, 100*time.Millisecond)
			}
		}
		calls := []state.Call{w.write(unit, unit), w.write(2*unit, unit), w.write(3*unit, unit), w.write(unit-10, 3*unit/2), w.write(5, 10)}
		w.want = w.want[:3*unit-1]
		hasty := outbox.Change{Sub: home, Op: contents.Truncate{Ino: file}.Encode(), NoWait: true}
		if _, err := w.outbox.Submit(w.Context(), hasty); err != errs.Busy {
			w.Errorf("a truncation that cannot wait returns %v", err)
		}
		w.await(append(calls, w.submit(contents.Truncate{Ino: file, Size: int64(len(w.want))}))...)
		w.checkContents()
	})
}

// The writes for a group that is down go to the other groups.
func TestGroupGoesDown(t *testing.T) {
	inWorld(t, dataformat.Striping, func(w *world) {
		w.stream(4)
		down := home%dataShards + 1
		before := w.inChunks(down)
		w.Disconnect(9, ids.NodeID(down))
		w.stream(12)
		if w.inChunks(down) != before || w.allInChunks() != 15*unit {
			w.Errorf("the chunks have %d bytes, of which %d in the group that is down", w.allInChunks(), w.inChunks(down))
		}
		w.Reconnect(9, ids.NodeID(down))
		w.checkContents()
	})
}

// A striped write that waits alone takes three requests: for its bytes, for their sync and for the attachment.
func TestRequestsOfAWrite(t *testing.T) {
	inWorld(t, dataformat.Striping, func(w *world) {
		const length = unit / 4
		w.roomy.Store(&[][]ids.Subgroup{{home%dataShards + 1}})
		w.stream(2) // opens a chunk, and fills half of it
		before := w.router.Requests()
		for range 4 {
			w.await(w.write(len(w.want), length))
		}
		if got := w.router.Requests() - before; got > 3*4 {
			w.Errorf("4 writes have taken %d requests", got)
		}
	})
}

// A sequential read takes one request for each unit, and one for the layout of many units.
func TestRequestsOfARead(t *testing.T) {
	inWorld(t, dataformat.Striping, func(w *world) {
		w.stream(31)
		rows := w.latest()
		before := w.router.Requests()
		for off := unit; off < len(w.want); off += unit {
			_, err := w.reader.Read(w.Context(), rows, file, int64(off), make([]byte, unit))
			w.must(err)
		}
		// The first request finds that the file is striped, and the second gets the layout.
		if got := w.router.Requests() - before; got != 2+30 {
			w.Errorf("%d requests", got)
		}
	})
}

// After a rewind, a read of lost bytes fails, Missing lists them, and Audit deletes the bytes that have lost their file.
func TestRewind(t *testing.T) {
	inWorld(t, dataformat.Striping, func(w *world) {
		w.stream(7)
		time.Sleep(contents.ChunkTerm + time.Second)
		var lost contents.Piece
		contents.Map(w.latest(), file, 2*unit+100, 200, func(p contents.Piece) bool {
			lost = p
			return false
		})
		punch := contents.PunchChunks{Ranges: []contents.FileRange{{Ino: file, ChunkRange: lost.Remote()}}}
		_, err := stripe.SideLanes{Router: w.Router(1)}.ApplyDurably(w.Context(), lost.Chunk.Shard, punch.Encode(), nil)
		w.must(err)
		if _, err := w.reader.Read(w.Context(), w.latest(), file, 2*unit, make([]byte, unit)); errs.KindOf(err) != errs.Lost {
			w.Errorf("a read of the lost bytes returns %v", err)
		}
		missing, next, err := w.reader.Missing(index.NewScope(w.Context()), w.latest(), file, 0)
		if want := []contents.Part{{Off: 2*unit + 100, Len: 200}}; !slices.Equal(missing, want) || next != 0 || err != nil {
			w.Errorf("Missing returns %v, %d, %v", missing, next, err)
		}
		w.await(w.write(2*unit+100, 200))
		w.checkContents()

		// The home shard forgets the last two units.
		w.want = w.want[:5*unit]
		w.await(w.submit(contents.Truncate{Ino: file, Size: 5 * unit}))
		var forgotten contents.ForgetRanges
		contents.Unattached(w.latest(), file, file+1, func(u contents.UnattachedRange) bool {
			forgotten.Ranges = append(forgotten.Ranges, u.FileRange)
			return true
		})
		w.await(w.submit(forgotten))
		if deleted, err := w.collector().Audit(w.Context(), 1, 2, 3); deleted != 2*unit || err != nil {
			w.Errorf("the audit has deleted %d bytes, %v", deleted, err)
		}
		w.checkContents()
	})
}

// A copy shares the log data of its source's chunks, and outlives the source.
func TestClone(t *testing.T) {
	inWorld(t, dataformat.Striping, func(w *world) {
		w.stream(10)
		w.await(w.write(3*unit+5, 10))
		size := int64(len(w.want))
		op := contents.Clone{Src: file, Dst: file, DstOff: size, Len: size, From: contents.Source{Shard: home}}
		var err error
		op.Copies, err = w.writer.PrepareClone(w.Context(), w.latest(), op, contents.Source{})
		w.must(err)
		w.await(w.submit(op), w.submit(contents.PunchHole{Ino: file, Len: size}))
		w.want = append(make([]byte, size), w.want...)
		time.Sleep(contents.ChunkTerm + time.Second)
		if remaining, err := w.collector().Collect(w.Context(), home); remaining || err != nil || w.allInChunks() != 9*unit-10 {
			w.Errorf("the chunks have %d bytes: %v, %v", w.allInChunks(), remaining, err)
		}
		w.checkContents()
	})
}
