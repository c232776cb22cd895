package history

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

const ann, bob = 1000, 1001

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// kernel has cached nothing, and its threads only follow paths.
type kernel struct{ vfstest.Users }

func (kernel) Process(uint32) uint32         { return 0 }
func (kernel) WorkingDir(uint32) string      { return "" }
func (kernel) EntersDirectory(uint32) bool   { return false }
func (kernel) ReadsLink(uint32, string) bool { return false }
func (kernel) Knows(Node) bool               { return false }

func newHistory(s testStore) *History { return newHistoryAt(s, ids.RootIno, On) }

func newHistoryAt(s testStore, root ids.Ino, access Access) *History {
	return New(Config{
		Store: s, Reads: state.NewReader(s, s.Leases(), root, time.Minute), Root: root, Access: access, Zone: time.UTC,
		Kernel: kernel{}, Logger: slog.New(slog.DiscardHandler),
	})
}

// walk resolves a path from the root of a mount, and authorizes each step in history as a mount does.
func walk(v *Viewer, path string) (n Node, err error) {
	n.Ino = v.history.root
	for name := range strings.SplitSeq(path, "/") {
		switch {
		case n.Kind != Live:
			n, err = v.Lookup(n, name)
		case v.history.Recognizes(name):
			n, err = v.Enter(n.Ino, name)
		default:
			n.Ino, _, err = namespace.Lookup(v.history.store.Applied(v.ctx, ids.Namespace), n.Ino, name)
		}
		if err == nil {
			err = v.Authorize(n, 0)
		}
		if err != nil {
			return n, err
		}
	}
	return n, nil
}

// read returns the contents of a file in history, or the kind of the error.
func read(v *Viewer, path string) string {
	n, err := walk(v, path)
	if err == nil {
		err = v.Authorize(n, namespace.MayRead)
	}
	if err != nil {
		return errs.KindOf(err).Error()
	}
	h, buf := v.history, make([]byte, 100)
	r, err := h.reads.AsOf(v.ctx, h.store.DataShard(n.Ino), n.At)
	if err != nil {
		return errs.KindOf(err).Error()
	}
	length, err := h.reads.ReadFile(v.ctx, r, n.Ino, 0, buf)
	if err = h.CheckRetained(v.ctx, n, err); err != nil {
		return errs.KindOf(err).Error()
	}
	return string(buf[:length])
}

// list returns the names in a virtual directory.
func list(t *testing.T, v *Viewer, path string) (names []string) {
	t.Helper()
	dir, err := walk(v, path)
	must(t, err)
	listing, err := v.List(dir)
	must(t, err)
	for _, e := range listing {
		names = append(names, e.Name)
	}
	return names
}

func at(t hlc.Timestamp) string { return "@t=" + VersionName(t) }

var notFound, denied = errs.NotFound.Error(), errs.AccessDenied.Error()

// HI4: every name leads to the same past, also through a directory that was removed and made again.
func TestNames(t *testing.T) {
	s := vfstest.NewStore(t)
	then := s.Run(t, "mkdir d; write d/f old")
	s.Must(ids.Namespace, retain.Snapshot{Name: "monday"}.Encode())
	s.Run(t, "rm d/f; rm d; mkdir d; write d/f new; write d/late x")
	v := newHistory(s).Viewer(s.Caller(t, ann))
	for path, want := range map[string]string{
		at(then) + "/d/f":                   "old",
		"d/" + at(then) + "/f":              "old",
		"d/f" + at(then):                    "old",
		"d/f@t=monday":                      "old",
		"@snapshots/monday/d/f":             "old",
		"d/@history/f/" + VersionName(then): "old",
		"d/f@t=-0s":                         "new",
		"d/late" + at(then):                 notFound,
		"d/.." + at(then):                   notFound,
		"d/@snapshots/monday":               notFound,
		"@t=never":                          errs.Invalid.Error(),
	} {
		if got := read(v, path); got != want {
			t.Errorf("%s: %q, want %q", path, got, want)
		}
	}
}

