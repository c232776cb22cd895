package fusefs

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"dfs/internal/api/mountcall"
	commands "dfs/internal/cli/history"
	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// A restore leaves alone what a subdirectory's rule has discarded. Any other gap is an error.
func TestRestoreOfDiscardedHistory(t *testing.T) {
	m := mount(t)
	m.sh(t, "mkdir -p d/scratch d/db; cd d; echo old | tee f busy scratch/a db/table >/dev/null")
	at := m.moment(t)
	m.sh(t, "cd d; echo new | tee f busy scratch/b db/table >/dev/null")
	ino := func(path string) ids.Ino { return ids.Ino(stat(t, m.dir+"/d/"+path).Ino) }
	horizon := m.store.Mark()
	discard := func(path string) {
		next := namespace.NextHorizon(m.store.Index(ids.Namespace), ino(path), horizon)
		h := retain.InodeHorizon{Ino: ino(path), Horizon: next}
		m.store.Must(ids.Namespace, retain.Expire{Cutoff: horizon, Inodes: []retain.InodeHorizon{h}}.Encode())
	}
	for dir, path := range map[string]string{"scratch": "scratch", "db": "db/table"} {
		m.store.Must(ids.Namespace, retain.SetKeep{Dir: ino(dir)}.Encode())
		discard(path)
	}
	if got := m.restore(t, restoreRequest{Path: "d", At: at, To: "copy"}).Expired; len(got) != 2 {
		t.Errorf("left out %q", got)
	}
	m.expect(t, "", "find copy | sort | xargs", "copy copy/busy copy/db copy/f")

	discard("busy")
	for _, path := range []string{"d", "d/db", "d/scratch"} {
		_, err := m.restoreAs(0, restoreRequest{Path: path, At: at}, nil)
		if errs.KindOf(err) != errs.Stale || !strings.Contains(hint.Of(err), horizon.String()) {
			t.Errorf("restore of %s: %v, with the hint %q", path, err, hint.Of(err))
		}
	}
	if _, err := m.diff(t, "d/scratch", at, horizon); errs.KindOf(err) != errs.Stale {
		t.Errorf("diff of a discarded directory: %v", err)
	}
	req := restoreRequest{Path: "d", At: at, Partial: true}
	m.sh(t, "mv d/scratch d/moved; chattr +i d/moved")
	if _, err := m.restoreAs(0, req, nil); errs.KindOf(err) != errs.NotEmpty {
		t.Errorf("a restore that would remove files without history: %v", err)
	}
	m.sh(t, "chattr -i d/moved") // now it can be moved back
	if got := fmt.Sprint(m.restore(t, req).Expired); got != "[d/busy d/scratch d/db/table]" {
		t.Errorf("left out %s", got)
	}
	m.expect(t, "", "cd d; grep . f busy scratch/? db/table | xargs",
		"f:old busy:new scratch/a:old scratch/b:new db/table:new")
}

// A file gets a copy of its old contents if it cannot share them, as when their shard has just moved.
func TestRestoreCopiesBetweenGroups(t *testing.T) {
	m, _ := mountRemote(t)
	m.sh(t, `mkdir d; cd d; umask 0; for f in a b c d; do seq 30000 >$f
		echo $f | dd of=$f bs=4096 seek=100 conv=notrunc status=none; truncate -s 500000 $f; done`)
	const summary = "cd d; cksum *; stat -c %s,%b *"
	want, at := m.sh(t, summary), m.moment(t)
	m.sh(t, "cd d; umask 0; for f in a b c d; do seq 100000 >$f; done")
	m.store.FailWith(func(sub ids.Subgroup, op []byte) errs.Kind {
		if _, _, isClone := contents.SourceOf(op); sub != ids.Namespace && isClone {
			return errs.CrossDevice
		}
		return errs.OK
	})
	reply, err := m.restoreAs(1001, restoreRequest{Path: "d", At: at}, nil)
	if must(t, err); reply.Copied == 0 {
		t.Error("no bytes were copied")
	}
	m.expect(t, "", summary, want)
}

func TestRestoreFollowsRenames(t *testing.T) {
	m := mount(t)
	m.sh(t, "mkdir d; echo old >a")
	at := m.moment(t)
	m.sh(t, "mv a d/b; sed -i s/old/new/ d/b; echo x >c; mv c later")
	for path, want := range map[string]errs.Kind{"d/b": errs.OK, "later": errs.NotFound} {
		target := mountcall.Target{Mount: mountcall.Mount{Dir: m.dir}, Path: path}
		if _, err := commands.Restore(t.Context(), target, commands.RestoreOptions{At: at}); errs.KindOf(err) != want {
			t.Errorf("%s: %v", path, err)
		}
	}
	m.expect(t, "", "cat d/b later; ls", "old\nx\nd\nlater")
}

// A path with a time in it means to a restore and a diff what it means to other programs.
func TestRestoreOfHistoricalPath(t *testing.T) {
	m := mount(t)
	m.sh(t, "mkdir d next && echo first >d/f && echo second >next/f")
	at := m.store.Mark()
	m.sh(t, "mv d old && mv next d")
	for i, form := range []string{"@t=%s/d/f", "d@t=%s/f", "d/@t=%s/f", "d/f@t=%s"} {
		source, to := m.dir+"/"+fmt.Sprintf(form, mountcall.FormatTime(at)), fmt.Sprint("copy", i)
		target, err := mountcall.Resolve(source)
		must(t, err)
		_, err = commands.Restore(t.Context(), target, commands.RestoreOptions{At: at, To: to})
		if must(t, err); read(t, m.dir+"/"+to) != read(t, source) {
			t.Errorf("%s was restored as %q", source, read(t, m.dir+"/"+to))
		}
		diff, err := commands.Diff(t.Context(), target, at, m.store.Mark())
		if must(t, err); (len(diff.Changes) == 0) != (read(t, source) == read(t, m.dir+"/d/f")) {
			t.Errorf("the diff of %s is %q", source, changesText(diff.Changes))
		}
	}
}

// An undelete tells one command's removals from another's by their process.
func TestRestoreRecordsItsProcess(t *testing.T) {
	m := mount(t)
	m.sh(t, "touch f && rm f")
	target := mountcall.Target{Mount: mountcall.Mount{Dir: m.dir}, Path: "f"}
	_, err := commands.Restore(t.Context(), target, commands.RestoreOptions{})
	must(t, err)
	log, err := commands.Log(t.Context(), target, commands.LogOptions{Limit: 1})
	if err != nil || log.Events[0].Author.Process != uint32(os.Getpid()) {
		t.Errorf("%+v, %v", log.Events, err)
	}
}
