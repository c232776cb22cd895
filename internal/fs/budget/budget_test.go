package budget

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/tests/testenv"
)

var unlimited = Limit{Bytes: retain.Unlimited}

// churns are ways to produce history in a directory that has the file f.
var churns = map[string]func(w *world, dir, f ids.Ino, i int){
	"overwrite": func(w *world, _, f ids.Ino, _ int) { w.overwrite(f, 1000, 1) },
	"chmod": func(w *world, _, f ids.Ino, i int) {
		w.must(namespace.SetAttr{Ino: f, Valid: namespace.AttrMode, Mode: uint32(i % 0o777)})
	},
	"xattr": func(w *world, _, f ids.Ino, _ int) {
		w.must(namespace.SetXattr{Ino: f, Name: "user.a", Value: make([]byte, 100)})
	},
	"rename": func(w *world, dir, _ ids.Ino, i int) {
		w.must(namespace.Rename{OldParent: dir, OldName: fmt.Sprint(i), NewParent: dir, NewName: fmt.Sprint(i + 1)})
	},
	"create and delete trees": func(w *world, dir, _ ids.Ino, i int) {
		name := fmt.Sprint("tree", i)
		tree := w.create(dir, name, namespace.Directory, 0)
		w.overwrite(w.create(tree, "f", namespace.Regular, 0), 500, 1)
		w.must(namespace.Unlink{Parent: tree, Name: "f"})
		w.must(namespace.Rmdir{Parent: dir, Name: name})
		w.reap()
	},
}

// punch deletes ranges of chunks that have one extent each.
func (w *world) punch(ranges []contents.FileRange) {
	for batch := range slices.Chunk(ranges, contents.StepLimit) {
		w.data(contents.PunchChunks{Ranges: batch}, 0)
		w.data(contents.PunchChunks{Ranges: batch}, 0)
	}
}

// The history of a chunk counts once, and the rest of a chunk's record does not count while it is in use.
func TestCensusFollowsChunks(t *testing.T) {
	w := newWorld(t)
	ino := w.create(ids.RootIno, "f", namespace.Regular, 0)
	w.data(contents.OpenChunk{Ino: ino, Shard: shard, Size: 8 * mib}, 0)
	stored := contents.ChunkRange{Chunk: contents.Chunk{Shard: shard, Opened: w.now}, Len: 2 * mib}
	w.data(contents.WriteChunk{Ino: ino, Chunk: stored.Chunk}, 2*mib)
	w.data(contents.Write{Ino: ino, Attached: contents.Attachment{ChunkRange: stored, Expires: stored.Chunk.Expires()}}, 0)
	stored.Len = mib
	w.data(contents.PunchHole{Ino: ino, Len: mib}, 0)
	w.now += hlc.Timestamp(contents.ChunkTerm)
	w.punch([]contents.FileRange{{Ino: ino, ChunkRange: stored}})
	census := w.census(0)
	if census.Total()/mib != 1 || census.inodes[ino].inChunks[shard]/mib != 1 {
		t.Errorf("the census has %+v, and %v in chunks", census.Usage, census.inodes[ino].inChunks)
	}
}

// Each group answers for the history that its chunks hold, so that a full disk thins the files that fill it.
func TestChunksCountForTheirGroups(t *testing.T) {
	w := newWorld(t)
	ino := w.create(ids.RootIno, "f", namespace.Regular, 0)
	home := ids.ShardOf(ino, 2)
	census := NewCensus(w.x, 0)
	census.Add(Part{Inodes: []InodePart{{
		Ino: ino, Thinnable: 8 * mib, Steps: [][2]int64{{int64(w.now), 8 * mib}},
		Chunks: map[ids.Subgroup]int64{3 - home: 6 * mib},
	}}})
	if err := census.Finish(t.Context()); err != nil {
		t.Fatal(err)
	}
	parts := census.ByGroup([]ids.Group{3, 1, 2})
	if own, other := parts[ids.Group(home)].Total(), parts[ids.Group(3-home)].Total(); own/mib != 2 || other/mib != 6 {
		t.Errorf("the home group has %d bytes, and the other group %d", own, other)
	}
}

