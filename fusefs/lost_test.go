package fusefs

import (
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/objects"
)

// loseEmptyFiles makes the files lost that have never been written, up to the one with the path last.
func (s *fakeStore) loseEmptyFiles(t *testing.T, last string) {
	upTo := s.inoAt(t, last)
	s.mu.Lock()
	defer s.mu.Unlock()
	tx, at := s.index.Begin(), s.clock.Now(s.Physical())
	for sub := range s.shards {
		objects.DeclareLoss(tx.Writer(ids.Subgroup(sub+1), at), at-1, at, upTo)
	}
	must(t, tx.Commit())
	s.newest = at
}

// A write to a lost file fails at once, until the file is truncated. Any backup counts as newer.
func TestWriteToLostFile(t *testing.T) {
	m := mount(t)
	m.sh(t, ": >>f; : >>g")
	m.store.loseEmptyFiles(t, "g")
	f := m.openFile(t, "f", os.O_WRONLY)
	_, err := f.WriteAt([]byte("x"), 0)
	wantErrno(t, "pwrite", err, unix.EIO)
	must(t, f.Truncate(0))
	_, err = f.WriteAt([]byte("x"), 0)
	must(t, err)
	must(t, f.Close())
	if got := m.sh(t, "touch -d 2001-01-01 f; cp -u f g; cat g"); got != "x" {
		t.Errorf("after cp -u from an old backup: %q", got)
	}
}

// A partial restore keeps the names of lost files that were moved. Errors name the path in history.
func TestRestoreAroundLostFiles(t *testing.T) {
	m := mount(t)
	m.sh(t, "mkdir -p d/sub; cd d; for f in a b sub/c; do : >>$f; done; echo text >good; echo text >sub/good")
	m.store.loseEmptyFiles(t, "d/sub/c")
	m.sh(t, "mkdir other")
	at := m.moment(t)
	m.sh(t, "cd d; mv a moved; mv sub sub2; ln b link; echo new >new")
	reply := m.restore(t, restoreRequest{Path: "d", At: at, Partial: true})
	const want = "b\ngood\nmoved\nsub/good\nsub2/c"
	if got := m.sh(t, "find d -type f -printf '%P\\n' | sort"); got != want || !reply.LostNow {
		t.Errorf("the files are %q, want %q; %+v", got, want, reply)
	}
	if r := m.restore(t, restoreRequest{Path: "d/b", At: at, Partial: true}); r.Lost != 1 {
		t.Errorf("the restore of a lost file: %+v", r)
	}
	m.sh(t, "mv d/moved d/good")
	_, err := m.restoreAs(0, restoreRequest{Path: "d", At: at, Partial: true}, nil)
	if errs.KindOf(err) != errs.Exists {
		t.Errorf("with a lost file in the way: %v", err)
	}
	_, err = m.restoreAs(0, restoreRequest{Path: "d/sub", At: at, To: "copy"}, nil)
	if err == nil || !strings.HasPrefix(err.Error(), `"d/sub/c": `) {
		t.Errorf("to another path: %v", err)
	}
}

// A loss changes no record of a file, but a diff does not take the file for unchanged.
func TestDiffListsLostFiles(t *testing.T) {
	m := mount(t)
	m.sh(t, "mkdir d; : >>d/f; echo text >d/good")
	before := m.moment(t)
	m.store.loseEmptyFiles(t, "d/good")
	after := m.moment(t)
	for _, from := range []hlc.Timestamp{before, after} {
		reply, err := m.diff(t, "d", from, after)
		if got := changesText(reply.Changes); err != nil || got != "unknown d/f" {
			t.Errorf("from %v: %q, %v", from, got, err)
		}
	}
}
