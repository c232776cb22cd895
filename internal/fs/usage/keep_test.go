package usage

import (
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/tests/testenv"
)

func (w *world) keep(uid uint32, dir string, keep time.Duration) {
	w.Helper()
	w.must(retain.SetKeep{Dir: w.ino(dir), UID: uid, Keep: keep})
}

func TestExpiry(t *testing.T) {
	w := newWorld(t)
	w.mkdir(ann, "/s", "/s/hour", "/s/gone", "/other")
	w.keep(0, "/s", 0)
	w.keep(0, "/s/hour", time.Hour)
	files := []string{"/s/f", "/s/hour/f", "/s/gone/f", "/other/f", "/s/open"}
	for _, p := range files {
		w.write(ann, p, mib)
	}
	w.must(retain.Snapshot{Name: "s"})
	snapshot := w.now
	for _, p := range files {
		w.write(ann, p, 2*mib)
	}
	then := w.now
	for _, p := range files {
		w.write(ann, p, 2*mib)
	}
	w.remove("/s/gone/f", "/s/gone")
	open := w.ino("/s/open")
	w.must(namespace.Unlink{Parent: w.ino("/s"), Name: "open"})

	if plan := w.expire(time.Second); len(plan.Ops) > 0 || plan.Due > w.now+hlc.Timestamp(Grace) {
		t.Errorf("within the grace period: %+v", plan)
	}
	w.expire(time.Minute)
	for i, p := range files {
		if w.readable(p, then) != (i == 1 || i == 3) || !w.readable(p, snapshot) {
			t.Errorf("%s is readable: %v, and in the snapshot: %v", p, w.readable(p, then), w.readable(p, snapshot))
		}
	}
	plan := w.expire(0)
	if due := time.Duration(plan.Due - w.now); len(plan.Ops) > 0 || due < 58*time.Minute || due > time.Hour {
		t.Errorf("a second pass has %d operations, and the next is due in %v", len(plan.Ops), due)
	}
	w.must(retain.RemoveSnapshot{Name: "s"})
	w.expire(time.Hour)
	if got := w.du(w.query(Root, "/s"))["."]; got != (size{4, 2}) {
		t.Errorf("with an open file that is deleted: %v", got)
	}
	tmp := check(namespace.DecodeCreateResult(w.must(namespace.Tmpfile{Parent: w.ino("/s")}))).Ino
	w.data(contents.Write{Ino: open}, 2*mib)
	w.data(contents.Write{Ino: tmp}, 2*mib)
	w.reap()
	if plan := w.expire(time.Minute); plan.Due != hlc.Latest {
		t.Errorf("with nothing left to expire, a pass is due at %v", plan.Due)
	}
	w.wantDu("in the end", w.query(Root, "/"),
		map[string]size{".": {6, 3}, "other": {2, 3}, "s": {4, 0}, "s/hour": {2, 0}})

	w.remove("/s/f", "/s/hour/f", "/s/hour", "/s")
	w.expire(2 * time.Hour)
	w.expire(0)
	if rules := retain.KeepRules(w.names()); len(rules) > 0 {
		t.Errorf("deleted directories leave the rules %v", rules)
	}
	w.wantDu("deleted", w.query(Root, "/"), map[string]size{".": {2, 3}, "other": {2, 3}})
}

func TestMovedIn(t *testing.T) {
	w := newWorld(t)
	w.mkdir(ann, "/s")
	w.keep(0, "/s", 0)
	w.write(ann, "/f", mib)
	then := w.now
	w.write(ann, "/f", mib)
	w.must(w.renameOp("/f", "/s/f"))
	if w.expire(time.Minute); !w.readable("/f", then) {
		t.Error("a move has discarded history")
	}
	w.keep(0, "/s", 0)
	if w.expire(time.Minute); w.readable("/f", then) {
		t.Error("setting the rule again does not cover the file")
	}
}

func TestWhoSetsRules(t *testing.T) {
	w := newWorld(t)
	w.mkdir(ann, "/a")
	for i, step := range []struct {
		op   retain.SetKeep
		want errs.Kind
	}{
		{retain.SetKeep{UID: bob}, errs.NotPermitted},
		{retain.SetKeep{UID: ann, Remove: true}, errs.NotFound},
		{retain.SetKeep{UID: ann}, errs.OK},
		{retain.SetKeep{UID: bob, Remove: true}, errs.NotPermitted},
		{retain.SetKeep{Keep: -1}, errs.Invalid},
		{retain.SetKeep{Keep: time.Hour}, errs.OK},
		{retain.SetKeep{UID: ann}, errs.NotPermitted},
		{retain.SetKeep{UID: ann, Remove: true}, errs.NotPermitted},
		{retain.SetKeep{Remove: true}, errs.OK},
	} {
		step.op.Dir = w.ino("/a")
		if kind, _ := w.do(step.op); kind != step.want {
			t.Errorf("step %d: %v, want %v", i, kind, step.want)
		}
	}
}