// BU1: churn is bounded, and a quiet file of the same user in the same directory keeps its history.
func TestChurnIsBounded(t *testing.T) {
	const budget = 24 << 10
	for name, churn := range churns {
		for _, scope := range []string{"quota", "cluster"} {
			t.Run(name+"/"+scope, func(t *testing.T) {
				w, limit := newWorld(t), Limit{Bytes: budget}
				dir := w.create(ids.RootIno, "d", namespace.Directory, 0)
				if scope == "quota" {
					limit = unlimited
					w.must(namespace.SetQuota{Dir: dir, Limits: namespace.Limits{History: budget}})
				}
				quiet, f := w.create(dir, "quiet", namespace.Regular, 0), w.create(dir, "0", namespace.Regular, 0)
				then := w.now
				w.overwrite(quiet, 1000, 3)
				var rows []int
				for i := range 750 {
					churn(w, dir, f, i)
					if i%150 == 149 {
						w.enforce(limit, w.now)
						w.sweep(math.MaxInt)
						rows = append(rows, w.rows.Len())
					}
				}
				if got := w.census(w.now).Total(); got > budget || got < budget/4 {
					t.Errorf("%d bytes of history under a budget of %d", got, budget)
				}
				if rows[4] > rows[0]+150 { // the directory's newest generation in the index varies by that much
					t.Errorf("the index keeps growing: %v rows", rows)
				}
				ino, _, err := namespace.Lookup(retain.HistoricalReader(w.x, then), dir, "quiet")
				if ino != quiet || !w.intact(quiet, then) {
					t.Errorf("the quiet file lost its history: inode %d, %v", ino, err)
				}
			})
		}
	}
}

// BU1: spreading history over many files does not shift the cost to a user with one large file.
func TestHeaviestUserPays(t *testing.T) {
	w := newWorld(t)
	quiet := w.create(ids.RootIno, "quiet", namespace.Regular, 1)
	then := w.now
	w.overwrite(quiet, mib, 5)
	for i := range 50 {
		w.overwrite(w.create(ids.RootIno, fmt.Sprint(i), namespace.Regular, 2), mib, 2)
	}
	w.enforce(Limit{Bytes: 10 * mib}, w.now)
	if total := w.census(w.now).Total(); total > 10*mib || !w.intact(quiet, then) {
		t.Errorf("%d bytes of history; quiet file intact: %t", total, w.intact(quiet, then))
	}
}

func TestSplitExtentsCountOnce(t *testing.T) {
	w := newWorld(t)
	f := w.create(ids.RootIno, "db", namespace.Regular, 0)
	w.overwrite(f, mib, 1)
	for page := range int64(64) {
		w.data(contents.Write{Ino: f, Off: page * 8192}, 8192)
	}
	if got := w.census(w.now).Total(); got < mib/2 || got > mib*6/10 {
		t.Errorf("overwriting 512 KiB made %d bytes of history", got)
	}
}

// BU3: a producer is refused only while its snapshots exceed a hard budget.
func TestSnapshotsRefuseTheirProducer(t *testing.T) {
	w := newWorld(t)
	heavy, quiet := w.create(ids.RootIno, "a", namespace.Regular, 1), w.create(ids.RootIno, "b", namespace.Regular, 2)
	for i := range 5 {
		w.overwrite(heavy, mib, 1)
		w.overwrite(quiet, 100, 1)
		w.must(retain.Snapshot{Name: fmt.Sprint(i)})
	}
	create := func(hard bool, uid uint32, want errs.Kind) {
		t.Helper()
		w.enforce(Limit{Bytes: 4 * mib, Hard: hard}, w.now)
		op := namespace.Create{Parent: ids.RootIno, Name: fmt.Sprint(int64(w.now)), Mode: 0o100644, UID: uid}
		if got, _ := w.do(op); got != want {
			t.Errorf("create by uid %d: %v, want %v", uid, got, want)
		}
	}
	create(false, 1, errs.OK)
	create(true, 1, errs.OverQuota)
	create(true, 2, errs.OK)
	w.must(namespace.Unlink{Parent: ids.RootIno, Name: "a"})
	w.must(retain.RemoveSnapshot{Name: "0"})
	create(true, 1, errs.OK)
}

