package reclaim_test

import (
	"context"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/fs/reclaim"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
)

// Package tests/sim/groups tests the Collector under faults. These tests hold when it frees what, and with which
// end time.

const dataShards = 3

// A world has a file whose home shard is in group 2, and whose chunks are in group 3. Group 1 has the namespace.
type world struct {
	*testing.T
	*routertest.Cluster
	reclaim.Collector
	file        ids.Ino
	home, other ids.Subgroup
}

func inWorld(t *testing.T, format dataformat.Format, test func(*world)) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{T: t, Cluster: routertest.New(t, routertest.Config{
			App: fsmachine.Machine{}, Shards: dataShards, Groups: dataShards,
		})}
		w.Collector = reclaim.Collector{Router: w.Cluster.Router(9), Physical: w.Replica(group.First).Engine.Physical}
		w.Collector.Router.UseFormat(format)
		w.do(ids.Namespace, namespace.Init{}, "")
		create := namespace.Create{Parent: ids.RootIno, Name: "f", Mode: namespace.Regular.Mode()}
		created, err := namespace.DecodeCreateResult(w.do(ids.Namespace, create, "").Body)
		must(t, err)
		w.file = created.Ino
		w.home = ids.ShardOf(w.file, dataShards)
		w.other = w.home%dataShards + 1
		w.Move(2, w.home)
		w.Move(3, w.other)
		test(w)
	})
}

func (w *world) try(sub ids.Subgroup, op interface{ Encode() []byte }, data string) (shards.Result, error) {
	time.Sleep(time.Millisecond)
	call, err := w.Collector.Router.Foreground().Submit(w.Context(), sub, op.Encode(), []byte(data), router.SubmitOptions{})
	if err != nil {
		return shards.Result{}, err
	}
	return call.Wait(w.Context())
}

func (w *world) do(sub ids.Subgroup, op interface{ Encode() []byte }, data string) shards.Result {
	w.Helper()
	result, err := w.try(sub, op, data)
	if err != nil || result.Kind != errs.OK {
		w.Fatalf("%+v: %v, %v", op, result.Kind, err)
	}
	return result
}

// store puts some data into a new chunk, which has room for more.
func (w *world) store(data string) contents.Attachment {
	opened := w.do(w.home, contents.OpenChunk{Ino: w.file, Shard: w.other, Size: 100}, "").Timestamp
	chunk := contents.Chunk{Shard: w.other, Opened: opened}
	w.do(w.other, contents.WriteChunk{Ino: w.file, Chunk: chunk}, data)
	return contents.Attachment{ChunkRange: contents.ChunkRange{Chunk: chunk, Len: int64(len(data))}, Expires: chunk.Expires()}
}

// write stripes some data at the beginning of the file, and returns the timestamp of the write.
func (w *world) write(data string) hlc.Timestamp {
	return w.do(w.home, contents.Write{Ino: w.file, Attached: w.store(data)}, "").Timestamp
}

func (w *world) unlink() hlc.Timestamp {
	return w.do(ids.Namespace, namespace.Unlink{Parent: ids.RootIno, Name: "f"}, "").Timestamp
}

// fragment gives the file so many extents that a truncation leaves them to several Prunes.
func (w *world) fragment() {
	op := contents.WriteMany{Ino: w.file}
	for i := range int64(2 * contents.StepLimit) {
		op.Parts = append(op.Parts, contents.Part{Off: 200 + 2*i, Len: 1})
	}
	w.do(w.home, op, string(make([]byte, len(op.Parts))))
}

func (w *world) collect() (remaining bool) {
	w.Helper()
	time.Sleep(2 * time.Second) // for which a Collector gathers small ranges
	remaining, err := w.Collect(w.Context(), w.home)
	must(w, err)
	synctest.Wait()
	return remaining
}

func (w *world) hasGarbage() bool {
	return contents.HasGarbage(w.Replica(2).Index.At(w.home, hlc.Latest))
}

// expect checks the bytes of the current extents of chunks, and the end time of the deleted extents.
func (w *world) expect(stored int64, ended hlc.Timestamp) {
	w.Helper()
	x := w.Replica(3).Index
	if got := contents.Usage(x.At(w.other, hlc.Latest)); got != stored {
		w.Errorf("the chunks have %d bytes, want %d", got, stored)
	}
	var last hlc.Timestamp
	lifetimes := contents.NewLifetimes(x)
	x.Superseded(w.other, contents.FirstChunkKey(0), contents.FirstChunkKey(math.MaxUint64), func(v index.Version) bool {
		if since, until := lifetimes.Of(w.other, v); since < until {
			last = max(last, until)
		}
		return true
	})
	if last != ended {
		w.Errorf("history keeps chunks until %d, want %d", last, ended)
	}
}

// O11: replaced bytes go at once, and end with the overwrite. The unused rest of a chunk waits for its term.
func TestReplacedRangeGoesAtOnce(t *testing.T) {
	inWorld(t, dataformat.Current, func(w *world) {
		w.write("secret")
		replaced := w.write("new")
		if !w.collect() {
			w.Error("ranges that a writer may still use were freed")
		}
		w.expect(int64(len("new")+len("ret")), replaced)
		time.Sleep(contents.ChunkTerm)
		if w.collect() {
			w.Error("ranges are left after the term")
		}
	})
}

