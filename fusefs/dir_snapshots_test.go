package fusefs

import (
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/tests/testenv"
)

// collectExpired leaves only what snapshots and open files retain.
func (m *testMount) collectExpired(t *testing.T) {
	m.store.SetScopes(t)
	m.store.ExpireHistory()
	must(t, m.f.history.Pins.Update(t.Context(), hlc.Latest, false))
	m.store.GC()
}

func TestDirectorySnapshot(t *testing.T) {
	m := mount(t)
	m.sh(t, `mkdir -p top/d/sub top/d/left out @snapshots/earlier; cd top/d
		for f in f sub/f left/f gone ../../out/f; do echo old >$f; done; ln -s ../f sub/in; ln -s ../../out/f out
		mkdir @snapshots/s; echo nested >sub/f; mkdir sub/@snapshots/s
		for f in f sub/f left/f ../../out/f; do echo new >$f; done; rm gone; mv left ../../out; cd ..; mv d e`)
	at, err := mountcall.ResolveTime(t.Context(), m.target(t, "top/e/gone"), "s")
	must(t, err)
	m.collectExpired(t)
	then := "@t=" + mountcall.FormatTime(at)
	for script, want := range map[string]string{
		"cd top/e/@snapshots/s; cat f sub/f left/f gone":        "old\nold\nold\nold",
		"cat top/e/gone@t=s " + then + "/top/d/f":               "old\nold",
		"cat top/e/sub/f@t=s top/e/sub@t=s/f":                   "nested\nnested",
		"cat top/e/sub/" + then + "/in top/e/@history/gone/*":   "old\nold",
		"ls @snapshots; ls top/@snapshots; ls top/e/@snapshots": "earlier\ns",
		"stat -c %i top/e/{@t=s/sub,sub/@t=s}/f | uniq | wc -l": "2",
	} {
		m.expect(t, "", script, want)
	}
	for _, script := range []string{
		"ls " + then, "ls top/" + then, "ls out/" + then, "cat " + then + "/out/f", "cat out/f@t=s",
		"cat top/e/@t=s/out", "cat top/e/sub/@snapshots/s/in",
	} {
		if out, err := m.run(script); err == nil {
			t.Errorf("%s: %q", script, out)
		}
	}
	if got, err := mountcall.ResolveTime(t.Context(), m.target(t, "top/e/@snapshots/s/sub"), "s"); got != at {
		t.Errorf("a path through the outer snapshot means %v, want %v; error %v", got, at, err)
	}
	if diff, err := m.diff(t, "top/e", at, m.moment(t)); err != nil || len(diff.Expired) > 0 || len(diff.Changes) < 5 {
		t.Errorf("diff of the tree: %+v, %v", diff, err)
	}
	for _, path := range []string{".", "top", "out", "out/f"} {
		if _, err := m.diff(t, path, at, m.moment(t)); errs.KindOf(err) != errs.Stale {
			t.Errorf("diff of %s: %v", path, err)
		}
	}

	wantErrno(t, "rm -r", os.RemoveAll(filepath.Join(m.dir, "top")), unix.ENOTEMPTY)
	open := m.openFile(t, "top/e/@snapshots/s/left/f", os.O_RDONLY|unix.O_DIRECT)
	m.sh(t, "rmdir top/e/@snapshots/s top/e/sub/@snapshots/s; rm -r top")
	m.collectExpired(t)
	m.wantContents(t, open, "old\n")
}

func TestDirectorySnapshotRights(t *testing.T) {
	testenv.NeedPrograms(t, "setpriv")
	m := mount(t)
	m.sh(t, "mkdir -p closed/d; chmod 700 closed; chown -R 1001 closed; chmod 777 closed/d; echo secret >closed/d/f")
	m.expect(t, asAnn, "mkdir closed/d/@snapshots/s && mv closed/d/@snapshots/{s,t} && echo made", "made")
	m.sh(t, "mv closed/d d; rm d/f")
	m.collectExpired(t)
	m.expect(t, asAnn, "cat d/@snapshots/t/f d/f@t=t", "secret\nsecret")
	m.expect(t, asBob, "cat d/@snapshots/t/f d/f@t=t; cd d/@snapshots; mkdir u; mv t v; rmdir t; echo *", "t")
	m.expect(t, asAnn, "chmod 555 d; cd d/@snapshots; mkdir u; rmdir t; ls", "u")
	m.sh(t, "mkdir d/@snapshots/nightly")
	m.expect(t, asAnn, "cd d/@snapshots; mv nightly v; rmdir nightly u; echo *", "nightly")
	m.sh(t, "rmdir d/@snapshots/nightly")
}

// NFS and SMB clients list a directory again only if its times have changed.
func TestTimesOfSnapshotsDir(t *testing.T) {
	m := mount(t)
	for _, dir := range []string{".", "d"} {
		m.expect(t, "", "mkdir -p d; cd "+dir+`/@snapshots
			for step in true "mkdir a" "mv a b" "rmdir b"; do $step; stat -c "m%y
c%z" .; done | sort -u | wc -l`, "8")
	}
}