// BU3: writes that each leave one byte of a block in use are refused; writes of one byte are not.
func TestFragments(t *testing.T) {
	for size, want := range map[int]bool{4096: true, 1: false} {
		w := newWorld(t)
		w.must(namespace.SetQuota{Dir: ids.RootIno, Limits: namespace.Limits{History: 8 << 10}})
		f := w.create(ids.RootIno, "f", namespace.Regular, 0)
		inode, _ := namespace.Stat(w.names(), f)
		for off := range int64(200) {
			w.data(contents.Write{Ino: f, Off: off, Quota: inode.Quota}, size)
		}
		w.enforce(unlimited, w.now)
		w.enforce(unlimited, w.now)
		if namespace.Refused(w.names(), &inode) != want {
			t.Errorf("writes of %d bytes: refused is %t", size, !want)
		}
		w.data(contents.Truncate{Ino: f}, 0)
		w.enforce(unlimited, w.now)
		if namespace.Refused(w.names(), &inode) {
			t.Error("still refused after the file was emptied")
		}
	}
}

// BU3: the same holds for chunks, in however many files they are. A part of the census has room for 8 files.
func TestFragmentsInChunks(t *testing.T) {
	const files, blocks = 20, 10
	for size, want := range map[int]int64{4096: files * blocks * 4095, 1: 0} {
		w := newWorld(t)
		w.must(namespace.SetQuota{Dir: ids.RootIno, Limits: namespace.Limits{History: 8 << 10}})
		var inode namespace.Inode
		var unused []contents.FileRange
		for i := range files {
			f := w.create(ids.RootIno, fmt.Sprint(i), namespace.Regular, 0)
			inode, _ = namespace.Stat(w.names(), f)
			w.data(contents.OpenChunk{Ino: f, Shard: shard, Size: blocks * 4096}, 0)
			chunk := contents.Chunk{Shard: shard, Opened: w.now}
			for block := range int64(blocks) {
				used := contents.ChunkRange{Chunk: chunk, Off: block * 4096, Len: 1}
				w.data(contents.WriteChunk{Ino: f, Chunk: chunk, Off: used.Off}, size)
				attached := contents.Attachment{ChunkRange: used, Expires: chunk.Expires()}
				w.data(contents.Append{Ino: f, Quota: inode.Quota, Attached: attached}, 0)
			}
		}
		contents.Unattached(w.x.At(shard, w.now), 0, math.MaxUint64, func(u contents.UnattachedRange) bool {
			unused = append(unused, u.FileRange)
			return true
		})
		w.now += hlc.Timestamp(contents.ChunkTerm)
		w.punch(unused)
		w.data(contents.ForgetRanges{Ranges: unused}, 0)
		w.enforce(unlimited, w.now)
		w.enforce(unlimited, w.now)
		if got := w.census(w.now).Producers[retain.Producer{Quota: inode.Quota}].Fragments; got != want {
			t.Errorf("writes of %d bytes leave %d bytes of fragments, want %d", size, got, want)
		}
		if refused := namespace.Refused(w.names(), &inode); refused != (want > 0) {
			t.Errorf("writes of %d bytes: refused is %t", size, refused)
		}
	}
}