// The preview says what the rule then frees.
func TestPreview(t *testing.T) {
	w := newWorld(t)
	w.mkdir(ann, "/a", "/a/sub")
	w.write(ann, "/a/held", 8*mib)
	w.must(retain.Snapshot{Name: "s"})
	for range 2 {
		w.write(ann, "/a/sub/f", mib)
		w.write(bob, "/a/foreign", 4*mib)
	}
	w.write(ann, "/a/gone", 2*mib)
	w.remove("/a/gone", "/a/held")
	w.now += hlc.Timestamp(time.Minute)
	history := func() int64 {
		return check(w.graph(Root, 0).Tree(t.Context(), w.query(Root, "/"))).Entries[0].History
	}
	q, before := w.query(user(ann), "/a"), history()
	p, tree, err := w.graph(Root, Cutoff(w.now, 0)).Preview(t.Context(), q, w.now, w.graph(q.Caller, 0))
	if got := sizes(tree); err != nil || p.Files != 3 || p.Spared != 1 || p.Held/mib != 8 || got["."] != (size{0, 3}) ||
		got["gone (deleted)"] != (size{0, 2}) {
		t.Errorf("%+v, %v, %v", p, got, err)
	}
	w.must(q.Op())
	if w.expire(0); before-history() != p.Frees {
		t.Errorf("freed %d bytes, but the preview said %d", before-history(), p.Frees)
	}
}

// The extents of a fragmented file outlive its truncation for a while, and the preview counts them.
func TestPreviewAfterTruncation(t *testing.T) {
	w := newWorld(t)
	w.mkdir(ann, "/a")
	w.write(ann, "/a/f", 4096)
	for i := range int64(1024) {
		w.data(contents.Write{Ino: w.ino("/a/f"), Off: 8192 * (i + 1)}, 4096)
	}
	w.data(contents.Truncate{Ino: w.ino("/a/f")}, 0)
	w.now += hlc.Timestamp(time.Minute)
	q := w.query(Root, "/a")
	p, _, err := w.graph(Root, Cutoff(w.now, 0)).Preview(t.Context(), q, w.now, w.graph(Root, 0))
	if err != nil || p.Frees/mib != 4 {
		t.Errorf("%+v, %v", p, err)
	}
}

// Files that are placed in a group skip inode numbers, which must not keep their horizons apart.
func TestHorizonsMerge(t *testing.T) {
	w := newWorld(t)
	w.mkdir(ann, "/s")
	w.keep(0, "/s", 0)
	for i := range 50 {
		op := w.createOp("/s/f", namespace.Regular.Mode(), ann)
		op.Shards = namespace.NewShardSet(4, []ids.Subgroup{1})
		w.must(op)
		if w.remove("/s/f"); i%10 == 9 {
			w.expire(time.Minute)
		}
	}
	rows := 0
	retain.HorizonRows(w.names(), nil, func(_, _ []byte) bool { rows++; return true })
	if rows != 2 {
		t.Errorf("%d horizon records, want those of the directory and of all files", rows)
	}
}

// list returns the paths below a directory, and which of them are directories.
func (w *world) list(dir string) (all, dirs []string) {
	dirs = []string{dir}
	namespace.List(w.names(), w.ino(dir), "", func(name string, _ ids.Ino, t namespace.Type) bool {
		p := path.Join(dir, name)
		if all = append(all, p); t == namespace.Directory {
			below, subdirs := w.list(p)
			all, dirs = append(all, below...), append(dirs, subdirs...)
		}
		return true
	})
	return all, dirs
}

// Whatever users do, a file stays readable at each moment at which no rule covered its path.
func TestUncoveredHistoryStays(t *testing.T) {
	discarded := 0
	for seed := range testenv.Seeds(t, 1, 40) {
		w, rng := newWorld(t), rand.New(rand.NewPCG(seed, 0))
		fixed := []string{"/ann", "/scratch", "/scratch/exempt", "/home"}
		w.mkdir(ann, fixed...)
		w.keep(ann, "/ann", 0)
		w.keep(0, "/scratch", 0)
		w.keep(0, "/scratch/exempt", retention.Forever)
		type version struct {
			path    string
			at      hlc.Timestamp
			covered bool
		}
		var versions []version
		for range 80 {
			all, dirs := w.list("/")
			old, uid := all[rng.IntN(len(all))], []uint32{ann, bob}[rng.IntN(2)]
			name := path.Join(dirs[rng.IntN(len(dirs))], fmt.Sprint(rng.IntN(3)))
			switch n := rng.IntN(12); {
			case n < 2:
				w.do(w.createOp(name, namespace.Directory.Mode()|0o777, uid))
			case n < 5 && !slices.Contains(dirs, name):
				w.write(uid, name, 1)
			case n == 5:
				w.chmod(old, 0o700|rng.Uint32N(0o100))
			case n == 6:
				w.do(namespace.Link{Ino: w.ino(old), Parent: w.ino(path.Dir(name)), Name: path.Base(name)})
			case n == 7 || slices.Contains(fixed, old):
				w.reap()
				w.expire(time.Minute)
			case n < 10:
				w.do(w.renameOp(old, name))
			default:
				w.do(namespace.Unlink{Parent: w.ino(path.Dir(old)), Name: path.Base(old)})
				w.do(namespace.Rmdir{Parent: w.ino(path.Dir(old)), Name: path.Base(old)})
			}
			all, _ = w.list("/")
			for _, p := range all {
				if file := check(namespace.Stat(w.names(), w.ino(p))); !file.IsDir() {
					covered := strings.HasPrefix(p, "/ann/") && file.UID == ann ||
						strings.HasPrefix(p, "/scratch/") && !strings.HasPrefix(p, "/scratch/exempt/")
					versions = append(versions, version{p, w.now, covered})
				}
			}
		}
		w.expire(time.Minute)
		for _, v := range versions {
			if w.readable(v.path, v.at) {
				continue
			}
			if discarded++; !v.covered {
				t.Fatalf("seed %d: %s at %v was discarded", seed, v.path, v.at)
			}
		}
	}
	if discarded == 0 {
		t.Error("the rules discarded nothing")
	}
}
