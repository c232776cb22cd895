package history

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/tests/testenv"
)

func versionsInRoot(t testing.TB, h *History, name string) []version {
	t.Helper()
	kept := h.store.Retained(index.NewScope(t.Context()))
	ctx := index.NewScope(t.Context())
	all, err := h.versions(ctx, kept, h.Bindings(ctx, kept, ids.RootIno, name))
	must(t, err)
	return all
}

// The versions of a name include those of the file that a rename replaced.
func TestVersionsOfRename(t *testing.T) {
	s := vfstest.NewStore(t)
	create := func(name string) ids.Ino {
		res := s.Must(ids.Namespace, namespace.Create{
			Parent: ids.RootIno, Name: name, Mode: namespace.Regular.Mode() | 0o644,
		}.Encode())
		made, err := namespace.DecodeCreateResult(res.Body)
		must(t, err)
		return made.Ino
	}
	runEnded := map[ids.Ino]bool{} // whether the inode's run of writes has ended
	put := func(ino ids.Ino, text string, last bool) hlc.Timestamp {
		op := contents.Write{Ino: ino}.Encode()
		if runEnded[ino] || text == "1" || text == "5" {
			op = contents.Begin(op)
		}
		runEnded[ino] = last
		return s.Must(s.DataShard(ino), op, []byte(text)).Timestamp
	}
	a := create("a")
	want := []hlc.Timestamp{put(a, "1", true)}
	put(a, "2", false)
	want = append(want, put(a, "3", true), put(a, "4", false))
	b := create("b")
	put(b, "5", true)
	moved := s.Must(ids.Namespace, namespace.Rename{
		OldParent: ids.RootIno, OldName: "b", NewParent: ids.RootIno, NewName: "a",
	}.Encode())
	want = append(want, moved.Timestamp, put(b, "6", true), put(b, "7", true))
	h := newHistory(s)
	got := versionsInRoot(t, h, "a")
	if len(got) != len(want) {
		t.Fatalf("HI1: %d versions, want %d: %v", len(got), len(want), got)
	}
	for i, v := range got {
		if v.at != want[i] {
			t.Errorf("HI1: version %d at %v, want %v", i, v.at, want[i])
		}
	}
}

// collectedStore hides the history that garbage collection would delete.
type collectedStore struct{ *vfstest.Store }

func (s collectedStore) History(ctx index.Scope, sub ids.Subgroup, key []byte,
	fn func(since hlc.Timestamp, value []byte, deleted bool) bool) {
	retained, until := s.Retained(ctx), hlc.Latest
	s.Store.History(ctx, sub, key, func(since hlc.Timestamp, value []byte, deleted bool) bool {
		seen := retained.Any(since, until)
		until = since
		return !seen || fn(since, value, deleted)
	})
}

// HI1: garbage collection does not change the list of versions, and each version refers to the inode
// that had the name at its timestamp.
func TestVersionsAfterGC(t *testing.T) {
	for seed := range testenv.Seeds(t, 0, 40) {
		rng := rand.New(rand.NewPCG(seed, 3))
		s := vfstest.NewStore(t)
		names := []string{"a", "b"}
		for range 60 {
			name, other := names[rng.IntN(2)], names[rng.IntN(2)]
			r := s.Rows(ids.Namespace)
			ino, _, err := namespace.Lookup(r, ids.RootIno, name)
			var op namespace.Op
			switch n := rng.IntN(12); {
			case err != nil:
				op = namespace.Create{Parent: ids.RootIno, Name: name, Mode: namespace.Regular.Mode() | 0o644}
			case n == 0:
				op = namespace.Unlink{Parent: ids.RootIno, Name: name}
			case n == 1 && name != other:
				op = namespace.Rename{OldParent: ids.RootIno, OldName: name, NewParent: ids.RootIno, NewName: other}
			case n == 2:
				op = retain.Snapshot{Name: fmt.Sprint(s.Physical())}
			case n == 3:
				op = retain.SetPolicy{Policy: retention.Policy{All: time.Duration(1 + rng.IntN(1e6))}}
			case n == 4:
				op = retain.Thin{Now: hlc.Latest}
			case n == 5:
				s.Must(s.DataShard(ino), contents.Begin(contents.SetTimes{
					Ino: ino, Mtime: contents.Time{Kind: contents.TimeNow},
				}.Encode()))
				continue
			case n < 8:
				s.Must(s.DataShard(ino), contents.SetTimes{Ino: ino, KeepCtime: true}.Encode())
				continue
			default:
				write := contents.Write{Ino: ino}.Encode()
				if rng.IntN(2) == 0 {
					write = contents.Begin(write)
				}
				s.Must(s.DataShard(ino), write, fmt.Append(nil, rng.Uint32()))
				continue
			}
			s.Must(ids.Namespace, op.Encode())
		}
		all := newHistory(s)
		less := newHistory(collectedStore{s})
		retained := s.Retained(index.NewScope(t.Context()))
		for _, name := range names {
			a, b := versionsInRoot(t, all, name), versionsInRoot(t, less, name)
			if !slices.Equal(a, b) {
				t.Fatalf("HI1: seed %d: versions of %s are %v, after GC %v; retained %v", seed, name, a, b, retained)
			}
			for _, v := range a {
				then := s.Index(ids.Namespace).At(ids.Namespace, retained.First(v.at))
				ino, _, err := namespace.Lookup(then, ids.RootIno, name)
				if err != nil || ino != v.Ino {
					t.Errorf("HI1: seed %d: version %v of %s is inode %d, %v; want %d; retained %v", seed, v.at, name,
						ino, err, v.Ino, retained)
				}
			}
		}
	}
}

func TestDirectoryVersionTimes(t *testing.T) {
	const s = dirVersionGap
	type times = []hlc.Timestamp
	for name, c := range map[string]struct {
		changes treeChanges
		kept    retention.Retained
		until   hlc.Timestamp
		want    times
	}{
		"two bursts": {treeChanges{s: 1, s + 1: 0, 3 * s: 1, 3*s + 1: 0}, retention.Retained{}, hlc.Latest,
			times{3*s + 1, s + 1}},
		"rm -r":   {treeChanges{s: 2, s + 1: 0, s + 2: -1, s + 3: -1}, retention.Retained{}, s + 4, times{s + 1}},
		"renamed": {treeChanges{s: 1, s + 1: -1, s + 2: 1}, retention.Retained{}, s + 3, times{s + 2, s}},
		"thinned": {treeChanges{1: 1, 2: 0, 4: 0, 5: 0}, retention.Retained{From: 9, Points: times{3}}, hlc.Latest,
			times{5, 2}},
	} {
		if got := c.changes.versions(c.kept, c.until); !slices.Equal(got, c.want) {
			t.Errorf("HI1: %s: got %d, want %d", name, got, c.want)
		}
	}
}
