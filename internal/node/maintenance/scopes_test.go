package maintenance

import (
	"bytes"
	"context"
	"fmt"
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// Every group keeps the tree of a snapshot and frees the rest, also if the leader is late or a shard moves.
func TestSnapshotRetainsOnlyItsTree(t *testing.T) {
	for _, g := range bothGroups {
		simulate(t, func(w *world) {
			w.keepAll(10 * time.Second)
			dir := w.create(ids.RootIno, namespace.Directory)
			inside := w.file(dir, g)
			name := fmt.Sprint("n", w.created)
			outside := w.file(ids.RootIno, g)
			inside.write("then")
			outside.write("then")
			w.nodes[near].follower.Store(true)
			at := w.snapshotOf(dir, "s")
			w.do(namespace.Rename{OldParent: dir, OldName: name, NewParent: ids.RootIno, NewName: name})
			w.do(namespace.Link{Ino: outside.ino, Parent: dir, Name: name})
			inside.write("now")
			outside.write("now")
			w.pass(20 * time.Second)
			w.do(retain.Thin{Now: hlc.Latest})
			w.pass(10 * time.Second)
			w.nodes[near].follower.Store(false)
			w.pass(2 * minErasurePeriod)
			outside.expectStored(false, "then")
			inside.expectVersion(at, "then")

			inside.group = near + far - g
			w.Move(inside.group, inside.shard())
			w.pass(10 * time.Second)
			inside.expectVersion(at, "then")
			w.do(retain.RemoveSnapshot{Dir: dir, Name: "s"})
			w.pass(2 * minErasurePeriod)
			inside.expectStored(false, "then")
			if holds := retain.Holds(w.names()); len(holds) > 0 {
				w.Errorf("holds are left: %+v", holds)
			}
		})
	}
}

// A snapshot keeps the data that its file shares with a file outside, and loses what is purged.
func TestSnapshotWithCopyAndPurge(t *testing.T) {
	for _, g := range bothGroups {
		simulate(t, func(w *world) {
			w.keepAll(10 * time.Second)
			dir := w.create(ids.RootIno, namespace.Directory)
			source, copied, secret := w.file(ids.RootIno, g), w.file(dir, g), w.file(dir, g)
			source.write("shared")
			secret.write("secret")
			w.submit(copied.shard(), contents.Clone{Src: source.ino, Dst: copied.ino, Len: versionSize}.Encode(), nil)
			at := w.snapshotOf(dir, "s")
			for _, f := range []file{source, copied, secret} {
				f.write("now")
			}
			w.pass(2 * minErasurePeriod)
			secret.expectVersion(at, "secret")
			secret.purge()
			secret.awaitErased()
			secret.expectStored(false, "secret")
			if data := copied.read(at); !bytes.Equal(data, source.version("shared")) {
				w.Errorf("the copy has %.32q", data)
			}
		})
	}
}

// Snapshots fill the history budget of their own directory, and not that of its neighbour.
func TestSnapshotIsChargedToItsQuota(t *testing.T) {
	simulate(t, func(w *world) {
		var dirs [2]ids.Ino
		var files [2]file
		for i := range dirs {
			dirs[i] = w.create(ids.RootIno, namespace.Directory)
			w.do(namespace.SetQuota{Dir: dirs[i], Limits: namespace.Limits{History: 3 * versionSize / 2}})
			files[i] = w.file(dirs[i], far)
		}
		for _, name := range []string{"a", "b", "c"} {
			files[0].write(name)
			files[1].write(name)
			w.snapshotOf(dirs[0], name)
		}
		w.pass(2 * recheckPeriod)
		for i, want := range []bool{true, false} {
			if dir, _ := namespace.Stat(w.names(), dirs[i]); namespace.Refused(w.names(), &dir) != want {
				w.Errorf("directory %d is refused: %v; history %+v", i, !want, w.history())
			}
		}
	})
}

// MT2: a copy of the rules retains a snapshot's tree, between whichever pages the scope is completed.
func TestCopyOfScope(t *testing.T) {
	for completeAt := range 3 {
		s := newState(t)
		mkdir := namespace.Create{Parent: ids.RootIno, Name: "d", Mode: namespace.Directory.Mode()}
		dir, _ := namespace.DecodeCreateResult(s.apply(ids.Namespace, mkdir.Encode(), 0))
		s.trim(s.create())
		s.trim(s.create())
		s.apply(ids.Namespace, retain.Snapshot{Dir: dir.Ino, Name: "s"}.Encode(), 0)
		at, pages := s.now, 0
		ops, _ := namespace.PlanScope(s.x.At(ids.Namespace, at), retain.Hold{At: at, Dir: dir.Ino}, t.Context().Err)
		s.apply(ids.Namespace, retain.SetScope{At: at, Path: ops[0].Path}.Encode(), 0)
		cache := ruleCache{fetch: func(_ context.Context, q rulesRequest) (rulesPage, error) {
			if pages == completeAt {
				s.apply(ids.Namespace, ops[0].Encode(), 0)
			}
			pages++
			return readRules(s.x.At(ids.Namespace, s.now), q, 1), nil
		}}
		copied, err := cache.since(t.Context(), s.now)
		if !retain.RulesOf(copied).Filter().InSnapshot(retain.Row{Ino: dir.Ino, Since: at, Until: at + 1}) {
			t.Errorf("completed before page %d, the scope lacks its directory; error %v", completeAt, err)
		}
	}
}
