package changefeed

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/group"
)

func (w *world) create(parent ids.Ino, name string, t namespace.Type) ids.Ino {
	op := namespace.Create{Parent: parent, Name: name, Mode: t.Mode()}
	created, _ := namespace.DecodeCreateResult(w.do(ids.Namespace, op.Encode()).Body)
	return created.Ino
}

func (w *world) rename(from ids.Ino, name string, to ids.Ino) {
	w.do(ids.Namespace, namespace.Rename{OldParent: from, OldName: name, NewParent: to, NewName: name}.Encode())
}

// watch returns the events below dir after a timestamp, and the next cursor.
func (w *world) watch(dir, root ids.Ino, after hlc.Timestamp) (all []string, _ hlc.Timestamp) {
	w.Helper()
	for now := w.resolve(mountcall.WatchRequest{}); after < now; {
		page, err := w.feed.Watch(w.Context(), mountcall.WatchRequest{Dir: dir, After: after}, root)
		if err != nil {
			w.Fatal(err)
		}
		for _, e := range page.Events {
			all = append(all, e.What+" "+string(e.Names[0].Path))
		}
		after = page.Through
	}
	return all, after
}

// CF3, CF4.
func TestWatch(t *testing.T) {
	w := newWorld(t)
	jail, top := w.create(ids.RootIno, "jail", namespace.Directory), w.create(ids.RootIno, "top", namespace.Directory)
	sub := w.create(ids.RootIno, "sub", namespace.Directory)
	file := w.create(sub, "file", namespace.Regular)
	truncate := func() { w.do(1, contents.Truncate{Ino: file, Size: 1}.Encode()) }
	check := func(what string, got []string, want ...string) {
		t.Helper()
		if !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", what, got, want)
		}
	}
	begin := w.resolve(mountcall.WatchRequest{})
	truncate()
	w.rename(ids.RootIno, "sub", top)
	truncate()
	got, middle := w.watch(top, 0, begin)
	check("a directory moves in", got, "create sub", "truncate sub/file")

	w.rename(ids.RootIno, "top", jail)
	w.create(sub, "inside", namespace.Regular)
	truncate()
	w.rename(jail, "top", ids.RootIno)
	w.create(sub, "outside", namespace.Regular)
	for _, what := range []string{"with the kept tree", "with a new tree"} {
		got, _ = w.watch(top, 0, middle)
		check(what, got, "create sub/inside", "truncate sub/file", "create sub/outside")
	}
	got, _ = w.watch(top, jail, begin)
	check("confined", got, "create sub/inside", "truncate sub/file")

	// Idle watches make room for a new one, which fails only if it is too large by itself.
	w.feed.maxNames = 4
	w.watch(top, 0, begin)
	_, err := w.feed.Watch(t.Context(), mountcall.WatchRequest{Dir: ids.RootIno, After: middle}, 0)
	if errs.KindOf(err) != errs.TooLarge || w.feed.watches.names != 0 {
		t.Errorf("with too many names: error %v, and %d names are counted", err, w.feed.watches.names)
	}
}

// One user cannot take the memory that the watches of others need.
func TestWatchShares(t *testing.T) {
	var table watchTable
	grow := func(user uint32, names int) error {
		w := table.take(user, ids.RootIno, 1)
		w.tree.size = names
		return table.count(w, 30)
	}
	if err := grow(1000, 10); err != nil {
		t.Fatal(err)
	}
	if err := grow(1000, 1); errs.KindOf(err) != errs.TooLarge {
		t.Errorf("beyond the user's share: %v", err)
	}
	if err := errors.Join(grow(1001, 5), grow(0, 15)); err != nil || table.names != 30 {
		t.Errorf("other users: %v, with %d names", err, table.names)
	}
}

// CF2: a watch delivers what precedes a gap, and then says from where to continue.
func TestWatchStopsAtGap(t *testing.T) {
	for _, sub := range []ids.Subgroup{ids.Namespace, 1} {
		w := newWorld(t)
		w.move(1, sub)
		now := func() hlc.Timestamp { return w.resolve(mountcall.WatchRequest{}) }
		begin := now()
		w.touch("before")
		since := now()
		w.touch("during")
		inside := now()
		step := group.Step{Action: group.Rewind, Move: 1, Since: since}
		call, err := w.Replica(1).Engine.Submit(t.Context(), sub, step.Encode())
		if err != nil {
			t.Fatal(err)
		}
		rewound, err := call.Wait(t.Context())
		if err != nil || rewound.Kind != errs.OK {
			t.Fatal(err, rewound.Kind)
		}
		w.move(2, sub) // the gap moves with the subgroup

		for after, want := range map[hlc.Timestamp][]string{begin: {"create before", "truncate before"}, inside: nil} {
			var got []string
			for err = nil; err == nil && after < now(); {
				var page mountcall.WatchReply
				page, err = w.feed.Watch(t.Context(), mountcall.WatchRequest{Dir: ids.RootIno, After: after}, 0)
				for _, e := range page.Events {
					got = append(got, e.What+" "+string(e.Names[0].Path))
				}
				after = page.Through
			}
			if !slices.Equal(got, want) || !strings.Contains(hint.Of(err), "--after "+rewound.Timestamp.String()) {
				t.Errorf("subgroup %d: got %q, want %q; error %v, hint %q", sub, got, want, err, hint.Of(err))
			}
		}
		w.create(ids.RootIno, "after", namespace.Regular)
		if got, _ := w.watch(ids.RootIno, 0, rewound.Timestamp); !slices.Equal(got, []string{"create after"}) {
			t.Errorf("subgroup %d: after the gap: %q", sub, got)
		}
	}
}
