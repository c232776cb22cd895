package restore

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

func by(process uint32) ids.Author { return ids.Author{Node: 2, Process: process} }

func TestChooseDeletion(t *testing.T) {
	// The last removal is that of the directory.
	for name, history := range map[string]string{
		"rm -r":                   "+ 0 1 900 2, + 0 1 900 2, + 0 1 900 2",
		"rm -ri":                  "+ 0 1 700 2, + 0 1 800 2, + 0 1 900 2, + 0 1 900 2",
		"an earlier rm":           "- 0 1 897 3, + 0 1 900 2, + 0 1 900 2, + 0 1 900 2",
		"rsync, and later rmdir":  "- 0 1 10 4, + 0 1 20 3, + 0 1 30 3, + 0 1 9000 2",
		"xargs rm":                "+ 0 1 899.1 4, + 0 1 899.2 4, + 0 1 899.5 3, + 0 1 899.6 3, + 0 1 900 2",
		"a slow loop":             "- 0 1 100 6, + 0 1 880 5, + 0 1 885 4, + 0 1 890 3, + 0 1 900 2",
		"two at once":             "+ 0 1 880 2, + 0 1 890 3, + 0 1 900 2, + 0 1 900 2",
		"rm -r failed at first":   "+ 0 1 800 3, + 0 1 802 3, + 801 9 900 2, + 0 1 900 2",
		"cleaned and built again": "- 0 1 800 3, - 0 1 802 3, + 803 9 900 2, + 0 1 900 2",
		"just after a checkout":   "- 0 1 899.9 3, + 899.9 3 900 2, + 0 1 900 2",
		"a swap file":             "+ 0 1 899 2, - 5 3 899.5 3, + 0 1 900 2, + 0 1 900 2",
		"beside a queue":          "- 898 8 898.5 9, - 899 8 899.2 9, - 899.5 8 899.9 9, + 0 1 900 2, + 0 1 900 2",
		"a file server":           "- 0 2 100 2, - 850 2 850.1 2, + 0 2 890 2, + 0 2 900 2, + 0 2 900 2",
		"unknown processes":       "- 0 0 700 0, - 850 0 850.1 0, + 0 0 890 0, + 0 0 900 0, + 0 0 900 0",
		"a script, and rmdir":     "+ 0 3 800 3, + 0 3 805 3, + 0 1 900 2",
		"an editor, and rmdir":    "+ 0 1 700 4, - 5 3 800 3, + 0 1 900 2",
	} {
		all, want := parseRemovals(t, history)
		all[0].isDir = true
		for _, r := range all[1:] {
			r.parent = all[0]
		}
		if chooseDeletion(all, 0); marks(all) != want {
			t.Errorf("%s: got %s, want %s", name, marks(all), want)
		}
	}
}

func TestLastDeletion(t *testing.T) {
	for name, history := range map[string]string{
		"then an editor exits":        "+ 0 1 800 2, - 5 3 900 3",
		"a shell that becomes rm":     "+ 0 1 900 2, + 899.9 2 900.1 2",
		"an editor deletes and exits": "+ 0 1 900 2, - 5 2 900.5 2",
		"then a script runs":          "+ 0 1 800 2, - 900 3 900.1 4",
		"a file that was just made":   "+ 900 3 900.1 4",
		"files that were just made":   "- 0 1 800 2, + 900 3 900.1 4, + 900 3 900.1 4",
		"a file server":               "+ 0 2 900 2, + 0 2 900 2, - 950 2 950.1 2",
	} {
		all, want := parseRemovals(t, history)
		if chooseDeletion(all, lastDeletion(all)); marks(all) != want {
			t.Errorf("%s: got %s, want %s", name, marks(all), want)
		}
	}
}

// parseRemovals returns the removals of a history, newest first, and their marks. Each is written as "+" if it
// belongs to the deletion or else "-", the second and process of its creation, and those of the removal.
func parseRemovals(t *testing.T, history string) (all []*removal, want string) {
	for _, text := range slices.Backward(strings.Split(history, ",")) {
		var mark string
		var created, removed float64
		r := &removal{creator: by(0), remover: by(0)}
		if _, err := fmt.Sscan(text, &mark, &created, &r.creator.Process, &removed, &r.remover.Process); err != nil {
			t.Fatal(err)
		}
		r.created, r.time = hlc.Timestamp(created*float64(time.Second)), hlc.Timestamp(removed*float64(time.Second))
		all, want = append(all, r), mark+want
	}
	return all, want
}

func marks(all []*removal) (text string) {
	for _, r := range all {
		text = map[bool]string{true: "+", false: "-"}[r.chosen] + text
	}
	return text
}

// files lists the paths below d, with the contents of each.
func (w *world) files() string {
	var list []string
	all := w.entries("d")
	for _, name := range slices.Sorted(maps.Keys(all))[1:] {
		list = append(list, strings.TrimSuffix(name[2:]+"="+w.Text(all[name].Ino), "="))
	}
	return strings.Join(list, " ")
}

