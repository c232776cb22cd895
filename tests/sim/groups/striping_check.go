package groups

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// files is the model of a shard: the bytes of each file. It knows nothing of extents and chunks. Neither
// the map nor the bytes change once an effect has them.
type files map[ids.Ino][]byte

// with returns the model after a change of one file.
func (f files) with(ino ids.Ino, data []byte) files {
	changed := files{}
	maps.Copy(changed, f)
	changed[ino] = data
	return changed
}

// resized returns a copy of a file with another size.
func resized(file []byte, size int64) []byte {
	b := make([]byte, size)
	copy(b, file)
	return b
}

// write returns the model after a write.
func (f files) write(ino ids.Ino, off int64, data []byte) files {
	b := resized(f[ino], max(int64(len(f[ino])), off+int64(len(data))))
	copy(b[off:], data)
	return f.with(ino, b)
}

// part returns up to length bytes of a file from an offset on.
func (f files) part(ino ids.Ino, off, length int64) []byte {
	size := int64(len(f[ino]))
	return f[ino][min(off, size):min(off+length, size)]
}

// apply returns the model after an operation that has succeeded with a result. source is what a Clone reads.
func (f files) apply(o *operation, result []byte, source files) files {
	switch op, _ := contents.Decode(o.op); op := op.(type) {
	case contents.Write:
		return f.write(op.Ino, op.Off, o.data)
	case contents.Append:
		return f.write(op.Ino, int64(len(f[op.Ino])), o.data)
	case contents.WriteMany:
		b := f[op.Ino]
		last := op.Parts[len(op.Parts)-1]
		b = resized(b, max(int64(len(b)), last.Off+last.Len))
		data := o.data
		for _, p := range op.Parts {
			data = data[copy(b[p.Off:][:p.Len], data):]
		}
		return f.with(op.Ino, b)
	case contents.Truncate:
		return f.with(op.Ino, resized(f[op.Ino], op.Size))
	case contents.PunchHole:
		punched := f.with(op.Ino, slices.Clone(f[op.Ino]))
		clear(punched.part(op.Ino, op.Off, op.Len))
		return punched
	case contents.Drop:
		return f.with(op.Inos[0], nil)
	case contents.Clone:
		if copied, _ := contents.DecodeLength(result); copied > 0 {
			return f.write(op.Dst, op.DstOff, source.part(op.Src, op.SrcOff, copied))
		}
	}
	return f
}

// noteEffect is called for the first execution of an operation. op is what the group has got, state
// is the shard afterwards, and source is nil unless the operation is a copy.
func (y *striping) noteEffect(e *effect, op, result []byte, state, source index.Reader) {
	if e.op.sub == ids.Namespace {
		decoded, _ := namespace.Decode(e.op.op)
		if _, thins := decoded.(retain.Thin); thins {
			y.thinned = max(y.thinned, e.at)
		}
		return
	}
	if e.kind == errs.IO && !y.hasLostData() {
		fail("GS47: %v fails with %v", e, e.kind)
	}
	if e.kind != errs.OK {
		return
	}
	decoded, _ := contents.Decode(op)
	var copied files
	if clone, ok := decoded.(contents.Clone); ok {
		copied = y.head(source, clone.From.Shard).files
	}
	e.files = e.prev.files.apply(e.op, result, copied)
	y.noteAttachments(e, state)
	if a := contents.AttachmentOf(decoded); a.Len > 0 {
		y.disturb(contents.FileRange{Ino: decoded.Footprint().Written, ChunkRange: a.ChunkRange}, e.at, 16)
	}
}

// hasLostData reports whether a group may have lost operations that were durable.
func (y *striping) hasLostData() bool { return y.loss.forGood() }

// A fileRead is a call of stripe.Reader.Read.
type fileRead struct {
	ino         ids.Ino
	off, length int64
	found       []byte
	err         error
}

// readFile reads all or a part of some file in a state of sub.
func (w *worker) readFile(sub ids.Subgroup, state index.Reader) fileRead {
	r := fileRead{ino: fileIn(w.rng, sub), length: 2 * stripedBytes}
	if w.rng.IntN(2) == 0 {
		r.off = w.rng.Int64N(stripedBytes)
		r.length = 1 + w.rng.Int64N(stripedBytes/2)
	}
	buf := bytes.Repeat([]byte{0xdf}, int(r.length)) // so that a hole must be cleared
	n, err := w.reader.Read(context.Background(), state, r.ino, r.off, buf)
	w.c.note(w.id, "reads %d bytes at offset %d of file %d: %v", n, r.off, r.ino, err)
	r.found = buf[:n]
	r.err = err
	return r
}

// matches reports whether the read has found the model's bytes after an effect.
func (r fileRead) matches(e *effect) bool {
	return r.err == nil && bytes.Equal(r.found, e.files.part(r.ino, r.off, r.length))
}

