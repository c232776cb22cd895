package fusefs

import (
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// HI3: a relative link resolves at the time of the name that it was reached through.
func TestHistoricalSymlinks(t *testing.T) {
	m := mount(t)
	m.sh(t, `mkdir -p release d/e; echo old >release/conf
		ln -s release current; ln -s ../release d/up; ln -s ../../current d/e/chain
		ln -s . d/self; ln -s self/../release d/indirect; ln -s ../release outside; ln -s "$PWD/release" d/absolute
		mkdir @snapshots/s`)
	then := m.timestamp()
	m.sh(t, "echo new >release/conf; mv d/e moved")
	for _, link := range []string{
		"current@t=s", "current@t=" + then, "@history/current/*", "d/up@t=s", "d/@t=s/up", "d@t=s/up",
		"d/@t=s/e/chain", "d/@t=" + then + "/indirect", "moved/@t=s/chain", "d/@history/up/*", "@snapshots/s/d/up",
		"$(ls -d @history/d/* | head -n 1)/up",
	} {
		m.expect(t, "", "cd -P "+link+" && cat conf; echo x >>conf; rm -f conf", "old")
	}
	m.expect(t, "", "cat $(realpath current@t=s/conf) release/conf @t=s/d/absolute/conf", "old\nnew\nnew")
	m.expect(t, "", "cat @t=s/outside/conf", "")
	m.expect(t, "", "cp -a d/@t=s copy; readlink copy/up copy/e/chain @history/current/*",
		"../release\n../../current\nrelease")
}

// U3: a working directory at a relative time keeps its name and its timestamp.
func TestWorkingDirectoryAtRelativeTime(t *testing.T) {
	m := mount(t)
	for _, name := range []string{"d/@t=-0s", "d@t=-0s"} {
		m.expect(t, "", `top=$PWD; mkdir -p d/sub; echo old >d/sub/f; cd `+name+`; echo new >$top/d/sub/f
			(cd $top; cat `+name+`/sub/f; cd `+name+`; cat sub/f)
			(cd sub; cat f "$PWD/f" "$(/bin/pwd)/f")`, "new\nnew\nold\nold\nold")
	}
	m.expect(t, "", "cp -a d/@t=-0s copy; stat -c %F copy; find d/@t=-0s -type f", "directory\nd/@t=-0s/sub/f")
}

// HI4: history continues through directories that were removed and created again.
func TestHistoryOfRemadeDirectory(t *testing.T) {
	m := mount(t)
	m.sh(t, `mkdir -p a/b; echo 1 >a/b/f; echo gone >a/b/g; mkdir @snapshots/s; echo 2 >a/b/f
		rm -r a; echo file >a; rm a; mkdir -p a/b; echo 3 >a/b/f
		mv a/b elsewhere; mkdir a/b; echo 4 >a/b/f; echo other >elsewhere/f`)
	m.expect(t, "", "ls a/b/@history; cat a/b/@history/*/*", "f\ng\n1\n2\n3\n4\ngone")
	m.expect(t, "", "cat a/b/f@t=s a/b/@t=s/f a/@t=s/b/f", "1\n1\n1")
	m.store.ExpireHistory()
	m.store.GC()
	m.expect(t, "", "cat a/b/@history/f/*", "1\n4")
}

// HI1: a removed tree has a version with all of its contents.
func TestDirectoryVersionIsComplete(t *testing.T) {
	m := mount(t)
	m.sh(t, `mkdir -p src/a/b; for f in x a/y a/b/z; do seq 1000 >src/$f; done
		cp -r src lost; echo more | tee -a src/a/b/z >>lost/a/b/z; mkdir @snapshots/s; rm -r lost`)
	const complete = "for v in @history/lost/*; do diff -r src $v >/dev/null && echo complete; done"
	m.expect(t, "", complete, "complete")
	m.store.ExpireHistory()
	m.store.GC()
	m.expect(t, "", complete, "complete")
}

// HI5: inode numbers follow a snapshot's name, and two timestamps never share one at the same time.
func TestSnapshotInodeNumbers(t *testing.T) {
	m := mount(t)
	m.sh(t, "mkdir d; echo 1 >d/f; mkdir @snapshots/backup")
	const numbers = "stat -c %i @t=backup/d @t=backup/d/f d/f@t=backup @snapshots/backup/d/f"
	first := m.sh(t, numbers)
	m.sh(t, "mv @snapshots/backup @snapshots/old; echo 2 >d/f; mkdir @snapshots/backup")
	m.expect(t, "", numbers, first)
	for ino := range strings.FieldsSeq(m.sh(t, strings.ReplaceAll(numbers, "backup", "old"))) {
		if strings.Contains(first, ino) {
			t.Errorf("HI5: inode %s is in two snapshots", ino)
		}
	}
	m.expect(t, "", `top=$PWD; cd @t=backup/d; exec 3<f
		rmdir $top/@snapshots/backup; echo 3 >$top/d/f; mkdir $top/@snapshots/backup; new=$top/@t=backup/d
		cat $new/f; [ /proc/self/fd/3 -ef $new/f ] || [ . -ef $new ] || [ f -ef $new/f ] || cat f`, "3\n2")
}

func TestSnapshotAttributes(t *testing.T) {
	m := mount(t)
	m.sh(t, "echo text >f; chmod 1777 .; touch -d 2001-01-01 .; "+asAnn+"sh -c 'umask 027; mkdir @snapshots/mine'")
	m.expect(t, "", "stat -c %u:%g:%a @snapshots/mine @t=mine; find @snapshots/mine -prune -mtime -1",
		"1001:1001:750\n0:0:1777\n@snapshots/mine")
	m.expect(t, asBob, "cd @snapshots; ls mine; rmdir mine; mv mine stolen; ls", "mine")
	m.expect(t, asAnn, "cd @snapshots; mv mine renamed; stat -c %n:%u *; cat renamed/f ../f@t=mine",
		"renamed:1001\ntext")
	p := func(name string) string { return filepath.Join(m.dir, "@snapshots", name) }
	must(t, unix.Mkdir(p("other"), 0o755))
	wantErrno(t, "rename over a snapshot", unix.Rename(p("renamed"), p("other")), unix.EEXIST)
	wantErrno(t, "rename to a time", unix.Rename(p("renamed"), p("2026-11-22")), unix.EINVAL)
	m.expect(t, asAnn, "cd @snapshots; rmdir *; ls", "other")

	// HI2: owning a snapshot grants nothing on the root.
	m.sh(t, "chmod 1733 .; "+asAnn+"mkdir @snapshots/blind")
	m.expect(t, asAnn, "ls @snapshots/blind; cat @snapshots/blind/f", "text")
}
