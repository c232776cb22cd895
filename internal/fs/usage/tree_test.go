package usage

import (
	"maps"
	"math/rand/v2"
	"testing"
	"time"

	"dfs/internal/fs/budget"
	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/tests/testenv"
)

func (w *world) wantDu(what string, q Query, want map[string]size) {
	w.Helper()
	if got := w.du(q); !maps.Equal(got, want) {
		w.Errorf("%s:\n got %v\nwant %v", what, got, want)
	}
}

func TestTree(t *testing.T) {
	w := newWorld(t)
	w.mkdir(ann, "/a", "/a/gone", "/b", "/empty")
	w.write(ann, "/a/f", 4*mib)
	w.write(ann, "/a/f", 1*mib)
	w.write(ann, "/a/gone/g", 8*mib)
	w.write(ann, "/a/original", 16*mib)
	w.write(ann, "/b/copy", 0)
	w.data(contents.Clone{Src: w.ino("/a/original"), Dst: w.ino("/b/copy"), Len: 16 * mib}, 0)
	w.must(namespace.Link{Ino: w.ino("/a/f"), Parent: w.ino("/b"), Name: "link"})
	w.remove("/a/gone/g", "/a/gone")

	q := w.query(Root, "/")
	w.wantDu("all", q, map[string]size{".": {20, 9}, "a": {20, 9}, "a/gone (deleted)": {0, 8}, "b": {}, "empty": {}})
	w.wantDu("shared data counts where it is asked for", w.query(Root, "/b"), map[string]size{".": {20, 1}})
	w.must(namespace.Unlink{Parent: w.ino("/a"), Name: "original"}) // it may still be open
	q.Depth = 1
	w.wantDu("what a copy has is not history", q, map[string]size{".": {20, 9}, "a": {4, 9}, "b": {16, 0}, "empty": {}})

	q = w.query(Root, "/a")
	q.Name, q.Files = []byte("gone"), true
	w.wantDu("a deleted directory", q, map[string]size{". (deleted)": {0, 8}, "g (deleted)": {0, 8}})
	q.Name = []byte("f")
	w.wantDu("a file", q, map[string]size{".": {4, 1}})
	for _, name := range []string{"never", ".."} {
		q.Name = []byte(name)
		if _, err := w.graph(Root, 0).Tree(t.Context(), q); errs.KindOf(err) != errs.NotFound {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// The bytes of a chunk count once, for the chunk's file. They are live until the chunk has lost them.
func TestTreeFollowsChunks(t *testing.T) {
	w := newWorld(t)
	w.mkdir(ann, "/a", "/b")
	w.write(ann, "/a/f", mib)
	ino := w.ino("/a/f")
	w.data(contents.OpenChunk{Ino: ino, Shard: shard, Size: 8 * mib}, 0)
	stored := contents.ChunkRange{Chunk: contents.Chunk{Shard: shard, Opened: w.now}, Len: 2 * mib}
	w.data(contents.WriteChunk{Ino: ino, Chunk: stored.Chunk}, 2*mib)
	w.data(contents.Write{Ino: ino, Off: mib, Attached: contents.Attachment{ChunkRange: stored, Expires: stored.Chunk.Expires()}}, 0)
	w.wantDu("attached", w.query(Root, "/"), map[string]size{".": {3, 0}, "a": {3, 0}, "b": {}})

	stored.Len = mib
	w.data(contents.PunchHole{Ino: ino, Off: mib, Len: mib}, 0)
	w.now += hlc.Timestamp(contents.ChunkTerm)
	w.data(contents.PunchChunks{Ranges: []contents.FileRange{{Ino: ino, ChunkRange: stored}}}, 0)
	w.wantDu("freed", w.query(Root, "/a"), map[string]size{".": {2, 1}})
}

// The saving is what the retained bytes of a record would take, less what the record takes.
func TestTreeSaves(t *testing.T) {
	w := newWorld(t)
	w.write(ann, "/text", 4*mib)
	w.compressed = map[uint64]int64{uint64(w.now): mib}
	w.write(ann, "/text", mib)
	w.write(ann, "/noise", 8*mib)
	w.compressed[uint64(w.now)] = 8 * mib
	w.data(contents.Clone{Src: w.ino("/text"), Dst: w.ino("/noise"), Len: 4 * mib}, 0)
	top := check(w.graph(Root, 0).Tree(t.Context(), w.query(Root, "/"))).Entries[0]
	if top.Saved != 3*mib {
		t.Errorf("got %+v", top)
	}
}

func TestTreeHides(t *testing.T) {
	w := newWorld(t)
	w.mkdir(ann, "/closed", "/opened", "/opened/secret", "/public", "/public/gone", "/public/in")
	w.chmod("/closed", 0o700)
	w.chmod("/opened", 0o700)
	for _, p := range []string{"/closed/f", "/opened/secret/f", "/public/gone/f", "/public/key"} {
		w.write(ann, p, mib)
	}
	w.chmod("/public/key", 0o600)
	w.remove("/opened/secret/f", "/opened/secret", "/public/gone/f", "/public/gone", "/public/key")
	w.chmod("/opened", 0o755)
	w.wantDu("another user", w.query(user(bob), "/"), map[string]size{
		".": {0, 1}, "opened": {}, "public": {0, 1}, "public/gone (deleted)": {0, 1}, "public/in": {},
	})
	if got := w.du(w.query(user(ann), "/"))["."]; got != (size{1, 3}) {
		t.Errorf("the owner sees %v", got)
	}
	if _, err := NewFinder(w.names(), w.query(user(bob), "/closed")); errs.KindOf(err) != errs.AccessDenied {
		t.Errorf("a closed directory: %v", err)
	}

	w.must(w.renameOp("/opened", "/public/in/opened"))
	q := w.query(Root, "/public/in")
	q.Root, q.Base = q.Dir, q.Dir
	w.wantDu("a mount of a subdirectory", q, map[string]size{".": {}, "opened": {}})
	q.Dir = w.ino("/public")
	if _, err := NewFinder(w.names(), q); errs.KindOf(err) != errs.NotFound {
		t.Errorf("a directory above the root: %v", err)
	}
}

// The shares of random writes and clones add up to the bytes that were written.
func TestBytesCountOnce(t *testing.T) {
	for seed := range testenv.Seeds(t, 1, 5) {
		testBytesCountOnce(t, rand.New(rand.NewPCG(seed, 0)))
	}
}

func testBytesCountOnce(t *testing.T, rng *rand.Rand) {
	w := newWorld(t)
	var files []ids.Ino
	for _, p := range []string{"/a", "/b", "/c"} {
		w.write(ann, p, 0)
		files = append(files, w.ino(p))
	}
	var written int64
	for range 300 {
		dst, src, off, length := files[rng.IntN(3)], files[rng.IntN(3)], rng.Int64N(500), 1+rng.Int64N(200)
		if rng.IntN(2) == 0 {
			w.data(contents.Write{Ino: dst, Off: off}, int(length))
			written += length
		} else {
			w.data(contents.Clone{Src: src, Dst: dst, SrcOff: rng.Int64N(500), DstOff: off, Len: length}, 0)
		}
	}
	current := map[[2]int64]bool{}
	for _, ino := range files {
		contents.Map(w.x.At(shard, w.now), ino, 0, contents.MaxSize, func(p contents.Piece) bool {
			for i := int64(0); i < p.Len && !p.Hole; i++ {
				current[[2]int64{int64(p.LSN), p.Off + i}] = true
			}
			return true
		})
	}
	m, all := newMeter(Survey{}, w.x, w.names()), window{end: 1 << 62, limit: 1 << 20}
	m.extents(t.Context(), w.x, shard, nil, all.add)
	all.sort()
	byRecord := map[uint64][]reference{}
	for _, r := range all.refs {
		byRecord[r.lsn] = append(byRecord[r.lsn], r)
	}
	for _, refs := range byRecord {
		for _, s := range divide(refs) {
			m.add(s)
		}
	}
	var total int64
	for _, s := range m.shares {
		total += s.Bytes
	}
	top := check(w.graph(Root, 0).Tree(t.Context(), w.query(Root, "/"))).Entries[0]
	if total != written || top.Live != int64(len(current)) {
		t.Errorf("%d bytes of which %d are live, want %d and %d", total, top.Live, written, len(current))
	}
}

func TestSnapshots(t *testing.T) {
	w := newWorld(t)
	w.write(ann, "/both", 1*mib)
	w.write(ann, "/first", 2*mib)
	w.must(retain.Snapshot{Name: "z", Attr: retain.SnapshotAttr{Mode: namespace.Directory.Mode(), UID: bob}})
	w.write(ann, "/first", 4*mib)
	w.must(retain.Snapshot{Name: "a"})
	w.must(namespace.Unlink{Parent: ids.RootIno, Name: "both"}) // it may still be open
	want := func(what string, want ...size) {
		t.Helper()
		all := w.snapshots(Everything)
		if len(all) != len(want) || string(all[0].Name) != "z" || all[0].UID != bob {
			t.Fatalf("%s: %+v", what, all)
		}
		for i, s := range all {
			if got := (size{s.Exclusive / mib, s.Frees / mib}); got != want[i] {
				t.Errorf("%s: snapshot %s has %v, want %v", what, s.Name, got, want[i])
			}
		}
	}
	want("while the policy retains everything", size{2, 0}, size{})
	w.must(retain.SetPolicy{Policy: retention.Policy{All: time.Second}})
	w.now += hlc.Timestamp(time.Minute)
	w.must(retain.Thin{Now: w.now})
	want("after expiry", size{2, 2}, size{})
	w.must(retain.RemoveSnapshot{Name: "a"})
	w.must(retain.Thin{Now: w.now})
	want("alone", size{3, 3})
}

// A survey and a census agree until files share data; see the package documentation.
func TestSurveyAndCensus(t *testing.T) {
	w := newWorld(t)
	wantCensus := func(mibs int64) {
		t.Helper()
		survey := budget.Survey{Shards: []ids.Subgroup{shard}, Cutoff: w.now, Limit: 1000}
		census := budget.NewCensus(w.x, w.now)
		census.Add(check(survey.Measure(t.Context(), w.x, w.names(), nil)))
		check(0, census.Finish(t.Context()))
		if got := census.Total() / mib; got != mibs {
			t.Errorf("the census has %d MiB of history, want %d", got, mibs)
		}
	}
	w.write(ann, "/original", 4*mib)
	w.write(ann, "/original", 4*mib)
	w.wantDu("an overwritten file", w.query(Root, "/"), map[string]size{".": {4, 4}})
	wantCensus(4)

	w.write(bob, "/copy", 0)
	w.data(contents.Clone{Src: w.ino("/original"), Dst: w.ino("/copy"), Len: 4 * mib}, 0)
	w.write(bob, "/copy", 4*mib)
	w.wantDu("an overwritten copy", w.query(Root, "/"), map[string]size{".": {8, 4}})
	wantCensus(8)
}