func TestUndelete(t *testing.T) {
	const rest, whole = "rm d/sub/b; rm d/sub; rm d/log", "a=1 log=3 sub sub/b=2"
	for name, c := range map[string]struct {
		steps []string // alternately by the deleting process and by another
		want  string
	}{
		"a logger":         {[]string{"rm d/a", "write d/log 34", rest + "; rm d"}, "a=1 log=34 sub sub/b=2"},
		"a save by rename": {[]string{"rm d/a", "write d/t 4; mv d/t d/log", rest + "; rm d"}, "a=1 log=4 sub sub/b=2"},
		"a new file":       {[]string{"rm d/a", "write d/z 5", rest + "; rm d/z; rm d"}, whole + " z=5"},
		"a journal":        {[]string{"rm d/a", "write d/j 5; rm d/j", rest + "; rm d"}, whole},
		"its own journal":  {[]string{"write d/j 5; rm d/j; write d/j 6; rm d/j; rm d/a; " + rest + "; rm d"}, whole},
		"a rescued file":   {[]string{"rm d/sub/b", "mv d/a a", "rm d/sub; rm d/log; rm d"}, "log=3 sub sub/b=2"},
		"rsync and rmdir":  {[]string{"rm d/a; " + rest + "; chmod d 700", "rm d"}, whole},
		"rsync alone": {
			[]string{"rm d/a; rm d/sub/b", "write d/log 4; write d/j 5; rm d/j; write d/new 6"},
			"a=1 log=4 new=6 sub sub/b=2",
		},
		"made again":    {[]string{"rm d/a; " + rest + "; rm d", "mkdir d; mkdir d/sub; write d/log 4"}, "a=1 log=4 sub sub/b=2"},
		"renamed later": {[]string{"rm d/sub/b", "mv d/sub d/z"}, "a=1 log=3 z z/b=2"},
		"replaced by an older directory": {
			[]string{"mkdir e", "write d/log 34", "rm d/a; " + rest + "; rm d", "mv e d"}, "a=1 log=34 sub sub/b=2",
		},
		"a journal that another process ends": {[]string{"rm d/sub/b; write d/a-wal 5", "rm d/a-wal"}, whole},
		"a journal with its database": {
			[]string{"chmod d 700", "write d/a-wal 5", "rm d/a-wal; rm d/a"}, "a=1 a-wal=5 log=3 sub sub/b=2",
		},
		"its own lock file": {[]string{"write d/index.lock; rm d/a; rm d/index.lock"}, whole},
		"one batch":         {[]string{"rmtree d"}, whole},
		"moved away":        {[]string{"mv d e"}, whole},
	} {
		w := newWorld(t)
		w.RunAs(t, by(1), "mkdir d; mkdir d/sub; write d/a 1; write d/sub/b 2; write d/log 3")
		for i, step := range c.steps {
			w.RunAs(t, by(uint32(2+i%2)), step)
		}
		if err := w.restore(0, request{Path: "d"}, nil); err != nil {
			t.Errorf("%s: %v", name, err)
		} else if got := w.files(); got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}

// An undelete says what it leaves out, and the time that it gives brings that back too.
func TestUndeleteReportsTheRest(t *testing.T) {
	w := newWorld(t)
	w.RunAs(t, by(1), "mkdir d; mkdir d/sub; write d/sub/old 1; write d/a 2; ln d/a d/b; write d/c 3")
	w.RunAs(t, ids.Author{Node: 3, UID: ann}, "rm d/sub/old")
	w.RunAs(t, by(2), "rm d/a; rm d/c; rm d/b; rm d/sub; rm d")
	w.RunAs(t, by(3), "mkdir d; write d/c new")
	var reply mountcall.RestoreReply
	keep := func(r mountcall.RestoreReply) error { reply = r; return nil }
	err := w.restore(0, request{Path: "d"}, keep)
	if d := reply.Deletion; err != nil || d.Author.Node != 2 || d.Reused != 1 {
		t.Fatalf("%v, %+v", err, d)
	}
	if w.files() != "a=2 b=2 c=new sub" || w.InoAt(t, "d/a") != w.InoAt(t, "d/b") || reply.Deletion.Earlier != 1 {
		t.Errorf("got %s, and %+v", w.tree("d"), reply.Deletion)
	}
	err = w.restore(0, request{Path: "d", Since: reply.Deletion.EarlierSince}, keep)
	if err != nil || w.files() != "a=2 b=2 c=new sub sub/old=1" || reply.Top != "d/sub/old" || !reply.New {
		t.Errorf("%v, %s, %+v", err, w.files(), reply)
	}
	if err := w.restore(0, request{Path: "d"}, nil); errs.KindOf(err) != errs.Exists {
		t.Errorf("with nothing left to undelete: %v", err)
	}
}

// An undelete never replaces a file, however late that appears.
func TestUndeleteBesideWriter(t *testing.T) {
	w := newWorld(t)
	w.run("mkdir d; write d/a 1; write d/b 2; rm d/a; rm d/b; rm d")
	err := w.restore(0, request{Path: "d"}, w.interfering("mkdir d; write d/b new"))
	if err != nil || w.files() != "a=1 b=new" || len(w.entries(".")) != 4 {
		t.Errorf("%v, %s", err, w.tree("."))
	}
}

// A user learns nothing of the names in a closed directory, and does not get it back empty.
func TestUndeleteOfClosedDirectory(t *testing.T) {
	w := newWorld(t)
	w.run("mkdir d; chown d 1000; mkdir d/p; chmod d/p 700; write d/p/secret x; rm d/p/secret")
	if err := w.restore(ann, request{Path: "d"}, nil); errs.KindOf(err) != errs.Exists {
		t.Errorf("while it exists: %v", err)
	}
	w.run("rm d/p")
	err := w.restore(ann, request{Path: "d"}, nil)
	if errs.KindOf(err) != errs.AccessDenied || strings.Contains(err.Error(), "secret") || w.files() != "" {
		t.Errorf("after its removal: %v, %s", err, w.files())
	}
}

// A directory comes back with the permissions that last protected its files.
func TestUndeleteKeepsDirectoryClosed(t *testing.T) {
	w := newWorld(t)
	w.run("mkdir d; write d/old 1; rm d/old; chmod d 700; write d/secret 2; rm d/secret; rm d")
	if err := w.restore(0, request{Path: "d"}, nil); err != nil || !strings.HasPrefix(w.tree("."), "d 700") {
		t.Errorf("%v, %s", err, w.tree("."))
	}
}

func TestUndeleteOfLockedJournal(t *testing.T) {
	w := newWorld(t)
	w.run("write db 1; write db-wal 2; rm db-wal")
	w.lock("db", false)
	if err := w.restore(0, request{Path: "db-wal"}, nil); errs.KindOf(err) != errs.Busy {
		t.Errorf("%v, %s", err, w.tree("."))
	}
}

// A tree that was renamed to the temporary name is not taken for what a crash has left.
func TestTemporaryNameIsTaken(t *testing.T) {
	w := newWorld(t)
	w.run("mkdir other; mkdir d; mkdir d/x; rm d/x")
	var staging string
	_ = w.restore(0, request{Path: "d/x"}, func(mountcall.RestoreReply) error {
		if staging = w.files(); staging != "" {
			return errs.Interrupted
		}
		return nil
	})
	w.run("mv other d/" + staging)
	if err := w.restore(0, request{Path: "d/x"}, nil); err != nil || w.files() != staging+" x" {
		t.Errorf("%v, %s", err, w.files())
	}
}

// Until selects an earlier deletion, even if its directory or a later file of that name has been deleted since.
func TestUndeleteUntil(t *testing.T) {
	for later, want := range map[string]string{
		"rm d/c":                  "a=1 b=2",
		"rm d/c; rm d":            "a=1 b=2",
		"write d/a later; rm d/a": "a=1 b=2 c=3",
	} {
		w := newWorld(t)
		created := w.RunAs(t, by(1), "mkdir d; write d/a 1; write d/b 2; write d/c 3")
		until := w.RunAs(t, by(2), "rm d/a; rm d/b")
		w.RunAs(t, by(3), later)
		if err := w.restore(0, request{Path: "d", Until: created}, nil); errs.KindOf(err) != errs.NotFound {
			t.Errorf("%s, until a moment before all deletions: %v", later, err)
		}
		if err := w.restore(0, request{Path: "d", Until: until}, nil); err != nil || w.files() != want {
			t.Errorf("%s: %v; got %s, want %s", later, err, w.files(), want)
		}
	}
}

// After a script has emptied a directory twice, the undelete says how to get what the first run removed.
func TestUndeleteCountsFormerDirectories(t *testing.T) {
	w := newWorld(t)
	for i, script := range []string{"mkdir d; write d/a 1", "rm d/a; rm d", "mkdir d", "rm d"} {
		w.RunAs(t, by(uint32(1+i)), script)
	}
	var d *mountcall.Deletion
	err := w.restore(0, request{Path: "d"}, func(r mountcall.RestoreReply) error { d = r.Deletion; return nil })
	if err != nil || d.Earlier != 1 || w.files() != "" {
		t.Fatalf("%v, %+v, %s", err, d, w.tree("."))
	}
	if err := w.restore(0, request{Path: "d", Since: d.EarlierSince}, nil); err != nil || w.files() != "a=1" {
		t.Errorf("%v, %s", err, w.files())
	}
}

// An interval that selects nothing is an error, not an empty or incomplete directory.
func TestUndeleteOfEmptyInterval(t *testing.T) {
	for _, scripts := range [][2]string{{"rm d/a; rm d", "mkdir e"}, {"write d/b 2", "rm d/a; mv d e"}} {
		w := newWorld(t)
		since := w.run("mkdir d; write d/a 1; "+scripts[0]) + 1
		w.run(scripts[1])
		if err := w.restore(0, request{Path: "d", Since: since}, nil); errs.KindOf(err) != errs.NotFound {
			t.Errorf("%q: %v, %s", scripts, err, w.tree("."))
		}
	}
}
