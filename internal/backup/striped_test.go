package backup

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/reclaim"
	"dfs/internal/fs/stripe"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards"
	"dfs/shards/gateway"
)

// submitWrite applies a write. If the model stripes, most writes go through a chunk in some shard.
func (m *model) submitWrite(op contents.Op, data []byte) shards.Result {
	ino := op.Footprint().Written
	if !m.stripes || m.rng.IntN(4) == 0 {
		return m.submit(shardOf(ino), op.Encode(), data)
	}
	r := contents.ChunkRange{Off: m.rng.Int64N(100), Len: int64(len(data))}
	r.Chunk.Shard = ids.Subgroup(1 + m.rng.IntN(dataShards))
	open := contents.OpenChunk{Ino: ino, Shard: r.Chunk.Shard, Size: r.End() + m.rng.Int64N(100)}
	r.Chunk.Opened = m.submit(shardOf(ino), open.Encode(), nil).Timestamp
	m.submit(r.Chunk.Shard, contents.WriteChunk{Ino: ino, Chunk: r.Chunk, Off: r.Off}.Encode(), data)
	if m.rng.IntN(4) == 0 {
		m.freeChunks()
	}
	attached := contents.Attachment{ChunkRange: r, Expires: r.Chunk.Expires()}
	return m.submit(shardOf(ino), contents.Attach(op.Encode(), attached), nil)
}

// submitClone applies a copy, with the chunks that it needs.
func (m *model) submitClone(op contents.Clone) shards.Result {
	if m.stripes {
		r := m.Router(1)
		rows := m.owner(op.From.Shard).Index.At(op.From.Shard, hlc.Latest)
		var past contents.Source
		if op.From.At != 0 {
			rows = m.owner(op.From.Shard).Index.At(op.From.Shard, op.From.At)
			past = op.From
		}
		var err error
		op.Copies, err = stripe.NewWriter(stripe.Config{Router: r}).PrepareClone(m.Context(), rows, op, past)
		m.must(err)
	}
	return m.submit(shardOf(op.Dst), op.Encode(), nil)
}

// freeChunks frees the unused ranges of the chunks that have expired.
func (c *cluster) freeChunks() {
	time.Sleep(time.Millisecond)
	for sub := ids.Subgroup(1); sub <= dataShards; sub++ {
		_, err := reclaim.Collector{Router: c.Router(1), Physical: now}.Collect(c.Context(), sub)
		c.must(err)
	}
}

// readStriped fills data with the contents of a file that has remote extents.
func (c *cluster) readStriped(ino ids.Ino, at hlc.Timestamp, data []byte) error {
	r := c.Router(ids.NodeID(c.owner(shardOf(ino)).ID))
	return index.Read(c.Context(), func(ctx index.Scope) error {
		_, err := stripe.NewReader(r, func(context.Context) {}).Read(ctx, r.At(ctx, shardOf(ino), at), ino, 0, data)
		if errs.KindOf(err) == errs.Lost {
			return contents.ErrLost
		}
		return err
	})
}

func query(r index.Reader, readData gateway.ReadData, request, p []byte) (int, error) {
	q, err := contents.DecodeRequest(request)
	if err != nil {
		return 0, err
	}
	return q.Serve(r, p, readData)
}

// writeToChunk is model.write through a chunk.
func (m *model) writeToChunk(name string, off int, data []byte) {
	f := m.files()[name]
	r := contents.ChunkRange{Chunk: contents.Chunk{Shard: shardOf(f.ino)%dataShards + 1}, Len: int64(len(data))}
	open := contents.OpenChunk{Ino: f.ino, Shard: r.Chunk.Shard, Size: r.Len}
	r.Chunk.Opened = m.submit(shardOf(f.ino), open.Encode(), nil).Timestamp
	m.submit(r.Chunk.Shard, contents.WriteChunk{Ino: f.ino, Chunk: r.Chunk}.Encode(), data)
	op := contents.Write{Ino: f.ino, Off: int64(off), Attached: contents.Attachment{ChunkRange: r, Expires: r.Chunk.Expires()}}
	m.set(m.submit(shardOf(f.ino), op.Encode(), nil).Timestamp, name, file{f.ino, overwritten(f.data, off, data)})
}

// BA1, O11: before a round, the cluster has collected the rows that no moment shows: an extent of a chunk that was
// split since, and those of a removed file. Each moment of the round can still be extracted and restored. So can
// the history of a moment at which some ranges were detached, but not yet retired.
func TestRowsThatEndEarly(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.startBackup(settings)
		m.sync(false)
		name := m.create()
		removed := m.create()
		m.writeToChunk(name, 0, m.random(3000))
		m.writeToChunk(name, 3000, m.random(1000))
		m.write(removed, 0, m.random(100))
		m.removeOpen(removed)
		m.submitWrite(contents.Write{Ino: m.open[0].Ino, Off: 100}, m.random(100))
		m.write(name, 1000, m.random(100))
		m.write(name, 3000, m.random(1000))
		m.write(name, 2000, m.random(100))
		m.closeRemoved()
		m.freeChunks()
		m.pass(time.Second)
		m.collect()
		m.write(name, 0, m.random(100))
		m.sync(false)
		for _, moment := range m.moments[1:] {
			if result, err := m.checkExtracted(open(m.store), moment.at); err != nil || len(result.LostFiles) > 0 {
				t.Fatalf("the moment %d is not whole: %+v, %v", moment.at, result, err)
			}
			restored, result, err := restore(t, open(m.store), moment.at, 3)
			if m.must(err); len(result.Damage)+len(result.LostFiles)+result.LostHistory > 0 {
				t.Fatalf("restored to %d: %+v", moment.at, result)
			}
			restored.freeChunks()
			restored.collect()
			m.checkRestored(restored, moment.at, false)
		}
	})
}

// BA1: a mount of a backup lists the ranges that the cluster had lost with the group of their chunk.
func TestMountListsLostRanges(t *testing.T) {
	var m *model
	var name string
	simulate(t, func(t *testing.T, simulated *model) {
		m = simulated
		name = m.create()
		ino := m.files()[name].ino
		open := contents.OpenChunk{Ino: ino, Shard: 1, Size: 10}
		chunk := contents.Chunk{Shard: 1, Opened: m.submit(shardOf(ino), open.Encode(), nil).Timestamp}
		m.submit(chunk.Shard, contents.WriteChunk{Ino: ino, Chunk: chunk}.Encode(), []byte("kept"))
		attached := contents.Attachment{ChunkRange: contents.ChunkRange{Chunk: chunk, Len: 10}, Expires: chunk.Expires()}
		m.submit(shardOf(ino), contents.Write{Ino: ino, Off: 100, Attached: attached}.Encode(), nil)
		m.startBackup(settings)
		m.sync(false)
	})
	// os.Open would poll the file, and the Go runtime cannot serve that request while it waits in epoll_ctl.
	fd, err := unix.Open(filepath.Join(mountBackup(t, m.store, 0), name), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	f := os.NewFile(uintptr(fd), name)
	defer f.Close()
	want := []mountcall.Range{{Off: 104, Len: 6}}
	if got, err := mountcall.LostRanges(f); err != nil || !slices.Equal(got, want) {
		t.Errorf("the lost ranges are %v, %v; want %v", got, err, want)
	}
}