// O11: the ranges of an emptied file end with the truncation, although Prune detaches them later.
func TestEmptiedFile(t *testing.T) {
	inWorld(t, dataformat.Current, func(w *world) {
		w.write("secret")
		w.fragment()
		emptied := w.do(w.home, contents.Truncate{Ino: w.file}, "").Timestamp
		w.collect()
		w.expect(0, emptied)
	})
}

// A collector prunes in every format.
func TestPrune(t *testing.T) {
	for format := dataformat.First; format <= dataformat.Current; format++ {
		inWorld(t, format, func(w *world) {
			w.fragment()
			w.do(w.home, contents.Truncate{Ino: w.file}, "")
			if !w.hasGarbage() || w.collect() || w.hasGarbage() {
				w.Errorf("in format %d, the truncation has left no garbage, or the collector has", format)
			}
		})
	}
}

// O11: the ranges of a removed file end with its name, whether a program replaces them later or the reaper does.
func TestRemovedFile(t *testing.T) {
	inWorld(t, dataformat.Current, func(w *world) {
		w.write("secret")
		unlinked := w.unlink()
		w.write("new")
		w.collect()
		w.expect(int64(len("new")+len("ret")), unlinked+1)

		inos := []ids.Ino{w.file}
		w.do(ids.Namespace, namespace.Reap{Inos: inos}, "")
		w.do(w.home, contents.Unlinked{Files: []contents.UnlinkedFile{{Ino: w.file, At: unlinked}}}, "")
		w.do(w.home, contents.Drop{Inos: inos}, "")
		w.do(ids.Namespace, namespace.Dropped{Inos: inos}, "")
		w.collect()
		w.expect(0, unlinked+1)
	})
}

// Space is freed while the namespace is down.
func TestNamespaceIsDown(t *testing.T) {
	inWorld(t, dataformat.Current, func(w *world) {
		w.write("old")
		replaced := w.write("new")
		w.Disconnect(9, 1)
		_, _ = w.Collect(w.Context(), w.home) // it may have to find out first
		w.collect()
		w.expect(int64(len("new")), replaced)
	})
}

// PG3: Free waits for no chunk that has only attached or replaced bytes, and leaves what the file has used later.
func TestFree(t *testing.T) {
	inWorld(t, dataformat.Current, func(w *world) {
		w.write("secret")
		w.fragment()
		emptied := w.do(w.home, contents.Truncate{Ino: w.file}, "").Timestamp
		w.write("old")
		w.write("new")
		began := time.Now()
		must(w, w.Free(w.Context(), w.file, emptied))
		if took := time.Since(began); took > time.Second {
			w.Errorf("Free has waited for %v", took)
		}
		w.expect(int64(len("old")+len("new")), emptied)
	})
}

// A small overwrite causes no round of its own.
func TestSmallRangesAreGathered(t *testing.T) {
	inWorld(t, dataformat.Current, func(w *world) {
		w.write("old")
		replaced := w.write("new")
		remaining, err := w.Collect(w.Context(), w.home)
		if err != nil || !remaining {
			w.Errorf("Collect returns %v, %v", remaining, err)
		}
		w.expect(int64(len("old")+len("new")), 0)
		w.collect()
		w.expect(int64(len("new")), replaced)
	})
}

// Free does not take stored bytes from a writer that may still attach them. The writer would repeat its write out
// of order.
func TestFreeWaitsForWriter(t *testing.T) {
	inWorld(t, dataformat.Current, func(w *world) {
		abandoned := w.store("secret")
		slow := w.store("kept")
		by := w.do(w.home, contents.Truncate{Ino: w.file}, "").Timestamp
		freed := make(chan error)
		go func() { freed <- w.Free(w.Context(), w.file, by) }()
		time.Sleep(contents.ChunkTerm / 2)
		w.do(w.home, contents.Write{Ino: w.file, Attached: slow}, "")
		must(w, <-freed)
		if w.Physical() <= abandoned.Expires {
			w.Error("Free has not waited for the term of the chunk")
		}
		w.expect(int64(len("kept")), 0)
	})
}

// PG3: Free does not return while the group of a replaced range is down.
func TestFreeWaitsForGroup(t *testing.T) {
	inWorld(t, dataformat.Current, func(w *world) {
		w.write("old")
		replaced := w.write("new")
		w.Disconnect(9, 3)
		ctx, cancel := context.WithTimeout(w.Context(), time.Minute)
		defer cancel()
		if err := w.Free(ctx, w.file, replaced); errs.KindOf(err) != errs.Interrupted {
			w.Errorf("Free returns %v", err)
		}
		w.Reconnect(9, 3)
		must(w, w.Free(w.Context(), w.file, replaced))
		w.expect(int64(len("new")), replaced)
	})
}

// After an upgrade, the collector of a shard with old chunks begins their dated history. Later overwrites are exact.
func TestCollectorAfterUpgrade(t *testing.T) {
	inWorld(t, dataformat.Striping, func(w *world) {
		w.write("old")
		w.Collector.Router.UseFormat(dataformat.EndTimes)
		_, err := w.Collect(w.Context(), w.other)
		must(w, err)
		replaced := w.write("new")
		w.collect()
		w.expect(int64(len("new")), replaced)
		if until := contents.UndatedUntil(w.Replica(3).Index.At(w.other, hlc.Latest)); until == 0 || until >= replaced {
			w.Errorf("history is undated until %d, and the overwrite was at %d", until, replaced)
		}
	})
}