// BU2, BU4, T12: after any mix of thinning, expiry and partial garbage collection, a read is either
// correct or refused.
func TestThinnedIsNeverWrong(t *testing.T) {
	seen := map[retain.Need]int{}
	for seed := range testenv.Seeds(t, 0, 20) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			w, rng := newWorld(t), rand.New(rand.NewPCG(seed, 0))
			policy := retention.Policy{All: 150, Thin: []retention.Tier{{Every: 20, For: 400}}}
			w.must(retain.SetPolicy{Policy: policy})
			for range 10 {
				for range 50 {
					w.randomOp(rng)
				}
				w.enforce(Limit{Bytes: 3000 + rng.Int64N(45000)}, w.now-10)
				w.sweep(rng.IntN(400))
				_, retained := retain.Retained(w.names())
				timestamps := append(retain.SnapshotTimes(w.names()), retain.GetBudget(w.names()).Cutoff)
				protected := len(timestamps)
				for range 20 {
					timestamps = append(timestamps, hlc.Timestamp(rng.Int64N(int64(w.now))))
				}
				for i, at := range timestamps {
					for ino := ids.RootIno; ino < 30; ino++ {
						v := w.compare(ino, retained.First(at))
						seen[v]++
						if i < protected && v != retain.Metadata {
							t.Fatalf("inode %d was thinned at %d", ino, int64(at))
						}
					}
				}
			}
		})
	}
	if len(seen) != 3 {
		t.Errorf("not every visibility was checked: %v", seen)
	}
}

var someNames = []string{"a", "b", "c", "d"}

func (w *world) randomOp(rng *rand.Rand) {
	name := func() string { return someNames[rng.IntN(len(someNames))] }
	pickDir := func() ids.Ino {
		if ino, t, _ := namespace.Lookup(w.names(), ids.RootIno, name()); t == namespace.Directory {
			return ino
		}
		return ids.RootIno
	}
	dir := pickDir()
	ino, t, _ := namespace.Lookup(w.names(), dir, name())
	if t == namespace.Regular && rng.IntN(2) == 0 {
		w.data(contents.Write{Ino: ino, Off: rng.Int64N(500)}, 1+rng.IntN(500))
		return
	}
	ops := []namespace.Op{
		namespace.Create{Parent: dir, Name: name(), Mode: 0o100644, UID: rng.Uint32N(2)},
		namespace.Create{Parent: dir, Name: name(), Mode: 0o100644},
		namespace.Create{Parent: dir, Name: name(), Mode: 0o40755},
		namespace.Unlink{Parent: dir, Name: name()},
		namespace.Link{Ino: ino, Parent: pickDir(), Name: name()},
		namespace.Rmdir{Parent: dir, Name: name()},
		namespace.Rename{OldParent: dir, OldName: name(), NewParent: pickDir(), NewName: name()},
		namespace.SetAttr{Ino: ino, Valid: namespace.AttrMode, Mode: 0o754 + rng.Uint32N(2)},
		namespace.SetXattr{Ino: ino, Name: "user.a", Value: []byte(name())},
		namespace.RemoveXattr{Ino: ino, Name: "user.a"},
		retain.Snapshot{Name: name()},
		retain.RemoveSnapshot{Name: someNames[rng.IntN(2)]},
		retain.Thin{Now: hlc.Latest},
	}
	w.do(ops[rng.IntN(len(ops))])
	if rng.IntN(20) == 0 {
		w.reap()
	}
}

// invisible is the visibility of an inode for which not even retain.Path is readable.
const invisible = retain.Path - 1

// visibility returns the greatest need, up to retain.Metadata, for which an inode is readable.
func (w *world) visibility(ino ids.Ino, at hlc.Timestamp) retain.Need {
	need := retain.Metadata
	for need > invisible && !retain.RulesOf(w.names()).Readable(ino, at, need) {
		need--
	}
	return need
}

