package restore

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
)

// newDamagedWorld returns a world in which a rollback of d to the moment at takes steps of every kind.
func newDamagedWorld(t *testing.T) (w *world, at hlc.Timestamp) {
	w = newWorld(t)
	at = w.run("write older theirs; mkdir other; write other/f theirs; mkdir d; mkdir d/sub; write d/sub/f one;" +
		"write d/same x; mkdir d/db; write d/written one; write d/replaced one; write d/removed one;" +
		"write d/moved one; write d/mode one")
	w.run("write d/written two; rm d/replaced; write d/replaced two; rm d/removed; mv d/moved d/away;" +
		"write d/moved two; chmod d/mode 600; write d/added two; write d/sub/f two;" +
		"write d/db/journal x; rm d/db/journal")
	return w, at
}

// otherWork maps what a program may do during that rollback to the trace that the work leaves in world.tree.
var otherWork = map[string]string{
	"write d/written theirs":  "theirs",
	"write d/replaced theirs": "theirs",
	"write d/removed theirs":  "theirs",
	"write d/moved theirs":    "theirs",
	"write d/away theirs":     "theirs",
	"write d/added theirs":    "theirs",
	"chmod d/written 611":     "611",
	"chmod d/mode 611":        "611",
	"chmod d/db 611":          "611",
	"chown d/replaced 77":     " 77 ",
	"mv older d/written":      "theirs",
	"mv older d/added":        "theirs",
	"mv d/written d/theirs":   "theirs",
	"swap other d/sub":        "theirs",
}

// restoreAround calls work after the given number of replies. ran is false if the restore has ended before.
func (w *world) restoreAround(req request, replies int, work func()) (ran bool, err error) {
	err = w.restore(0, req, func(mountcall.RestoreReply) error {
		if replies == 0 {
			work()
		}
		replies--
		return nil
	})
	return replies < 0, err
}

// Whatever a program does in a restored path, and before whichever batch, the restore tells its undo.
func TestOverlapIsReported(t *testing.T) {
	for work := range otherWork {
		for replies, ran := 0, true; ran; replies++ {
			w, at := newDamagedWorld(t)
			var err error
			ran, err = w.restoreAround(request{Path: "d", At: at, Touch: true}, replies, func() { w.run(work) })
			if err != nil || ran != (w.last.Overlap != "") {
				t.Errorf("%q after %d replies (ran: %v): the overlap is %q: %v", work, replies, ran, w.last.Overlap, err)
			}
		}
	}
}

func TestWorkElsewhereIsNoOverlap(t *testing.T) {
	for replies, ran := 0, true; ran; replies++ {
		w, at := newDamagedWorld(t)
		var err error
		ran, err = w.restoreAround(request{Path: "d", At: at, UnchangedSince: w.Mark()}, replies, func() {
			w.run("write d/same y; write d/sub/new y; chmod older 600; write d/db/journal x; rm d/db/journal")
			read := w.InoAt(t, "d/written")
			attr, _ := contents.Stat(w.Rows(w.DataShard(read)), read)
			access := contents.Access{Ino: read, OldAtime: attr.Atime, At: int64(w.Mark())}
			w.Must(w.DataShard(read), contents.Touch{Files: []contents.Access{access}}.Encode())
		})
		if err != nil || w.last.Overlap != "" {
			t.Errorf("after %d replies: the overlap is %q: %v", replies, w.last.Overlap, err)
		}
	}
}

// An undo discards no work that is newer than the user's consent.
func TestUnchangedSince(t *testing.T) {
	for work, trace := range otherWork {
		w, at := newDamagedWorld(t)
		req := request{Path: "d", At: at, UnchangedSince: w.Mark()}
		w.run(work)
		want := w.tree("d")
		if err := w.restore(0, req, nil); !errors.Is(err, errOverlap) || w.tree("d") != want {
			t.Errorf("%q before the plan: %v; the tree is %s", work, err, w.tree("d"))
		}

		for replies, ran := 0, true; ran; replies++ {
			w, at := newDamagedWorld(t)
			var err error
			req := request{Path: "d", At: at, UnchangedSince: w.Mark()}
			ran, err = w.restoreAround(req, replies, func() { w.run(work) })
			noticed := errs.KindOf(err) == errs.Busy || w.last.Overlap != ""
			if ran != noticed || ran != strings.Contains(w.tree("d"), trace) {
				t.Errorf("%q after %d replies (ran: %v): %v; the tree is %s", work, replies, ran, err, w.tree("d"))
			}
		}
	}
}

// The path leads to another file, although neither that file nor its name is new.
func TestDirectoryAboveIsReplaced(t *testing.T) {
	w, at := newDamagedWorld(t)
	req := request{Path: "d/sub/f", At: at, UnchangedSince: w.Mark()}
	w.run("swap other d/sub")
	if err := w.restore(0, req, nil); !errors.Is(err, errOverlap) {
		t.Errorf("%v; the tree is %s", err, w.tree("d/sub"))
	}
}

// Work that arrives within a batch is either left alone, or listed with a moment that shows the work.
// That also holds if the undo then stops at other work.
func TestOverwrittenWorkIsListed(t *testing.T) {
	for _, work := range []string{"write d/written theirs", "write d/written theirs; chmod d/db 611"} {
		listed := 0
		for ops, ran := 0, true; ran; ops++ {
			w, at := newDamagedWorld(t)
			written := w.InoAt(t, "d/written")
			left := ops
			w.kernel.onApplied = func() {
				if left == 0 {
					w.run(work)
				}
				left--
			}
			var overwritten []mountcall.Work
			req := request{Path: "d", At: at, UnchangedSince: w.Mark()}
			err := w.restore(0, req, func(reply mountcall.RestoreReply) error {
				overwritten = append(overwritten, reply.Overwritten...)
				return nil
			})
			ran = left < 0
			if !ran || w.Text(written) == "theirs" {
				continue
			}
			i := slices.IndexFunc(overwritten, func(o mountcall.Work) bool { return o.Path == "d/written" })
			if i < 0 {
				t.Fatalf("%q after %d operations is lost, and the list is %v: %v", work, ops, overwritten, err)
			}
			shard := w.DataShard(written)
			if then, _ := contents.Stat(w.Index(shard).At(shard, overwritten[i].At), written); then.Size != 6 {
				t.Errorf("%q after %d operations: the listed moment has %d bytes", work, ops, then.Size)
			}
			listed++
		}
		if listed == 0 {
			t.Errorf("%q was never overwritten", work)
		}
	}
}

func TestSparedPaths(t *testing.T) {
	w := newWorld(t)
	at := w.run("mkdir d; write d/a one; write d/edited one; write d/removed one")
	w.run("write d/edited two; rm d/removed; mkdir d/new; write d/new/f two")
	want := w.tree("d")
	w.run("mv d/a d/b")
	err := w.restore(0, request{Path: "d", At: at, Spare: []string{"d/edited", "d/new", "d/removed"}}, nil)
	if got := w.tree("d"); err != nil || got != want {
		t.Errorf("%v; the tree is %s, want %s", err, got, want)
	}
}

func TestMomentOfOverwrittenWork(t *testing.T) {
	v := pathVersions{own: []hlc.Timestamp{50, 40, 10}, others: []hlc.Timestamp{60, 30, 20}}
	if at := v.firstOverwritten(); at != 30 {
		t.Errorf("the moment is %d, want the last one before the job has overwritten the work", at)
	}
}