// HI1.
func TestListings(t *testing.T) {
	s := vfstest.NewStore(t)
	s.Run(t, "write f one; write f two; write tmp three; mv tmp f; write gone x; rm gone")
	s.Must(ids.Namespace, retain.Snapshot{Name: "monday"}.Encode())
	v := newHistory(s).Viewer(s.Caller(t, ann))
	if got := fmt.Sprint(list(t, v, "@history"), list(t, v, "@snapshots")); got != "[f gone tmp] [monday]" {
		t.Errorf("names: %s", got)
	}
	var texts []string
	for _, version := range list(t, v, "@history/f") {
		texts = append(texts, read(v, "@history/f/"+version))
	}
	if got := fmt.Sprint(texts); got != "[one two three]" {
		t.Errorf("versions: %s", got)
	}
}

// HI2: closing a file closes its past, in whichever way that happens.
func TestLaterPermissions(t *testing.T) {
	for _, c := range []struct{ script, want string }{
		{"write d/f new", "old"},
		{"rm d/f", "old"},
		{"chmod d/f 600", denied},
		{"chmod d 700", denied},
		{"chmod d/f 600; rm d/f", denied},
		{"write new x; chmod new 600; mv new d/f", denied},
		{"mv d/f private/f", denied},
		{"mv d private/d", denied},
		{"rm d/f; rm d; mkdir d; chmod d 700", denied},
	} {
		s := vfstest.NewStore(t)
		path := at(s.Run(t, "mkdir private; chmod private 700; mkdir d; write d/f old")) + "/d/f"
		h := newHistory(s)
		if got := read(h.Viewer(s.Caller(t, ann)), path); got != "old" {
			t.Fatalf("at first: %q", got)
		}
		s.Run(t, c.script)
		h.NamespaceChanged()
		user, root := read(h.Viewer(s.Caller(t, ann)), path), read(h.Viewer(s.Caller(t, 0)), path)
		if user != c.want || root != "old" {
			t.Errorf("after %s: a user reads %q and root %q; want %q", c.script, user, root, c.want)
		}
	}
}

// HI2: a directory that is opened later does not show what it held while it was closed.
func TestEarlierPermissions(t *testing.T) {
	s := vfstest.NewStore(t)
	then := s.Run(t, "mkdir d; chown d 1000; chmod d 700; write d/secret x")
	s.Run(t, "rm d/secret; chmod d 755; write d/public y")
	h := newHistory(s)
	for uid, want := range map[uint32]string{ann: "[public secret] x", bob: "[public] " + denied} {
		v := h.Viewer(s.Caller(t, uid))
		if got := fmt.Sprint(list(t, v, "d/@history"), " ", read(v, "d/secret"+at(then))); got != want {
			t.Errorf("user %d: %q, want %q", uid, got, want)
		}
	}
}

func TestAccess(t *testing.T) {
	s := vfstest.NewStore(t)
	path := at(s.Run(t, "write f x")) + "/f"
	for access, want := range map[Access][2]string{On: {"x", "x"}, RootOnly: {"x", denied}, Off: {notFound, notFound}} {
		h := newHistoryAt(s, ids.RootIno, access)
		if got := [2]string{read(h.Viewer(s.Caller(t, 0)), path), read(h.Viewer(s.Caller(t, ann)), path)}; got != want {
			t.Errorf("access %d: root and a user read %q, want %q", access, got, want)
		}
	}
}

// A mount of a subdirectory shows nothing of the time that a directory has spent outside.
func TestConfinedRoot(t *testing.T) {
	s := vfstest.NewStore(t)
	outside := s.Run(t, "mkdir jail; mkdir d; write d/f secret")
	inside := s.Run(t, "write d/f public; mv d jail/d")
	v := newHistoryAt(s, s.InoAt(t, "jail"), On).Viewer(s.Caller(t, 0))
	if before, after := read(v, "d/f"+at(outside)), read(v, "d/f"+at(inside)); before != denied || after != "public" {
		t.Errorf("read %q from before the move and %q from after it", before, after)
	}
}