// reject fails the run for a read that should have shown an effect, unless the read has reported a real loss.
func (y *striping) reject(w *worker, r fileRead, e *effect) {
	if kind := errs.KindOf(r.err); (kind == errs.Lost || kind == errs.IO) && y.hasLostData() {
		y.lostReads++
		return
	}
	what := fmt.Sprintf("GS47: the read of file %d at offset %d on %s", r.ino, r.off, name(w.id))
	if r.err != nil {
		fail("%s fails: %v", what, r.err)
	}
	want := e.files.part(r.ino, r.off, r.length)
	same := 0
	for same < min(len(want), len(r.found)) && want[same] == r.found[same] {
		same++
	}
	fail("%s has %d bytes, and the model %d at depth %d; %d agree, and then come %.8x instead of %.8x",
		what, len(r.found), len(want), e.depth, same, r.found[same:], want[same:])
}

// sample reads a file in a state, and compares it with the model at the head of that state (GS47). The
// checks of GS3 and GS4 decide whether the head is the right one.
func (y *striping) sample(w *worker, of *read, state index.Reader) {
	before := y.head(state, of.sub)
	r := w.readFile(of.sub, state)
	after := y.head(state, of.sub) // another one only if a crash has changed the state; see doubtful
	w.check(state.Err(), "a read")
	if !r.matches(before) && !r.matches(after) && !y.mayBeDiscarded(of.sub, of.at) {
		y.reject(w, r, before)
	}
}

// mayBeDiscarded reports whether garbage collection may have deleted rows of a state.
func (y *striping) mayBeDiscarded(sub ids.Subgroup, at hlc.Timestamp) bool {
	return at < y.thinned && slices.ContainsFunc(y.effects, func(e *effect) bool {
		return e.op != nil && e.op.sub == sub && e.at > at
	})
}

// readApplied reads a file in the newest state that the router knows, as a mount does under a lease. The
// result must be from a state that has all that the mount has seen.
func (y *striping) readApplied(w *worker, sub ids.Subgroup) {
	state := w.router.Applied(index.NewScope(context.Background()), sub)
	oldest := y.head(state, sub)
	r := w.readFile(sub, state)
	w.check(state.Err(), "a read")
	possible := func(e *effect) bool {
		return e.op != nil && e.op.sub == sub && e.kind == errs.OK && r.matches(e) &&
			(e.depth >= oldest.depth || y.crashed(oldest.executed, y.clock))
	}
	empty := r.matches(y.effects[sub]) && (oldest.depth == 0 || y.crashed(oldest.executed, y.clock))
	if !empty && !slices.ContainsFunc(y.effects, possible) && !y.mayBeDiscarded(sub, oldest.at) {
		y.reject(w, r, oldest)
	}
}

// holder returns the index of some replica that has a shard, or nil.
func (y *striping) holder(sub ids.Subgroup) *index.Index {
	g := y.registry.layout.OwnerOf(sub)
	for _, id := range y.replicasOf(g) {
		if p := y.node(id).process; p != nil {
			if r := p.replica(g); r != nil && r.Engine.Serving() && r.State(sub).Readable() {
				return r.Index
			}
		}
	}
	return nil
}

// shardIndexes has an index for each data shard.
type shardIndexes [dataShards + 1]*index.Index

// holders waits until each data shard has a replica that serves, and checks the rows of that replica.
func (y *striping) holders() (all shardIndexes) {
	found := func() bool {
		for sub := ids.Subgroup(1); sub <= dataShards; sub++ {
			all[sub] = y.holder(sub)
		}
		return !slices.Contains(all[1:], nil)
	}
	if !found() && !y.runFor(settleTime, found) {
		fail("GS7: a shard has no replica that serves")
	}
	for sub := ids.Subgroup(1); sub <= dataShards; sub++ {
		contents.Check(all[sub].At(sub, hlc.Latest), func(problem string) { fail("GS49: shard %d: %s", sub, problem) })
	}
	return all
}

// finish checks the final state, and then that the deletion of all files leaves nothing. y may be nil.
func (y *striping) finish() {
	if y == nil {
		return
	}
	all := y.holders()
	if !y.hasLostData() {
		y.checkRemoteExtents(all)
		checkChunks(all)
	}
	y.deleteFiles()
	for end := y.now() + settleTime; y.leftover(y.holders()) != nil; y.runFor(50*time.Millisecond, nil) {
		if y.now() > end {
			fail("GS50: after the deletion of all files, %v", y.leftover(y.holders()))
		}
		y.ageChunks()
	}
}

// maxCheckedStates bounds the states of one shard that checkRemoteExtents examines. Each costs a scan of all
// versions, so the rare run with thousands of states would take longer than a hundred others.
const maxCheckedStates = 200

