package groups

import (
	"bytes"
	"context"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
)

// defragment rewrites some extents of a file as package maintenance does, but whatever their size
// and on any replica. The operation is delayed, so that writes, moves and crashes overtake it.
func (w *worker) defragment() {
	sub := ids.Subgroup(1 + w.rng.IntN(dataShards))
	g, _ := w.router.Locate(sub)
	r := w.replica(g)
	if r == nil || r.State(sub) != group.Owned || !r.Engine.Serving() {
		return
	}
	ino := fileIn(w.rng, sub)
	for range w.rng.IntN(3) {
		w.finish(w.submit(sub, contents.Append{Ino: ino}.Encode(), randomData(w.rng), false))
	}
	if r.State(sub) != group.Owned {
		return
	}
	asOf, move := r.Index.Newest(sub), r.LastMove(sub)
	synced, err := r.Engine.SyncAsync()
	if err != nil {
		return
	}
	w.wake()
	if w.awaitFor(time.Second, synced.Ready); !synced.Ready() {
		return
	}
	if _, err := synced.Wait(context.Background()); err != nil || w.replica(g) != r || !r.Acquire() {
		return
	}
	run := anyRun(r.Index, sub, ino, pick(w.rng, 0, 1000*w.rng.Int64N(6)), 2+w.rng.IntN(4))
	data, err := run.Read(func(ranges []contents.DataRange) error {
		for _, rest := range r.Engine.Data().ReadNearby(ranges) {
			read := r.Engine.Data().ReadDataAsync(rest.LSN, rest.Off, rest.P)
			if !read.Ready() || read.Wait(context.Background()) != nil {
				return errs.Unavailable
			}
		}
		return nil
	})
	r.Release()
	if len(run) < 2 || len(data) > fileBytes || err != nil || r.State(sub) != group.Owned || r.LastMove(sub) != move {
		return
	}
	if e := pick(w.rng, run...); w.rng.IntN(3) == 0 { // only its timestamp gives this write away
		overwrite := bytes.Repeat([]byte{byte(w.rng.Uint32())}, int(e.Len))
		w.finish(w.submit(sub, contents.Write{Ino: ino, Off: e.FileOff}.Encode(), overwrite, false))
	}
	w.sleep(w.c.delay(pick(w.rng, w.c.link, 4*w.s.think)))
	op := contents.Defragment{Ino: run[0].Ino, Off: run[0].FileOff, Extents: len(run), AsOf: asOf}
	call := w.submit(sub, op.Encode(), data, true)
	if w.finish(call); call.result != nil && call.result.kind == errs.OK {
		w.s.defragmented++
	} else {
		w.s.outrun++
	}
}

// anyRun returns up to limit adjacent extents that begin at from or later.
func anyRun(x *index.Index, sub ids.Subgroup, ino ids.Ino, from int64, limit int) (run contents.Run) {
	a, _ := contents.Stat(x.At(sub, hlc.Latest), ino)
	lo, hi := contents.ExtentKey(ino, a.Generation, from), contents.ExtentKey(ino, a.Generation, a.Size)
	x.Live(sub, lo, hi, func(key, value []byte, _ hlc.Timestamp) bool {
		e, _ := contents.DecodeExtent(key, value)
		if e.IsRemote() {
			return len(run) == 0
		}
		if len(run) > 0 && e.FileOff != run[0].FileOff+run.Len() {
			if len(run) > 1 {
				return false
			}
			run = nil
		}
		run = append(run, e)
		return len(run) < limit
	})
	return run
}

// checkDefragment checks an effect, if it is a Defragment, against the state before it (GS18).
func (k *checker) checkDefragment(before index.Reader, e *effect) {
	decoded, _ := contents.Decode(e.op.op)
	op, ok := decoded.(contents.Defragment)
	if !ok || e.op.sub == ids.Namespace {
		return
	}
	old := make([]byte, len(e.op.data))
	if n, _ := contents.Read(before, op.Ino, op.Off, old, k.readData); !bytes.Equal(old[:n], e.op.data) {
		fail("GS18: %v changes the contents of file %d", e, op.Ino)
	}
}
