package guard

import (
	"testing"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/gateway"
)

// open submits an OpenChunk for the shard that is not the file's home.
func (w *world) open(g *Guard, ino ids.Ino, size int64) (contents.Chunk, errs.Kind) {
	op := contents.OpenChunk{Ino: ino, Shard: 3 - shardOf(ino), Size: size}
	kind := w.submit(g, gateway.Request{Sub: shardOf(ino), Op: op.Encode()})
	return contents.Chunk{Shard: op.Shard, Opened: w.now}, kind
}

func (w *world) writeChunk(g *Guard, ino ids.Ino, chunk contents.Chunk, off int64, size int) errs.Kind {
	op := contents.WriteChunk{Ino: ino, Chunk: chunk, Off: off}
	return w.submit(g, gateway.Request{Sub: chunk.Shard, Op: op.Encode(), Size: size})
}

// GD4, GD5, GD11: a client fills only the recorded chunks of the files that it may write, and frees none.
func TestChunksMustBeRecorded(t *testing.T) {
	w := newWorld(t)
	g := w.guard(false, "/home")
	file := w.inos["/home/f"]
	secret := w.inos["/secret/f"]
	secretChunk, _ := w.open(w.guard(false, "/"), secret, 100)
	chunk, kind := w.open(g, file, 100)
	if kind != errs.OK || w.writeChunk(g, file, chunk, 0, 50) != errs.OK {
		t.Fatalf("an honest write has failed: %v", kind)
	}
	invented := contents.Chunk{Shard: chunk.Shard, Opened: chunk.Opened - 1}
	elsewhere := contents.Chunk{Shard: shardOf(file), Opened: chunk.Opened}
	rest := contents.FileRange{Ino: file, ChunkRange: contents.ChunkRange{Chunk: chunk, Off: 50, Len: 10}}
	hidden := []contents.ChunkRange{{Chunk: contents.Chunk{Shard: chunk.Shard, Opened: secretChunk.Opened}, Len: 10}}
	attach := contents.Append{Ino: file, Attached: contents.Attachment{ChunkRange: rest.ChunkRange}}
	for name, test := range map[string]struct {
		sub  ids.Subgroup
		op   contents.Op
		size int
		want errs.Kind
	}{
		"beyond the end":          {chunk.Shard, contents.WriteChunk{Ino: file, Chunk: chunk, Off: 91}, 10, errs.Stale},
		"an invented chunk":       {chunk.Shard, contents.WriteChunk{Ino: file, Chunk: invented}, 10, errs.Stale},
		"another shard's chunk":   {elsewhere.Shard, contents.WriteChunk{Ino: file, Chunk: elsewhere}, 10, errs.Stale},
		"sent to another shard":   {elsewhere.Shard, contents.WriteChunk{Ino: file, Chunk: chunk, Off: 50}, 10, errs.Invalid},
		"an unreachable file":     {secretChunk.Shard, contents.WriteChunk{Ino: secret, Chunk: secretChunk}, 10, errs.Stale},
		"opening for such a file": {shardOf(secret), contents.OpenChunk{Ino: secret, Shard: 1, Size: 1}, 0, errs.Stale},
		"opening in no shard":     {shardOf(file), contents.OpenChunk{Ino: file, Shard: testShards + 1, Size: 1}, 0, errs.Invalid},
		"copying such a file":     {chunk.Shard, contents.CopyChunks{Src: secret, Ranges: hidden, To: rest}, 0, errs.Stale},
		"an attachment with data": {shardOf(file), attach, 10, errs.Invalid},
		"punching":                {chunk.Shard, contents.PunchChunks{Ranges: []contents.FileRange{rest}}, 0, errs.AccessDenied},
		"unlinking":               {shardOf(file), contents.Unlinked{Files: []contents.UnlinkedFile{{Ino: file, At: 1}}}, 0, errs.AccessDenied},
		"forgetting":              {shardOf(file), contents.ForgetRanges{Ranges: []contents.FileRange{rest}}, 0, errs.AccessDenied},
	} {
		q := gateway.Request{Access: gateway.AccessSubmit, Sub: test.sub, Op: test.op.Encode(), Size: test.size}
		if _, err := w.check(g, q); errs.KindOf(err) != test.want {
			t.Errorf("%s: got %v, want %v", name, err, test.want)
		}
	}
	for ino, want := range map[ids.Ino]errs.Kind{file: errs.OK, secret: errs.Stale} {
		request := contents.Request{Kind: contents.ForChunks, Ino: ino, Ranges: hidden}
		q := gateway.Request{Access: gateway.AccessQuery, Sub: 3 - shardOf(ino), At: hlc.Latest, Key: request.Encode()}
		if _, err := w.check(g, q); errs.KindOf(err) != want {
			t.Errorf("a read of a chunk of inode %d: got %v, want %v", ino, err, want)
		}
	}
}

// GD11: bytes that a client stores and never attaches count against the file's quota.
func TestChunksAreCharged(t *testing.T) {
	w := newWorld(t)
	g := w.guard(false, "/home")
	file := w.inos["/home/sub/f"]
	const size = 10 << 20 // the quota and its slack have room for one such chunk
	first, kind := w.open(g, file, size)
	if kind != errs.OK || contents.Reserved(w.x.At(shardOf(file), w.now), w.stat(file).Quota) != size {
		t.Fatalf("the first chunk is not reserved: %v", kind)
	}
	if _, kind := w.open(g, file, size); kind != errs.OverQuota {
		t.Errorf("the second chunk: %v", kind)
	}
	if kind := w.writeChunk(g, file, first, 0, 1<<20); kind != errs.OK {
		t.Errorf("a write to the first chunk: %v", kind)
	}

	// A pipelined OpenChunk passes the check before the earlier ones count.
	w.do(shardOf(file), contents.OpenChunk{Ino: file, Shard: first.Shard, Size: size, Quota: w.stat(file).Quota}, 0)
	written := int64(1 << 20)
	for w.writeChunk(g, file, first, written, 1<<20) == errs.OK {
		written += 1 << 20
	}
	if written > maxCredit+1<<20 {
		t.Errorf("the client has written %d bytes although its chunks exceed the quota", written)
	}
}
