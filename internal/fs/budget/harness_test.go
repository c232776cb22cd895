package budget

import (
	"testing"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

const (
	mib                = 1 << 20
	shard ids.Subgroup = 1
)

// world is a filesystem with one data shard, in which each operation takes one nanosecond.
type world struct {
	*testing.T
	x     *index.Index
	rows  *index.Mem
	model *index.Index // receives the same operations, but is never garbage-collected
	now   hlc.Timestamp
	sizes map[uint64]int64 // data length of each log record, by LSN
}

func newWorld(t *testing.T) *world {
	w := &world{T: t, rows: index.NewMem(), model: index.New(index.NewMem(), index.Config{})}
	w.sizes = map[uint64]int64{}
	w.x = index.New(w.rows, index.Config{})
	w.must(namespace.Init{})
	return w
}

func (w *world) commit(tx *index.Tx) {
	if err := tx.Commit(); err != nil {
		w.Fatal(err)
	}
}

func (w *world) apply(sub ids.Subgroup, fn func(index.Writer)) {
	w.now++
	for _, x := range []*index.Index{w.x, w.model} {
		tx := x.Begin()
		fn(tx.Writer(sub, w.now))
		w.commit(tx)
	}
}

func (w *world) do(op namespace.Op) (kind errs.Kind, body []byte) {
	w.apply(ids.Namespace, func(to index.Writer) { kind, body = namespace.Apply(dataformat.Current, to, w.now, op.Encode()) })
	return kind, body
}

func (w *world) must(op namespace.Op) []byte {
	w.Helper()
	kind, body := w.do(op)
	if kind != errs.OK {
		w.Fatalf("%+v: %v", op, kind)
	}
	return body
}

func (w *world) data(op contents.Op, size int) {
	w.apply(shard, func(to index.Writer) {
		contents.Apply(dataformat.Current, to, w.now, op.Encode(), contents.DataRef{LSN: uint64(w.now), Len: size})
	})
	w.sizes[uint64(w.now)] = int64(size)
}

func (w *world) DataShard(ids.Ino) ids.Subgroup { return shard }
func (w *world) DataLen(lsn uint64) int64       { return w.sizes[lsn] }

func (w *world) names() index.Reader { return w.x.At(ids.Namespace, w.now) }

func (w *world) create(dir ids.Ino, name string, t namespace.Type, uid uint32) ids.Ino {
	op := namespace.Create{Parent: dir, Name: name, Mode: t.Mode() | 0o755, UID: uid}
	res, _ := namespace.DecodeCreateResult(w.must(op))
	return res.Ino
}

func (w *world) overwrite(ino ids.Ino, size, times int) {
	for range times {
		w.data(contents.Write{Ino: ino}, size)
	}
}

// reap deletes all orphans, as the mounts would.
func (w *world) reap() {
	var inos []ids.Ino
	namespace.Orphans(w.names(), 0, func(ino ids.Ino, _ namespace.Orphan) bool {
		inos = append(inos, ino)
		return true
	})
	w.must(namespace.Reap{Inos: inos})
	w.data(contents.Drop{Inos: inos}, 0)
	w.must(namespace.Dropped{Inos: inos})
}

func (w *world) census(cutoff hlc.Timestamp) *Census {
	c := NewCensus(w.x, cutoff)
	for s := (&Survey{Shards: []ids.Subgroup{shard}, Cutoff: cutoff, Limit: 8}); s != nil; {
		part, err := s.Measure(w.Context(), w.x, w.names(), w)
		if err != nil {
			w.Fatal(err)
		}
		c.Add(part)
		s = part.Next
	}
	if err := c.Finish(w.Context()); err != nil {
		w.Fatal(err)
	}
	return c
}

func (w *world) enforce(limit Limit, cutoff hlc.Timestamp) {
	for _, op := range w.census(cutoff).Plan(limit).Ops {
		w.must(op)
	}
}

// sweep garbage-collects up to the given number of rows in each subgroup.
func (w *world) sweep(rows int) {
	f := retain.RulesOf(w.names()).Filter()
	lifetimes := contents.NewLifetimes(w.x)
	for _, sub := range []ids.Subgroup{ids.Namespace, shard} {
		s := w.x.Sweep(sub, func(v index.Version) bool { return f.Keeps(RowOf(lifetimes, sub, v)) })
		for range 2 { // history, then generations
			found, more := s.Next(rows)
			tx := w.x.Begin()
			tx.DeleteRows(found)
			w.commit(tx)
			if !more {
				break
			}
		}
	}
}

func (w *world) intact(ino ids.Ino, at hlc.Timestamp) bool {
	return retain.RulesOf(w.names()).Readable(ino, at, retain.Metadata)
}
