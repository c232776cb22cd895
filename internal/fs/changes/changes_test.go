package changes

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/command"
	"dfs/internal/fs/command/commandtest"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

const ann = 1000

// text returns an action and the paths that it concerns.
func text(action mountcall.Action, old, now *mountcall.State) string {
	words := []string{string(action)}
	for _, s := range []*mountcall.State{old, now} {
		if s != nil {
			words = append(words, s.Path)
		}
	}
	return strings.Join(slices.Compact(words), " ")
}

// logText returns the events, oldest first, or the kind of the error.
func logText(c *command.Call, req mountcall.LogRequest) string {
	reply, err := Log(c, req)
	if err != nil {
		return errs.KindOf(err).Error()
	}
	var lines []string
	for _, e := range slices.Backward(reply.Events) {
		lines = append(lines, text(e.Action, e.Old, e.New))
	}
	return strings.Join(lines, "; ")
}

func TestLog(t *testing.T) {
	for _, c := range []struct{ script, path, want string }{
		{"write f 1; write f 22; chmod f 600; rm f", "f", "added f; modified f; changed f; removed f"},
		{"write f 1; write tmp 22; mv tmp f", "f", "added f; modified f"},
		{"mkdir a; mkdir b; mkdir b/c; write a/f 1; mv a/f b/c/g; mv b e", "e/c/g",
			"added a/f; renamed a/f b/c/g; renamed b/c/g e/c/g"},
		// The other links of a file are not mistaken for its old or new name.
		{"mkdir a; mkdir z; write z/f 1; ln z/f a/link; mv z/f z/g", "z/g", "added z/f; renamed z/f z/g"},
		{"mkdir a; mkdir z; write z/f 1; ln z/f a/link; mv z/f z/g", "z/f", "added z/f; renamed z/f z/g"},
		{"write f 1; ln f g; rm f", "f", "added f; removed f"},
		{"write f 1; ln f g", "g", "added g"},
		{"mkdir d; write d/f 1; write out 2; mv out d/in; mv d/f f", "d",
			"added d; added d/f; added d/in; removed d/f"},
		// The log has everything that has had the path.
		{"write f 1; write g 2; rm f; mv g f", "f", "added f; added g; removed f; renamed g f"},
		{"write f 1; rm f; mkdir f", "f", "added f; removed f; added f"},
		{"mkdir f; write f/g 1; rm f/g; rm f; write f 2", "f", "added f; added f/g; removed f/g; removed f; added f"},
		{"mkdir d; mkdir e; write d/f 1; mv d old; mv e d", "d", "added d; added e; added d/f; removed d; renamed e d"},
		{"write f 1", "g", errs.NotFound.Error()},
	} {
		s := vfstest.NewStore(t)
		s.Run(t, c.script)
		if got := logText(commandtest.Call(t, s, 0), mountcall.LogRequest{Path: c.path}); got != c.want {
			t.Errorf("%s; log %s:\n got %s\nwant %s", c.script, c.path, got, c.want)
		}
	}
}

// A batch that removes a tree shows each removal, and a directory after its entries.
func TestLogOfRemovedTree(t *testing.T) {
	s := vfstest.NewStore(t)
	since := s.Run(t, "mkdir d; mkdir d/z; write d/a 1; write d/z/b 2")
	s.Run(t, "rmtree d")
	for _, deleted := range []bool{false, true} {
		got := logText(commandtest.Call(t, s, 0), mountcall.LogRequest{Path: ".", Since: since + 1, Deleted: deleted})
		if want := "removed d/z/b; removed d/a; removed d/z; removed d"; got != want {
			t.Errorf("with Deleted %v: got %s, want %s", deleted, got, want)
		}
	}
}