// HI3.
func TestLinkTarget(t *testing.T) {
	s := vfstest.NewStore(t)
	then := s.Run(t, "mkdir a; mkdir b; symlink a/near f; symlink a/far ../b/f; symlink a/abs /etc")
	v, spec := newHistory(s).Viewer(s.Caller(t, ann)), "@t="+unixSpec(then)
	names, err := s.ReadAt(index.NewScope(t.Context()), ids.Namespace, then)
	must(t, err)
	for path, want := range map[string]string{
		"a/" + spec + "/near": "f",
		spec + "/a/far":       "../b/f",
		"a/" + spec + "/far":  "../../" + spec + "/b/f",
		"a/near" + spec:       spec + "/f",
		"a/abs" + spec:        "/etc",
	} {
		n, err := walk(v, path)
		must(t, err)
		link, _ := namespace.Stat(names, n.Ino)
		if got, err := v.LinkTarget(n, names, link.Target); got != want {
			t.Errorf("%s: %q, %v; want %q", path, got, err, want)
		}
	}
}

// An open file outlives its timestamp, and nothing else does.
func TestPinnedFile(t *testing.T) {
	s := vfstest.NewStore(t)
	then := at(s.Run(t, "write open x; write other y"))
	h, visits := newHistory(s), new(Visits)
	v := h.Viewer(s.Caller(t, ann))
	open, err := walk(v, "open"+then)
	must(t, err)
	other, err := walk(v, "other"+then)
	must(t, err)
	must(t, h.Pins.Opened(index.NewScope(t.Context()), open, visits, false))
	s.ExpireHistory()
	must(t, h.Pins.Update(t.Context(), hlc.Latest, false))
	retained := func(n Node) bool { return h.CheckRetained(index.NewScope(t.Context()), n, nil) == nil }
	if !retained(open) || retained(other) {
		t.Errorf("retained: the open file %t, the other %t", retained(open), retained(other))
	}
	h.Pins.Closed(open, visits)
	must(t, h.Pins.Update(t.Context(), hlc.Latest, false))
	if pins := retain.ExpiredPins(s.Rows(ids.Namespace)); len(pins) > 0 || retained(open) {
		t.Errorf("after the close, the pins are %v", pins)
	}
}

// HI5: backup tools compare these numbers across versions of dfs.
func TestInodeHash(t *testing.T) {
	if got := historicalIno(7, 1763802000_000000001); got != 0xfefcba9a2031eb70 {
		t.Errorf("the hash for historical inode numbers has changed: %#x", got)
	}
}

// Whichever read fails, the request fails, and it leaves nothing in the caches that misleads the next one.
func TestEveryReadMayFail(t *testing.T) {
	s := vfstest.NewStore(t)
	then := s.Run(t, "mkdir d; write d/f old; mkdir closed; write closed/f secret")
	s.Must(ids.Namespace, retain.Snapshot{Name: "monday"}.Encode())
	s.Run(t, "rm d/f; rm d; mkdir d; write d/f new; rm closed/f; rm closed; mkdir closed; chmod closed 700")
	for path, want := range map[string]string{
		"d/f" + at(then):                    "old",
		"@snapshots/monday/d/f":             "old",
		"d/@history/f/" + VersionName(then): "old",
		at(then) + "/closed/f":              denied,
	} {
		for n, trial := range vfstest.EachRead(t) {
			h, ctx := newHistory(s), s.Caller(t, ann)
			if trial(&s.Faults, func() { read(h.Viewer(ctx), path) }) != (ctx.ReadErr() != nil) {
				t.Errorf("%s, read %d: the request has the error %v", path, n, ctx.ReadErr())
			}
			if got := read(h.Viewer(s.Caller(t, ann)), path); got != want {
				t.Errorf("%s after a failure of read %d: %s, want %s", path, n, got, want)
			}
		}
	}
}

// A testStore also has what a state.Reader needs.
type testStore interface {
	Store
	vfs.Store
}
