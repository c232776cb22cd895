package changefeed

import (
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
	"dfs/namespace/retain"
	"dfs/shards"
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
			text := e.What
			for _, name := range e.Names {
				text += " " + string(name.Path)
			}
			if all = append(all, text); e.Node != writer {
				w.Errorf("%+v has the wrong origin", e)
			}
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
	got, _ = w.watch(top, 0, middle)
	check("the watched directory moves", got, "create sub/inside", "truncate sub/file", "create sub/outside")
	got, _ = w.watch(top, jail, begin)
	check("confined", got, "create sub/inside", "truncate sub/file")
}

// A write that closes its file is reported as both.
func TestWatchClosingWrite(t *testing.T) {
	w := newWorld(t)
	file := w.create(ids.RootIno, "file", namespace.Regular)
	begin := w.resolve(mountcall.WatchRequest{})
	w.do(1, contents.Begin(contents.Write{Ino: file, AloneUntil: begin, Closes: true}.Encode()))
	got, _ := w.watch(ids.RootIno, 0, begin)
	if want := []string{"modify file", "write file"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// Events have the paths of their time, also within one page.
func TestWatchPaths(t *testing.T) {
	w := newWorld(t)
	top, other := w.create(1, "top", namespace.Directory), w.create(1, "other", namespace.Directory)
	sub := w.create(top, "sub", namespace.Directory)
	f, x := w.create(sub, "f", namespace.Regular), w.create(other, "x", namespace.Regular)
	rename := func(from ids.Ino, name string, to ids.Ino, as string, flags namespace.RenameFlags) namespace.Op {
		return namespace.Rename{OldParent: from, OldName: name, NewParent: to, NewName: as, Flags: flags}
	}
	chmod := func(ino ids.Ino) namespace.Op { return namespace.SetAttr{Ino: ino, Valid: namespace.AttrMode} }
	begin := w.resolve(mountcall.WatchRequest{})
	var want []string
	for _, step := range []struct {
		op     namespace.Op
		events string
	}{
		{chmod(f), "attrib sub/f"},
		{chmod(top), "attrib "},
		{chmod(x), ""},
		{rename(top, "sub", top, "new", 0), "rename sub new"},
		{chmod(f), "attrib new/f"},
		{rename(top, "new", other, "away", 0), "remove new"},
		{chmod(f), ""},
		{rename(other, "away", top, "back", 0), "create back"},
		{namespace.Link{Ino: f, Parent: top, Name: "g"}, "link g"},
		{namespace.Link{Ino: f, Parent: other, Name: "secret"}, ""},
		{chmod(f), "attrib g back/f"},
		{namespace.Unlink{Parent: top, Name: "g"}, "remove g"},
		{rename(other, "x", top, "x", 0), "create x"},
		{rename(top, "x", sub, "f", namespace.RenameExchange), "rename x back/f,rename back/f x"},
		{chmod(f), "attrib x"},
		{rename(sub, "f", top, "x", 0), "rename back/f x"},
		{chmod(f), ""},
		{chmod(x), "attrib x"},
	} {
		if w.do(ids.Namespace, step.op.Encode()); step.events != "" {
			want = append(want, strings.Split(step.events, ",")...)
		}
	}
	if got, _ := w.watch(top, 0, begin); !slices.Equal(got, want) {
		t.Errorf("got  %q\nwant %q", got, want)
	}
}

// CF2: the events of one scan may need several replies.
func TestWatchPages(t *testing.T) {
	w := newWorld(t)
	dir, long := ids.RootIno, strings.Repeat("n", namespace.MaxName)
	begin := w.resolve(mountcall.WatchRequest{})
	const depth = 50
	for range depth {
		dir = w.create(dir, long, namespace.Directory)
	}
	page, err := w.feed.Watch(t.Context(), mountcall.WatchRequest{Dir: ids.RootIno, After: begin}, 0)
	rest, _ := w.watch(ids.RootIno, 0, page.Through)
	if err != nil || len(rest) == 0 || len(page.Events)+len(rest) != depth {
		t.Errorf("%d and then %d of %d events: %v", len(page.Events), len(rest), depth, err)
	}
}

// An event whose path was thinned away is followed by a notice. Other paths through that directory remain.
func TestWatchThinned(t *testing.T) {
	w := newWorld(t)
	dir := w.create(ids.RootIno, "d", namespace.Directory)
	kept, removed := w.create(dir, "kept", namespace.Regular), w.create(dir, "removed", namespace.Regular)
	begin := w.resolve(mountcall.WatchRequest{})
	w.do(1, contents.Truncate{Ino: removed, Size: 1}.Encode())
	w.do(1, contents.Truncate{Ino: kept, Size: 1}.Encode())
	at := w.do(ids.Namespace, namespace.Unlink{Parent: dir, Name: "removed"}.Encode()).Timestamp
	horizon := retain.InodeHorizon{Ino: dir, Horizon: retain.Horizon{Before: at, Stable: at}}
	w.do(ids.Namespace, retain.Trim{Cutoff: at, Inodes: []retain.InodeHorizon{horizon}}.Encode())
	if got, _ := w.watch(ids.RootIno, 0, begin); !slices.Equal(got, []string{"truncate d/kept", "thinned d"}) {
		t.Errorf("got %q", got)
	}
}

// CF2: a watch delivers what precedes a gap, and then says from where to continue.
func TestWatchStopsAtGap(t *testing.T) {
	for _, sub := range []ids.Subgroup{ids.Namespace, 1} {
		w := newWorld(t)
		w.move(2, sub)
		now := func() hlc.Timestamp { return w.resolve(mountcall.WatchRequest{}) }
		begin := now()
		w.touch("before")
		since := now()
		w.touch("during")
		inside := now()
		step := group.Step{Action: group.Rewind, Move: 1, Since: since}
		call, err := w.Replica(2).Engine.Submit(t.Context(), sub, step.Encode(), nil, shards.SubmitOptions{})
		if err != nil {
			t.Fatal(err)
		}
		rewound, err := call.Wait(t.Context())
		if err != nil || rewound.Kind != errs.OK {
			t.Fatal(err, rewound.Kind)
		}
		w.move(3, sub) // the gap moves with the subgroup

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

// The entries that a batch removes together with their directory have their paths.
func TestWatchRemovedTree(t *testing.T) {
	w := newWorld(t)
	dir := w.create(ids.RootIno, "d", namespace.Directory)
	w.create(dir, "f", namespace.Regular)
	begin := w.resolve(mountcall.WatchRequest{})
	batch := namespace.Batch{Holder: namespace.Holder{Node: writer, Incarnation: 1}}
	for _, op := range []namespace.Op{namespace.Unlink{Parent: dir, Name: "f"}, namespace.Rmdir{Parent: 1, Name: "d"}} {
		batch.Steps = append(batch.Steps, namespace.Step{Op: namespace.WithAuthor(op.Encode(), ids.Author{Node: writer}), Called: 1})
	}
	w.do(ids.Namespace, namespace.Acquire{Holder: batch.Holder, Begin: true, Needed: []ids.Ino{ids.RootIno, dir}}.Encode())
	w.do(ids.Namespace, batch.Encode())
	if got, _ := w.watch(ids.RootIno, 0, begin); !slices.Equal(got, []string{"remove d/f", "remove d"}) {
		t.Errorf("got %q", got)
	}
}