// What happens outside of an interval hides no event within it.
func TestLogOfInterval(t *testing.T) {
	s := vfstest.NewStore(t)
	s.Run(t, "write f 1")
	ino := s.InoAt(t, "f")
	utimes := contents.SetTimes{Ino: ino, Atime: contents.Time{Kind: contents.TimeNow}} // moves the atime to the data shard
	since := s.Must(s.DataShard(ino), utimes.Encode()).Timestamp
	read := contents.Access{Ino: ino, At: int64(s.Run(t, "chmod f 600")) + 1}
	s.Must(s.DataShard(ino), contents.Touch{Files: []contents.Access{read}}.Encode())
	until := s.Run(t, "mv f g")
	s.Run(t, "write f 2")
	got := logText(commandtest.Call(t, s, 0), mountcall.LogRequest{Path: "f", Since: since + 1, Until: until})
	if want := "changed f; renamed f g"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// A user does not learn the name that a file had in a closed directory.
func TestLogHidesPrivateNames(t *testing.T) {
	s := vfstest.NewStore(t)
	s.Run(t, "mkdir private; chmod private 700; write private/secret 1; mv private/secret f")
	for uid, want := range map[uint32]string{0: "added private/secret; renamed private/secret f", ann: "added f"} {
		if got := logText(commandtest.Call(t, s, uid), mountcall.LogRequest{Path: "f"}); got != want {
			t.Errorf("user %d: %s, want %s", uid, got, want)
		}
	}
}

// A long log is sent in parts.
func TestLogInParts(t *testing.T) {
	s := vfstest.NewStore(t)
	since := s.Mark()
	const count = command.ReplyItems + 10
	for i := range count {
		s.Run(t, fmt.Sprintf("symlink %d x", i))
	}
	c, sent := commandtest.Call(t, s, 0), 0
	c.Send = func(part any) error {
		sent += len(part.(mountcall.LogReply).Events)
		return nil
	}
	last, err := Log(c, mountcall.LogRequest{Path: ".", Since: since})
	if err != nil || sent == 0 || sent+len(last.Events) != count {
		t.Errorf("%d and then %d of %d events: %v", sent, len(last.Events), count, err)
	}
}

func TestDiff(t *testing.T) {
	for _, c := range []struct {
		script string
		uid    uint32
		want   string
	}{
		{"write d/f changed; write new x; rm g", 0, "[modified d/f removed g added new] []"},
		{"chmod d/f 600", 0, "[changed d/f] []"},
		{"mv d e", 0, "[renamed d e] []"},
		{"mv g d/f", 0, "[removed d/f renamed g d/f] []"},
		{"write tmp x; rm tmp", 0, "[] []"},
		{"write d/secret x; chmod d 700", 0, "[changed d added d/secret] []"},
		{"write d/secret x; chmod d 700", ann, "[changed d] [d]"},
	} {
		s := vfstest.NewStore(t)
		from := s.Run(t, "mkdir d; write d/f 1; write g 2")
		to := s.Run(t, c.script)
		reply, err := Diff(commandtest.Call(t, s, c.uid), mountcall.DiffRequest{Path: ".", From: from, To: to})
		var changes []string
		for _, change := range reply.Changes {
			changes = append(changes, text(change.Action, change.Old, change.New))
		}
		if got := fmt.Sprint(changes, reply.Skipped); err != nil || got != c.want {
			t.Errorf("%s, as user %d: %s, %v; want %s", c.script, c.uid, got, err, c.want)
		}
	}
}

// A user sees only the part of an event that happened in directories that it may list.
func TestWatch(t *testing.T) {
	s := vfstest.NewStore(t)
	at := s.Run(t, "mkdir private; chmod private 711")
	open := mountcall.WatchName{Path: []byte("f"), Dirs: []ids.Ino{ids.RootIno}}
	closed := mountcall.WatchName{Path: []byte("private/f"), Dirs: []ids.Ino{ids.RootIno, s.InoAt(t, "private")}}
	event := func(what string, names ...mountcall.WatchName) mountcall.WatchEvent {
		return mountcall.WatchEvent{At: at, What: what, Names: names}
	}
	feed := func(context.Context, mountcall.WatchRequest) (mountcall.WatchReply, error) {
		return mountcall.WatchReply{Events: []mountcall.WatchEvent{
			event(mountcall.WatchCreate, closed), event(mountcall.WatchRename, closed, open),
			event(mountcall.WatchWrite, closed, open), event(mountcall.WatchRename, open, closed),
		}}, nil
	}
	for uid, want := range map[uint32]string{
		0:   "[create private/f rename private/f f write private/f rename f private/f]",
		ann: "[create f write f remove f]",
	} {
		reply, err := Watch(commandtest.Call(t, s, uid), feed, mountcall.WatchRequest{Dir: ids.RootIno, After: at - 1})
		var words []string
		for _, e := range reply.Events {
			words = append(words, e.What)
			for _, name := range e.Names {
				words = append(words, string(name.Path))
			}
		}
		if got := fmt.Sprint(words); err != nil || got != want {
			t.Errorf("user %d: %s, %v; want %s", uid, got, err, want)
		}
	}
	_, err := Watch(commandtest.Call(t, s, ann), feed, mountcall.WatchRequest{Path: "private"})
	if errs.KindOf(err) != errs.AccessDenied {
		t.Errorf("watch a directory that cannot be listed: %v", err)
	}
}

// A failed read does not turn a rename into a removal, or leave out an event.
func TestEveryReadOfLogMayFail(t *testing.T) {
	s := vfstest.NewStore(t)
	s.Run(t, "mkdir a; mkdir b; write a/f 1; mv a/f b/g; write b/g 22")
	for _, req := range []mountcall.LogRequest{{Path: "b/g"}, {Path: "b"}} {
		want := logText(commandtest.Call(t, s, 0), req)
		for n, trial := range vfstest.EachRead(t) {
			c, got := commandtest.Call(t, s, 0), ""
			trial(&s.Faults, func() { got = logText(c, req) })
			if got != want && c.Ctx.ReadErr() == nil {
				t.Errorf("log %s, read %d: %s, want %s", req.Path, n, got, want)
			}
		}
	}
}