// compare checks what is visible of an inode against the model.
func (w *world) compare(ino ids.Ino, at hlc.Timestamp) retain.Need {
	v := w.visibility(ino, at)
	past, model := retain.HistoricalReader(w.x, at), w.model.At(ids.Namespace, at)
	w.compareLinks(ino, at, past, model)
	if v == invisible {
		if _, err := namespace.Stat(past, ino); err == nil {
			w.Fatalf("inode %d is invisible at %d, but can be read", ino, int64(at))
		}
		return v
	}
	describe := func(names, data index.Reader) string {
		n, err := namespace.Stat(names, ino)
		xattr, _ := namespace.GetXattr(names, ino, "user.a")
		text := fmt.Sprint(err, n.Mode, n.UID, n.Parent, xattr)
		if v == retain.Metadata {
			text += fmt.Sprint(n)
			contents.Map(data, ino, 0, mib, func(p contents.Piece) bool { text += fmt.Sprint(p); return true })
		}
		return text
	}
	if got, want := describe(past, w.x.At(shard, at)), describe(model, w.model.At(shard, at)); got != want {
		w.Fatalf("inode %d at %d is %s, want %s", ino, int64(at), got, want)
	}
	for _, name := range someNames {
		got, _, err := namespace.Lookup(past, ino, name)
		if want, _, _ := namespace.Lookup(model, ino, name); got != want && (err == nil || v == retain.Metadata) {
			w.Fatalf("%q in %d at %d is inode %d, want %d", name, ino, int64(at), got, want)
		}
	}
	return v
}

// compareLinks checks that an inode shows only links that it had, and all of those in intact directories.
func (w *world) compareLinks(ino ids.Ino, at hlc.Timestamp, past, model index.Reader) {
	shown := map[string]bool{}
	namespace.Links(past, ino, func(dir ids.Ino, name string) bool {
		shown[fmt.Sprint(dir, "/", name)] = true
		return true
	})
	namespace.Links(model, ino, func(dir ids.Ino, name string) bool {
		link := fmt.Sprint(dir, "/", name)
		if !shown[link] && w.intact(dir, at) {
			w.Fatalf("inode %d at %d lacks the link %s", ino, int64(at), link)
		}
		delete(shown, link)
		return true
	})
	if len(shown) > 0 {
		w.Fatalf("inode %d at %d has links that it did not have: %v", ino, int64(at), shown)
	}
}

// The links of a thinned directory are collected with its entries, although their file keeps its history.
func TestLinksAreCollected(t *testing.T) {
	w := newWorld(t)
	dir := w.create(ids.RootIno, "d", namespace.Directory, 0)
	file := w.create(dir, "0", namespace.Regular, 0)
	const renames = 100
	for i := range renames {
		w.must(namespace.Rename{OldParent: dir, OldName: fmt.Sprint(i), NewParent: dir, NewName: fmt.Sprint(i + 1)})
	}
	stored := func() (links int) {
		w.sweep(1 << 20)
		namespace.EntriesOf(w.x, file, func(namespace.Entry) { links++ })
		return links
	}
	before := stored()
	horizon := retain.InodeHorizon{Ino: dir, Horizon: namespace.NextHorizon(w.x, dir, w.now)}
	w.must(retain.Trim{Cutoff: w.now, Inodes: []retain.InodeHorizon{horizon}})
	if after := stored(); before != renames+1 || after != 1 {
		t.Errorf("%d links are stored before the trim and %d after it, want %d and 1", before, after, renames+1)
	}
}

func TestThrottle(t *testing.T) {
	const tick, perTick = 100 * time.Millisecond, 20 * mib
	written := func(free int64) (sum int64) {
		var throttle Throttle
		grown := int64(0)
		for range 50 {
			engaged := throttle.Observe(grown, free, tick)
			grown = perTick
			if engaged {
				grown = 0
			}
			sum += grown
		}
		return sum
	}
	if got := written(100 << 30); got != 50*perTick {
		t.Errorf("with plenty of space, only %d MiB were written", got/mib)
	}
	if got := written(200 * mib); got < 50*mib || got >= 200*mib {
		t.Errorf("with 200 MiB free, %d MiB were written in 5 s", got/mib)
	}
}

