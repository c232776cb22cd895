package fusefs

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/history"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/tests/testenv"
)

// Command prefixes that run a program as an unprivileged user.
const (
	asAnn = "setpriv --reuid 1001 --regid 1001 --groups 2000 "
	asBob = "setpriv --reuid 1002 --regid 1002 --clear-groups "
)

// output returns the standard output of a script that may fail, run with a command prefix.
func (m *testMount) output(t testing.TB, as, script string) string {
	t.Helper()
	return m.sh(t, as+"bash -c '"+script+"' 2>/dev/null || true")
}

// expect compares the output of a script.
func (m *testMount) expect(t testing.TB, as, script, want string) {
	t.Helper()
	if got := m.output(t, as, script); got != want {
		t.Errorf("%s%s: got %q, want %q", as, script, got, want)
	}
}

// routesTo returns every historical path of dir/a/b/f in the snapshot that is also called dir.
func routesTo(dir string) string {
	return strings.ReplaceAll("@t=D/D/a/b/f @snapshots/D/D/a/b/f D/@t=D/a/b/f D/a@t=D/b/f D/a/b/@t=D/f D/a/b/f@t=D "+
		"D/a/b/@history/f/* D/a/@history/b/*/f D/@history/a/*/b/f", "D", dir)
}

// HI2: every route into history checks both the historical and the current permissions, even after
// root has filled the kernel's caches.
func TestHistoryPermissions(t *testing.T) {
	testenv.NeedPrograms(t, "setfacl")
	m := mount(t)
	for name, c := range map[string]struct{ before, after string }{
		"ancestor-then":        {"chmod 750 a", "rm a/b/f; chmod 755 a"},
		"parent-then":          {"chmod 750 a/b", "echo public >a/b/f; chmod 755 a/b"},
		"moved-out":            {"chmod 750 a", "rm a/b/f; mv a old; mkdir a; mv old/b a/b"},
		"ancestor-now":         {":", "chmod 750 a"},
		"file-now":             {":", "chmod 640 a/b/f"},
		"file-removed":         {":", "chmod 640 a/b/f; rm a/b/f"},
		"file-replaced":        {":", "echo new >a/b/g; mv a/b/g a/b/f; chmod 640 a/b/f"},
		"file-moved":           {":", "mkdir -m 750 private; mv a/b/f private"},
		"replaced-and-moved":   {":", "sed -i 1d a/b/f; mkdir -m 750 private; mv a/b/f private"},
		"replaced-and-rotated": {":", "cd a/b; sed -i 1d f; chmod 640 f; mv f f.1; touch f"},
		"directory-removed":    {":", "chmod 750 a; rm -r a"},
		"directory-remade":     {":", "rm -r a; mkdir -m 750 a"},
		"directory-moved":      {":", "mkdir -m 750 private; mv a private"},
		"remade-file-private":  {":", "rm -r a; mkdir -p a/b; touch a/b/f; chmod 640 a/b/f"},
		"acl-then":             {"setfacl -m u:1002:- a", "rm a/b/f; setfacl -b a"},
		"acl-now":              {":", "setfacl -m g:1002:- a/b/f"},
		"acl-grant":            {":", "chgrp 0 a; chmod 700 a; setfacl -m u:1001:rx a"},
	} {
		t.Run(name, func(t *testing.T) {
			m.sh(t, fmt.Sprintf("install -d -g 2000 -m 2755 %[1]s; cd %[1]s; mkdir -p a/b; %[2]s; echo secret >a/b/f; "+
				"mkdir ../@snapshots/%[1]s", name, c.before))
			readAll := "grep -l secret " + routesTo(name)
			m.output(t, "", readAll)
			m.output(t, asBob, readAll)
			m.sh(t, "cd "+name+"; "+c.after)
			m.awaitOrphans(t, 0)
			all := m.output(t, "", readAll)
			if all == "" {
				t.Fatal("root reads nothing")
			}
			m.expect(t, asAnn, readAll, all) // a member of the group
			m.expect(t, asBob, readAll, "")
			m.expect(t, asBob, "grep -l secret "+strings.Join(strings.Fields(all), " "), "")
			m.expect(t, asBob+"unshare -Ur ", readAll, "")
		})
	}
}

// HI2: a caller that starts below the name that leads into history needs the rights above that name too.
func TestHistoryPermissionsAboveWorkingDirectory(t *testing.T) {
	m := mount(t)
	m.sh(t, "install -d -g 2000 -m 750 a; mkdir -p a/b/c/d; echo secret >a/b/c/d/f; mkdir a/@snapshots/s; chmod 755 a")
	for _, top := range []string{"a/b/@t=s", "a/b@t=s", "a/@snapshots/s/b"} {
		m.expect(t, "cd "+top+"/c/d; "+asAnn, "ls; cat f", "f\nsecret")
		m.expect(t, "cd "+top+"/c/d; "+asBob, "ls; cat f", "")
		m.expect(t, asBob, "stat -c %n "+top+"/c "+top+"/c/d/f", "")
	}
}

