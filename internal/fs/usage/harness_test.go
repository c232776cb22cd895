package usage

import (
	"path"
	"strings"
	"testing"
	"time"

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

	ann, bob uint32 = 1001, 1002
)

// world is a filesystem with one data shard, in which each operation takes a millisecond.
type world struct {
	*testing.T
	x   *index.Index
	now hlc.Timestamp

	compressed map[uint64]int64 // by LSN
}

func (w *world) CompressedLen(lsn uint64) (bytes int64, ok bool) {
	bytes, ok = w.compressed[lsn]
	return bytes, ok
}

func newWorld(t *testing.T) *world {
	w := &world{T: t, x: index.New(index.NewMem(), index.Config{}), now: hlc.Timestamp(1000 * time.Hour)}
	w.must(namespace.Init{})
	return w
}

func check[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func (w *world) apply(sub ids.Subgroup, fn func(index.Writer)) {
	w.now += hlc.Timestamp(time.Millisecond)
	tx := w.x.Begin()
	fn(tx.Writer(sub, w.now))
	check(0, tx.Commit())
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
}

func (w *world) names() index.Reader { return w.x.At(ids.Namespace, w.now) }

// lookup returns the inode at an absolute path, or 0.
func lookup(r index.Reader, p string) ids.Ino {
	ino := ids.RootIno
	for name := range strings.FieldsFuncSeq(p, func(c rune) bool { return c == '/' }) {
		if _, err := namespace.Stat(r, ino); err != nil {
			return 0
		}
		ino, _, _ = namespace.Lookup(r, ino, name)
	}
	return ino
}

func (w *world) ino(p string) ids.Ino { return lookup(w.names(), p) }

func (w *world) createOp(p string, mode, uid uint32) namespace.Create {
	return namespace.Create{Parent: w.ino(path.Dir(p)), Name: path.Base(p), Mode: mode, UID: uid, GID: uid}
}

func (w *world) mkdir(uid uint32, paths ...string) {
	for _, p := range paths {
		w.must(w.createOp(p, namespace.Directory.Mode()|0o755, uid))
	}
}

// write creates a file if necessary, and overwrites its first size bytes.
func (w *world) write(uid uint32, p string, size int) {
	w.must(w.createOp(p, namespace.Regular.Mode()|0o644, uid))
	w.data(contents.Write{Ino: w.ino(p)}, size)
}

func (w *world) chmod(p string, mode uint32) {
	w.must(namespace.SetAttr{Ino: w.ino(p), Valid: namespace.AttrMode, Mode: mode})
}

func (w *world) renameOp(from, to string) namespace.Rename {
	return namespace.Rename{
		OldParent: w.ino(path.Dir(from)), OldName: path.Base(from),
		NewParent: w.ino(path.Dir(to)), NewName: path.Base(to),
	}
}

func (w *world) remove(paths ...string) {
	for _, p := range paths {
		if kind, _ := w.do(namespace.Unlink{Parent: w.ino(path.Dir(p)), Name: path.Base(p)}); kind != errs.OK {
			w.must(namespace.Rmdir{Parent: w.ino(path.Dir(p)), Name: path.Base(p)})
		}
	}
	w.reap()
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

// graph measures with so little memory that it takes several passes.
func (w *world) graph(caller Caller, before hlc.Timestamp) *Graph {
	return w.graphOf(nil, caller, before)
}

func (w *world) graphOf(only *Subtree, caller Caller, before hlc.Timestamp) *Graph {
	s := NewSurvey(w.x, before)
	s.Shards, s.Only = []ids.Subgroup{shard}, only
	part := check(s.measure(w.Context(), w.x, w.names(), w, 8))
	return check(NewGraph(w.Context(), w.x, caller, s, []Part{part}))
}

func (w *world) query(caller Caller, dir string) Query {
	q := Everything
	q.Caller, q.Dir, q.Depth = caller, w.ino(dir), -1
	return q
}

func user(uid uint32) Caller { return Caller{Identified: true, UID: uid, Groups: []uint32{uid}} }

// size is the live and the historical mebibytes of an entry, which hides its metadata.
type size [2]int64

func sizes(tree *Tree) map[string]size {
	all, paths := map[string]size{}, []string{"."}
	for i, e := range tree.Entries {
		if i > 0 {
			paths = append(paths, path.Join(paths[e.Parent], string(e.Name)))
		}
		name := paths[i]
		if e.Deleted {
			name += " (deleted)"
		}
		all[name] = size{e.Live / mib, e.History / mib}
	}
	return all
}

func (w *world) du(q Query) map[string]size {
	return sizes(check(w.graphOf(FindSubtree(w.Context(), w.x, q, 1), q.Caller, 0).Tree(w.Context(), q)))
}

func (w *world) snapshots(q Query) []Snapshot {
	q.Topic = TopicSnapshots
	all := check(NewFinder(w.names(), q)).Snapshots()
	check(0, w.graphOf(FindSubtree(w.Context(), w.x, q, 1), Root, 0).MeasureSnapshots(w.Context(), q, all))
	return all
}

// expire lets some time pass, and enforces the rules.
func (w *world) expire(after time.Duration) Plan {
	w.now += hlc.Timestamp(after)
	plan := check(w.graph(Root, 0).Expire(w.Context(), w.now))
	for _, op := range plan.Ops {
		w.must(op)
	}
	return plan
}

// readable reports whether a path leads to an intact file at a timestamp.
func (w *world) readable(p string, at hlc.Timestamp) bool {
	ino := lookup(retain.HistoricalReader(w.x, at), p)
	return ino != 0 && retain.RulesOf(w.names()).Readable(ino, at, retain.Metadata)
}