// nestedWorld returns a world in which two quotas with large budgets are inside one of 4 MiB, and a file in each.
func nestedWorld(t *testing.T) (w *world, dirs, files []ids.Ino) {
	w = newWorld(t)
	outer := w.create(ids.RootIno, "outer", namespace.Directory, 0)
	w.must(namespace.SetQuota{Dir: outer, Limits: namespace.Limits{History: 4 * mib}})
	for i, limits := range []namespace.Limits{{History: 100 * mib}, {Files: 100}} {
		dir := w.create(outer, fmt.Sprint(i), namespace.Directory, 0)
		w.must(namespace.SetQuota{Dir: dir, Limits: limits})
		dirs = append(dirs, dir)
		files = append(files, w.create(dir, "f", namespace.Regular, 0))
	}
	return w, dirs, files
}

// BU1: the budget of a quota bounds the sum of those inside it, and the heaviest of them pays.
func TestOuterBudgetThins(t *testing.T) {
	w, _, files := nestedWorld(t)
	then := w.now
	w.overwrite(files[0], mib, 2)
	w.overwrite(files[1], mib, 10)
	w.enforce(unlimited, w.now)
	if total := w.census(w.now).Total(); total > 4*mib || !w.intact(files[0], then) {
		t.Errorf("%d bytes of history; quiet file intact: %t", total, w.intact(files[0], then))
	}
}

// BU1: the budget of a quota covers the history of inner quotas that have been deleted.
func TestOuterBudgetCoversDeletedQuotas(t *testing.T) {
	w := newWorld(t)
	outer := w.create(ids.RootIno, "outer", namespace.Directory, 0)
	w.must(namespace.SetQuota{Dir: outer, Limits: namespace.Limits{History: 4 * mib}})
	outside := w.create(ids.RootIno, "outside", namespace.Directory, 0)
	for round := range 10 {
		inner := w.create([]ids.Ino{outer, outside}[round%2], "inner", namespace.Directory, 0)
		w.must(namespace.SetQuota{Dir: inner, Limits: namespace.Limits{Files: 100}})
		if round%2 == 1 {
			w.must(namespace.Rename{
				OldParent: outside, OldName: "inner", NewParent: outer, NewName: "inner", Flags: namespace.RenameAdmitted,
			})
		}
		sub := w.create(inner, "sub", namespace.Directory, 0)
		w.overwrite(w.create(sub, "f", namespace.Regular, 0), mib, 2)
		w.must(namespace.Unlink{Parent: sub, Name: "f"})
		w.must(namespace.Rmdir{Parent: inner, Name: "sub"})
		w.must(namespace.Rmdir{Parent: outer, Name: "inner"})
		w.reap()
		w.enforce(unlimited, w.now)
		w.sweep(1000)
		if total := w.census(w.now).Total(); total > 4*mib {
			t.Fatalf("%d bytes of history after round %d", total, round)
		}
	}
}

// BU3: snapshots that exceed the budget of a quota refuse all that is inside it.
func TestOuterBudgetRefuses(t *testing.T) {
	w, dirs, files := nestedWorld(t)
	for i := range 6 {
		w.overwrite(files[0], mib, 1)
		w.must(retain.Snapshot{Name: fmt.Sprint(i)})
	}
	create := func(want errs.Kind) {
		t.Helper()
		w.enforce(unlimited, w.now)
		for _, dir := range dirs {
			if got, _ := w.do(namespace.Create{Parent: dir, Name: "new", Mode: 0o100644}); got != want {
				t.Errorf("create in %d: %v, want %v", dir, got, want)
			}
		}
	}
	create(errs.OverQuota)
	w.must(retain.RemoveSnapshot{Name: "0"})
	w.must(retain.RemoveSnapshot{Name: "1"})
	create(errs.OK)
}