// checkRemoteExtents checks that the chunks have the bytes of each retained state of each shard, from the first
// moment of that state to the last (SP1).
func (y *striping) checkRemoteExtents(all shardIndexes) {
	for sub := ids.Subgroup(1); sub <= dataShards; sub++ {
		until := hlc.Latest
		head := y.head(all[sub].At(sub, until), sub)
		stride := 1 + head.depth/maxCheckedStates
		for e := head; e.at > y.thinned || until == hlc.Latest; e = e.prev {
			if (head.depth-e.depth)%stride == 0 {
				checkState(all, sub, e.at, until)
			}
			if e.prev == nil {
				break
			}
			until = e.at - 1
		}
	}
}

// checkState checks the remote extents of the state that a shard has had from one time until another.
func checkState(all shardIndexes, sub ids.Subgroup, from, until hlc.Timestamp) {
	contents.Extents(all[sub].At(sub, from), 0, math.MaxUint64, func(x contents.Extent, current bool) bool {
		if current && x.IsRemote() {
			checkStored(all, x, from)
			checkStored(all, x, until)
		}
		return true
	})
}

func checkStored(all shardIndexes, x contents.Extent, at hlc.Timestamp) {
	sub := x.Chunk.Shard
	contents.MapChunk(contents.HistoricalReader(all[sub], sub, at), x.Ino, x.Remote(), func(p contents.Piece) bool {
		if p.Hole {
			fail("GS48: SP1: at %v, file %d has %+v at offset %d, but the chunk lacks offset %d",
				time.Duration(at-epoch), x.Ino, x.Remote(), x.FileOff, p.FileOff)
		}
		return true
	})
}

// checkChunks checks that the home shards know of all bytes in chunks (SP2).
func checkChunks(all shardIndexes) {
	var known []contents.FileRange
	for sub := ids.Subgroup(1); sub <= dataShards; sub++ {
		state := all[sub].At(sub, hlc.Latest)
		contents.Unattached(state, 0, math.MaxUint64, func(u contents.UnattachedRange) bool {
			known = append(known, u.FileRange)
			return true
		})
		contents.Extents(state, 0, math.MaxUint64, func(x contents.Extent, _ bool) bool {
			if x.IsRemote() {
				known = append(known, contents.FileRange{Ino: x.Ino, ChunkRange: x.Remote()})
			}
			return true
		})
	}
	for sub := ids.Subgroup(1); sub <= dataShards; sub++ {
		contents.ChunkRanges(all[sub].At(sub, hlc.Latest), sub, 0, math.MaxUint64, func(r contents.FileRange) bool {
			if unknown := subtract([]contents.FileRange{r}, known); len(unknown) > 0 {
				fail("GS48: SP2: shard %d stores %+v, of which the home shard does not know", sub, unknown)
			}
			return true
		})
	}
}

// deleteFiles makes a node delete all files, and prune their extents.
func (y *striping) deleteFiles() {
	var done bool
	var w *worker
	for end := y.now() + settleTime; !done; y.runFor(20*time.Millisecond, nil) {
		if y.now() > end {
			fail("GS7: the deletion of the files does not finish")
		}
		if m := y.running[y.nodes[0]]; w == nil || w.mount != m {
			w = m.newWorker()
			m.spawn(func() {
				w.deleteFiles()
				done = true
			})
		}
	}
}

func (w *worker) deleteFiles() {
	for ino := ids.RootIno; ino <= lastFileOfWorkers(); ino++ {
		sub := ids.ShardOf(ino, dataShards)
		w.finish(w.submit(sub, contents.Drop{Inos: []ids.Ino{ino}}.Encode(), nil, false))
		for contents.HasGarbage(w.router.Applied(index.NewScope(context.Background()), sub)) {
			w.finish(w.submit(sub, contents.Prune{}.Encode(), nil, false))
		}
	}
}

// leftover describes some trace of a file in the current rows, if there is any (GS50).
func (y *striping) leftover(all shardIndexes) (err error) {
	for sub := ids.Subgroup(1); sub <= dataShards; sub++ {
		state := all[sub].At(sub, hlc.Latest)
		found := func(x contents.Extent, _ bool) bool {
			err = cmp.Or(err, fmt.Errorf("shard %d has the extent %+v", sub, x))
			return false
		}
		contents.Extents(state, 0, math.MaxUint64, found)
		contents.ChunkExtents(state, 0, math.MaxUint64, found)
		contents.Unattached(state, 0, math.MaxUint64, func(u contents.UnattachedRange) bool {
			err = cmp.Or(err, fmt.Errorf("shard %d has the unattached range %+v", sub, u.FileRange))
			return false
		})
		if reserved := contents.Reserved(state, stripedQuota); reserved != 0 {
			err = cmp.Or(err, fmt.Errorf("shard %d has reserved %d bytes", sub, reserved))
		}
	}
	return err
}
