package fusefs

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/api/mountcall"
	commands "dfs/internal/cli/history"
	"dfs/internal/cli/ui"
	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/locks"
	"dfs/namespace/retain"
)

// A write to a lost file fails at once, until the file is truncated. Any backup counts as newer.
func TestWriteToLostFile(t *testing.T) {
	m := mount(t)
	m.sh(t, ": >>f; : >>g")
	m.store.LoseEmptyFiles(t, "g")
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

// A partial restore moves lost files back to their old names. Errors name the path in history.
func TestRestoreAroundLostFiles(t *testing.T) {
	m := mount(t)
	m.sh(t, "mkdir -p d/sub; cd d; for f in a b sub/c; do : >>$f; done; echo text >good; echo text >sub/good")
	m.store.LoseEmptyFiles(t, "d/sub/c")
	m.sh(t, "mkdir other")
	at := m.moment(t)
	m.sh(t, "cd d; mv a moved; mv sub sub2; ln b link; echo new >new")
	reply := m.restore(t, restoreRequest{Path: "d", At: at, Partial: true})
	const want = "a\nb\ngood\nsub/c\nsub/good"
	if got := m.sh(t, "find d -type f -printf '%P\\n' | sort"); got != want || !reply.LostNow {
		t.Errorf("the files are %q, want %q; %+v", got, want, reply)
	}
	if r := m.restore(t, restoreRequest{Path: "d/b", At: at, Partial: true}); r.Lost != 1 {
		t.Errorf("the restore of a lost file: %+v", r)
	}
	m.sh(t, "mv d/a d/good")
	m.restore(t, restoreRequest{Path: "d", At: at, Partial: true})
	m.expect(t, "", "cd d; cat good; find * -type f | sort", "text\n"+want)
	_, err := m.restoreAs(0, restoreRequest{Path: "d/sub", At: at, To: "copy"}, nil)
	if err == nil || !strings.HasPrefix(err.Error(), `"d/sub/c": `) {
		t.Errorf("to another path: %v", err)
	}
}

// A loss changes no record of a file, but a diff does not take the file for unchanged.
func TestDiffListsLostFiles(t *testing.T) {
	m := mount(t)
	m.sh(t, "mkdir d; : >>d/f; echo text >d/good")
	before := m.moment(t)
	m.store.LoseEmptyFiles(t, "d/good")
	after := m.moment(t)
	for from, want := range map[hlc.Timestamp]string{before: "unknown d/f", after: ""} {
		reply, err := m.diff(t, "d", from, after)
		if got := changesText(reply.Changes); err != nil || got != want {
			t.Errorf("from %v: %q, %v; want %q", from, got, err, want)
		}
	}
}

// A log names the gaps that may hide a change to its files, and a bisection refuses to cross them.
func TestLogAcrossGap(t *testing.T) {
	for _, names := range []bool{true, false} {
		m := mount(t)
		now := func() hlc.Timestamp { return m.store.Must(ids.Namespace, locks.NoOp()).Timestamp }
		m.sh(t, "mkdir d; echo old >d/f")
		good, gap := now(), hlc.Gap{After: now()}
		if now(); names {
			gap.Before = m.store.Must(ids.Namespace, retain.Missed{Since: gap.After}.Encode()).Timestamp
		} else {
			gap.Before = m.store.Declare(func(w index.Writer, at hlc.Timestamp) {
				contents.DeclareLoss(w, gap.After, at, 0)
			})
		}
		m.sh(t, ": >d/g") // one event, however slow the machine is
		for req, incomplete := range map[mountcall.LogRequest]bool{
			{Path: "d"}:                    true,
			{Path: "d", Since: good}:       true, // no record of f is in this interval
			{Path: "d", Limit: 2}:          true,
			{Path: "d/f"}:                  true,
			{Path: "d/g"}:                  names, // an earlier file may have had the name
			{Path: "d", Deleted: true}:     names,
			{Path: "d", Limit: 1}:          false,
			{Path: "d", Until: gap.After}:  false,
			{Path: "d", Since: gap.Before}: false,
		} {
			var want []hlc.Gap
			if incomplete {
				want = append(want, gap)
			}
			reply, err := mountcall.Log.Do(t.Context(), m.target(t, "").Mount, req)
			if err != nil || !slices.Equal(reply.Gaps, want) || len(reply.Events) == 0 && !req.Deleted {
				t.Errorf("gap in the namespace: %v; %+v: %+v, %v; want the gaps %v", names, req, reply, err, want)
			}
		}
		hasNoG := func(trial commands.Trial) (commands.Verdict, error) {
			if _, err := os.Stat(trial.Dir + "/g"); err == nil {
				return commands.Bad, nil
			}
			return commands.Good, nil
		}
		for good, want := range map[hlc.Timestamp]errs.Kind{good: errs.IO, gap.Before: errs.OK} {
			if _, err := commands.Bisect(t.Context(), m.target(t, "d"), good, now(), hasNoG); errs.KindOf(err) != want {
				t.Errorf("gap in the namespace: %v; the bisection from %v: %v, want %v", names, good, err, want)
			}
		}
	}
}

// After a rewind of the namespace, a shard vouches only for the last version of a file.
func TestLogOfLostVersions(t *testing.T) {
	m := mount(t)
	m.sh(t, "echo one >f; echo only >steady")
	since := m.moment(t)
	m.sh(t, "echo two >>f; echo three >>f")
	upTo := m.store.InoAt(t, "steady")
	revived := m.store.Declare(func(w index.Writer, at hlc.Timestamp) { contents.DeclareRevival(w, at, upTo) })
	log, err := commands.Log(t.Context(), m.target(t, "f"), commands.LogOptions{Since: since})
	if err != nil || len(log.Events) != 2 || log.Events[1].Action != mountcall.Unknown ||
		len(log.Gaps) != 1 || log.Gaps[0].Before != revived {
		t.Errorf("a file with lost versions: %+v, %v", log, err)
	}
	log, err = commands.Log(t.Context(), m.target(t, "steady"), commands.LogOptions{Since: since})
	if err != nil || len(log.Gaps) > 0 {
		t.Errorf("an unchanged file: %+v, %v", log, err)
	}
}

// The views of the web page say when a gap may hide something from them.
func TestPageAcrossGap(t *testing.T) {
	m := mount(t)
	m.sh(t, "mkdir d; touch d/f d/g; rm d/g")
	page, err := ui.New(m.target(t, ""))
	must(t, err)
	server := httptest.NewServer(page)
	defer server.Close()
	for _, want := range []bool{false, true} {
		for _, view := range []string{"deleted?path=d", "versions?path=d/f", "activity?path=d"} {
			response, err := server.Client().Get(page.URL(server.Listener) + "api/" + view)
			must(t, err)
			var reply struct{ Gaps bool }
			err = json.NewDecoder(response.Body).Decode(&reply)
			response.Body.Close()
			if err != nil || response.StatusCode != http.StatusOK || reply.Gaps != want {
				t.Errorf("%s: %s, %v, gaps %v; want %v", view, response.Status, err, reply.Gaps, want)
			}
		}
		since := m.store.Must(ids.Namespace, locks.NoOp()).Timestamp
		m.store.Must(ids.Namespace, retain.Missed{Since: since}.Encode())
	}
}