// HI2: names, attributes and link targets are protected like contents.
func TestHistoryMetadataIsProtected(t *testing.T) {
	testenv.NeedPrograms(t, "getfattr")
	m := mount(t)
	m.sh(t, "mkdir -m 700 d; touch d/hidden; rm d/hidden; echo 1 >d/kept; echo 2 >d/kept; chmod 755 d")
	m.expect(t, "", "ls d/@history", "hidden\nkept")
	m.expect(t, asBob, "ls d/@history; ls -d d/@history/hidden; cat d/@history/kept/*", "kept\n2")

	m.sh(t, "mkdir d/sub; ln -s target d/link")
	must(t, unix.Setxattr(filepath.Join(m.dir, "d/kept"), "user.a", []byte("value"), 0))
	m.sh(t, "mkdir @snapshots/s")
	const xattr = "getfattr --only-values -n user.a @t=s/d/kept"
	const probe = "ls -m @t=s/d; stat -c %h @t=s/d/kept @t=s/d/sub; readlink @t=s/d/link; " + xattr
	m.expect(t, asBob, probe, "kept, link, sub\n1\n2\ntarget\nvalue")
	m.sh(t, "chmod 600 d/kept")
	m.expect(t, asBob, xattr+"; test -e @t=s/d/kept && test -r @t=s/d/kept && echo readable", "")

	ino := ids.Ino(stat(t, filepath.Join(m.dir, "d")).Ino)
	m.store.MustFrom(vfstest.Other, ids.Namespace, namespace.SetAttr{
		Ino: ino, Valid: namespace.AttrMode, Mode: 0o700,
	}.Encode())
	m.expect(t, asBob, probe, "")
	m.expect(t, "cd @t=s/d; "+asBob, "ls; stat -c %h sub", "")
	m.expect(t, "", "ls d/..@t=s", "")
}

// In a sticky directory, another user cannot close a file's history by reusing its name.
func TestHistoryInStickyDirectory(t *testing.T) {
	m := mount(t)
	m.sh(t, "chmod 1777 .")
	m.expect(t, asAnn, "echo mine >f; mkdir @snapshots/s; rm f", "")
	m.expect(t, asBob, "umask 077; touch f; ls", "f")
	m.expect(t, asAnn, "cat @t=s/f", "mine")
}

// HI2: a file that was closed and then deleted stays closed after those events have expired.
func TestHistoryStaysClosedAfterGC(t *testing.T) {
	testenv.NeedPrograms(t, "setfacl")
	m := mount(t)
	m.sh(t, `mkdir d; for f in open mode acl d/f; do echo $f >$f; done; mkdir @snapshots/s
		chmod 700 mode d; setfacl -m u:1002:- acl; rm -r open mode acl d`)
	m.awaitOrphans(t, 0)
	m.store.ExpireHistory()
	for range 2 {
		m.store.GC()
	}
	m.expect(t, asBob, "cd @t=s; cat open mode acl d/f", "open")
}

func TestHistorySetting(t *testing.T) {
	m := mount(t)
	m.sh(t, "chmod 777 .; mkdir -p s/a/b; echo text >s/a/b/f; mkdir @snapshots/s")
	count := "(cat " + routesTo("s") + "; ls @history; ls @snapshots) | wc -l"
	for mode, want := range map[history.Access][2]string{
		history.On: {"11", "11"}, history.RootOnly: {"11", "0"}, history.Off: {"0", "0"},
	} {
		m.unmount(t)
		m = remount(t, m.store, func(c *Config) { c.History = mode })
		m.expect(t, "", count, want[0])
		m.expect(t, asBob, count, want[1])
		if mode != history.On {
			m.expect(t, asBob, "mkdir @snapshots/new || rmdir @snapshots/s || echo refused", "refused")
		}
	}
}

// U4: access(2) reports history as read-only, although modes keep their write bits.
func TestHistoryIsNotWritable(t *testing.T) {
	m := mount(t)
	m.sh(t, "mkdir -p s/a/b; echo text >s/a/b/f; chown -R 1001 .; mkdir @snapshots/s")
	paths := routesTo("s") + " @t=s @t=-0s/s @t=s/s/a @snapshots/s @history @history/s"
	for _, as := range []string{"", asAnn} {
		m.expect(t, as, "for p in "+paths+"; do [ -r $p ] && [ ! -w $p ] || echo $p; done", "")
		m.expect(t, as, "cd @t=s/s; find . -writable; stat -c %a a a/b/f; /bin/pwd", "755\n644\n"+m.dir+"/@t=s/s")
		m.expect(t, as, "[ -w @snapshots ] && cd @t=s && [ -w ../s ] && echo live", "live")
	}
}
