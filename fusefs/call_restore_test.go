package fusefs

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/command"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

type restoreRequest = mountcall.RestoreRequest

// restoreAs makes a call as a user without supplementary groups, and returns all of its changes. It
// gives up when progress returns an error.
func (m *testMount) restoreAs(
	uid int, req restoreRequest, progress func(mountcall.RestoreReply) error,
) (reply mountcall.RestoreReply, err error) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // the thread ends with the goroutine
		_, _, _ = unix.RawSyscall(unix.SYS_SETGROUPS, 0, 0, 0)
		_, _ = unix.Setfsgid(uid), unix.Setfsuid(uid)
		defer unix.Setfsuid(0) // unless it is the main thread
		defer unix.Setfsgid(0)
		var changes []mountcall.RestoreChange
		var expired []string
		collect := func(part mountcall.RestoreReply) error {
			expired = append(expired, part.Expired...)
			if changes = append(changes, part.Changes...); progress != nil {
				return progress(part)
			}
			return nil
		}
		reply, err = mountcall.Restore.Stream(context.Background(), mountcall.Mount{Dir: m.dir}, req, collect)
		reply.Changes, reply.Expired = changes, expired
	}()
	<-done
	return reply, err
}

func (m *testMount) restore(t *testing.T, req restoreRequest) mountcall.RestoreReply {
	t.Helper()
	reply, err := m.restoreAs(0, req, nil)
	must(t, err)
	return reply
}

// moment returns a timestamp after all completed operations.
func (m *testMount) moment(t *testing.T) hlc.Timestamp {
	t.Helper()
	at, err := mountcall.ResolveTime(context.Background(), mountcall.Target{Mount: mountcall.Mount{Dir: m.dir}}, "")
	must(t, err)
	return at
}

// describeTree returns all that a restore must preserve of a tree.
func describeTree(t *testing.T, top string) string {
	t.Helper()
	var b strings.Builder
	firstName := map[uint64]string{}
	must(t, filepath.WalkDir(top, func(path string, d os.DirEntry, err error) error {
		if err != nil {
			return err
		}
		st, name := stat(t, path), "."+strings.TrimPrefix(path, top)
		if firstName[st.Ino] == "" {
			firstName[st.Ino] = name
		}
		target, _ := os.Readlink(path)
		fmt.Fprintf(&b, "%s = %s %o %d:%d %d %v %q", name, firstName[st.Ino], st.Mode, st.Uid, st.Gid,
			st.Rdev, st.Mtim, target)
		if d.Type().IsRegular() {
			text := strings.ReplaceAll(read(t, path), strings.Repeat("\x00", 1024), "0")
			fmt.Fprintf(&b, " %d blocks %q", st.Blocks, text)
		}
		list, value := make([]byte, 1024), make([]byte, 1024)
		n, _ := unix.Llistxattr(path, list)
		for attr := range strings.SplitSeq(string(list[:max(n, 0)]), "\x00") {
			if n, err := unix.Lgetxattr(path, attr, value); err == nil {
				fmt.Fprintf(&b, " %s=%x", attr, value[:n])
			}
		}
		b.WriteByte('\n')
		return nil
	}))
	return b.String()
}

func (m *testMount) wantTree(t *testing.T, what, top, want string) {
	t.Helper()
	if got := describeTree(t, filepath.Join(m.dir, top)); got != want {
		t.Fatalf("%s:\n%s\nwant:\n%s", what, got, want)
	}
}

const everyKindOfFile = `mkdir -p d/sub/deep d/shared; cd d
echo one >f; ln f sub/link; echo two >g; : >empty; echo program >suid; ln -s f symlink; mkfifo fifo; mknod null c 1 3
echo data | dd of=sparse bs=4096 seek=20 status=none; truncate -s 200000 sparse; echo deep >sub/deep/x
chown -h 1001:2000 f suid symlink shared; chmod 6755 suid; chmod 2770 shared; echo mine >shared/own; chgrp 5 shared/own
setfattr -n user.a -v 1 f; setfattr -n trusted.b -v 2 sub
acl=0x0200000001000700ffffffff02000400ea03000004000500ffffffff10000500ffffffff20000400ffffffff # with u:1002:r
setfattr -n system.posix_acl_access -v $acl g; setfattr -n system.posix_acl_default -v $acl sub
touch -h -d 2020-01-01 f symlink sub; chmod 555 sub/deep`

// A restore brings back all that system calls can see, also where the kernel has cached something else.
func TestRestore(t *testing.T) {
	for name, cache := range map[string]func(*Config){"leases": func(*Config) {}, "cache": cached, "up": standalone} {
		t.Run(name, func(t *testing.T) {
			m := mount(t, cache)
			m.sh(t, everyKindOfFile)
			old, at := describeTree(t, m.dir+"/d"), m.moment(t)
			stored := m.store.StoredBytes.Load()
			m.restore(t, restoreRequest{Path: "d", At: at, To: "copy"})
			m.wantTree(t, "restored elsewhere", "copy", old)
			if got := m.store.StoredBytes.Load(); got != stored {
				t.Errorf("%d records of data were added", got-stored)
			}

			m.sh(t, `cd d; echo ONE >f; touch -d 2020-01-01 f; chattr +d f; rm sub/link
				ln -f g empty; echo more >>suid; rm -r sub/deep
				echo file >sub/deep; rm symlink fifo; mkdir -p fifo/new; ln -s g symlink; echo filled >sparse
				setfattr -n user.c -v 3 g; setfattr -x system.posix_acl_access g; chown 7:7 shared
				setfattr -x system.posix_acl_default sub`)
			changed := describeTree(t, m.dir+"/d") // which also fills the kernel's caches
			open, err := os.Open(m.dir + "/d/f")
			must(t, err)
			defer open.Close()
			got := make([]byte, 3)
			_, err = open.ReadAt(got, 0)
			must(t, err)
			dry := m.restore(t, restoreRequest{Path: "d", At: at, DryRun: true})
			if len(dry.Changes) == 0 || dry.Before != 0 {
				t.Errorf("dry run: %+v", dry)
			}
			m.wantTree(t, "after a dry run", "d", changed)
			done := m.restore(t, restoreRequest{Path: "d", At: at})
			if _, err := open.ReadAt(got, 0); err != nil || string(got) != "one" {
				t.Errorf("an open descriptor reads %q, %v", got, err)
			}
			m.wantTree(t, "restored in place", "d", old)
			if again := m.restore(t, restoreRequest{Path: "d", At: at}); len(again.Changes) > 0 {
				t.Errorf("a repetition changes %v", again.Changes)
			}
			m.restore(t, restoreRequest{Path: "d", At: done.Before})
			m.wantTree(t, "undone", "d", changed)

			m.sh(t, "rm -r copy")
			back := m.restore(t, restoreRequest{Path: "copy"})
			m.wantTree(t, "undeleted", "copy", old)
			m.restore(t, restoreRequest{Path: "copy", At: back.Before, Remove: true})
			if below := m.restore(t, restoreRequest{Path: "copy/sub/deep/x"}); below.Top != "copy" || !below.New {
				t.Errorf("undeleting below a deleted directory: %+v", below)
			}
			m.expect(t, "", "find copy; cat copy/sub/deep/x", "copy\ncopy/sub\ncopy/sub/deep\ncopy/sub/deep/x\ndeep")
		})
	}
}

// Bad input changes nothing.
func TestRestoreRefusals(t *testing.T) {
	m := mount(t)
	m.sh(t, `mkdir -m 777 open; mkdir -m 1777 tmp; mkdir closed q; mkdir -m 700 private; mkdir -p big/a/b
		echo secret >open/secret; chmod 600 open/secret; echo x >private/f; echo x >closed/f; echo old >open/roots
		mknod open/null c 1 3; echo x >tmp/f; echo old >frozen; head -c 5000 /dev/zero >large`)
	at := m.moment(t)
	m.sh(t, `rm open/secret open/null private/f closed/f tmp/f; ln -s x tmp/f; echo new >open/roots; echo new >frozen
		chattr +i frozen; chmod 755 private`)
	quota := namespace.SetQuota{Dir: ids.Ino(stat(t, m.dir+"/q").Ino), Limits: namespace.Limits{Bytes: 4096, Files: 3}}
	m.store.Must(ids.Namespace, quota.Encode())
	before := describeTree(t, m.dir)
	for _, c := range []struct {
		uid  int
		req  restoreRequest
		want errs.Kind
	}{
		{0, restoreRequest{Path: "large", At: at, To: "frozen"}, errs.Exists},
		{0, restoreRequest{Path: "large"}, errs.Exists},
		{0, restoreRequest{Path: "never"}, errs.NotFound},
		{0, restoreRequest{Path: "never", At: at}, errs.NotFound},
		{0, restoreRequest{Path: "large", At: at, To: "no/dir"}, errs.NotFound},
		{0, restoreRequest{Path: "large", At: at, To: "large/x"}, errs.NotDirectory},
		{0, restoreRequest{Path: "large", At: at, To: "@history"}, errs.Invalid},
		{0, restoreRequest{Path: "../large", At: at}, errs.Invalid},
		{0, restoreRequest{Path: "large", At: at + hlc.Timestamp(time.Hour)}, errs.Future},
		{0, restoreRequest{Path: "large", At: 1}, errs.BeforeBeginning},
		{0, restoreRequest{Path: "large", At: at, To: "q/large"}, errs.OverQuota},
		{0, restoreRequest{Path: "big", At: at, To: "q/big"}, errs.OverQuota},
		{0, restoreRequest{Path: ".", At: at}, errs.NotPermitted},
		{1001, restoreRequest{Path: "open/secret"}, errs.AccessDenied},
		{1001, restoreRequest{Path: "private/f", At: at, To: "open/f"}, errs.AccessDenied},
		{1001, restoreRequest{Path: "private/f", To: "open/f"}, errs.NotFound},
		{1001, restoreRequest{Path: "private", At: at, To: "open/f"}, errs.AccessDenied},
		{1001, restoreRequest{Path: "closed/f"}, errs.AccessDenied},
		{1001, restoreRequest{Path: "open/roots", At: at}, errs.AccessDenied},
		{1001, restoreRequest{Path: "tmp/f", At: at}, errs.AccessDenied},
		{1001, restoreRequest{Path: "open/null"}, errs.NotPermitted},
	} {
		if _, err := m.restoreAs(c.uid, c.req, nil); errs.KindOf(err) != c.want {
			t.Errorf("user %d, %+v: got %v, want %v", c.uid, c.req, err, c.want)
		}
	}
	bind := &testMount{dir: t.TempDir()}
	must(t, unix.Mount(m.dir, bind.dir, "", unix.MS_BIND, ""))
	defer unix.Unmount(bind.dir, unix.MNT_DETACH)
	must(t, unix.Mount("", bind.dir, "", unix.MS_BIND|unix.MS_REMOUNT|unix.MS_RDONLY, ""))
	if _, err := bind.restoreAs(0, restoreRequest{Path: "closed/f"}, nil); errs.KindOf(err) != errs.ReadOnly {
		t.Errorf("through a read-only bind mount: %v", err)
	}
	m.wantTree(t, "after the refusals", "", before)
}

// An ordinary user gains neither another's ownership nor a privileged program.
func TestRestoreAsUser(t *testing.T) {
	m := mount(t)
	m.sh(t, `mkdir -m 777 open; cd open; echo old | tee suid theirs mine >/dev/null; setfattr -n trusted.a -v 1 suid
		chown 1001:1001 mine; chmod 6755 suid mine; chmod 4777 theirs`)
	at := m.moment(t)
	m.sh(t, "cd open; rm suid mine; echo newer >theirs")
	reply, err := m.restoreAs(1001, restoreRequest{Path: "open", At: at}, nil)
	if must(t, err); reply.Reduced != 2 {
		t.Errorf("%d files were reported as reduced", reply.Reduced)
	}
	m.expect(t, "", "cd open; stat -c %n,%u,%g,%a *; cat *; getfattr -m - suid",
		"mine,1001,1001,6755\nsuid,1001,1001,755\ntheirs,0,0,777\nold\nold\nold")
}

// An interrupted restore leaves no part of a new path, and can be repeated.
func TestRestoreIsRepeatable(t *testing.T) {
	m := mount(t)
	m.sh(t, "mkdir -p d/a/b/c/d/e/f; echo x >d/a/b/c/d/e/f/x")
	old, at := describeTree(t, m.dir+"/d"), m.moment(t)
	req := restoreRequest{Path: "d", At: at, To: "new"}
	var staging string
	_, err := m.restoreAs(0, req, func(part mountcall.RestoreReply) error {
		if part.Done == 0 {
			return nil
		}
		staging = m.sh(t, "ls -d .dfs-restore-*")
		return errs.Interrupted
	})
	if errs.KindOf(err) != errs.Interrupted {
		t.Fatal(err)
	}
	eventually(t, "the unfinished tree is removed", func() bool { return m.sh(t, "ls -A") == "d" })
	m.sh(t, "mkdir -p "+staging+"/left/by/a/crash")
	m.restore(t, req)
	m.wantTree(t, "repeated", "new", old)
	m.expect(t, "", "ls -A", "d\nnew")
}

// HI1: the result of a restore is a version, although a program on the same mount goes on writing to the file.
func TestRestoreEndsWriteRuns(t *testing.T) {
	m := mount(t)
	m.sh(t, "printf old >f")
	at := m.moment(t)
	f := m.openFile(t, "f", os.O_WRONLY|os.O_APPEND)
	_, err := f.WriteString("1")
	must(t, cmp.Or(err, f.Sync()))
	m.restore(t, restoreRequest{Path: "f", At: at, Force: true})
	_, err = f.WriteString("2")
	must(t, cmp.Or(err, f.Close()))
	if got := fmt.Sprintf("%q", m.versions(t, "", "f")); got != `["old" "old1" "old" "old2"]` {
		t.Errorf("versions: %s", got)
	}
}

// A copy shares data whichever shards the files are in, and keeps it when the source expires.
func TestCopySharesData(t *testing.T) {
	m := mount(t)
	m.sh(t, "echo old >f; mkdir @snapshots/s; echo new >f")
	stored := m.store.StoredBytes.Load()
	m.sh(t, "for i in $(seq 8); do cp f new$i; cp @t=s/f old$i; done; rm f; rmdir @snapshots/s")
	if got := m.store.StoredBytes.Load(); got != stored {
		t.Errorf("%d records of data were added", got-stored)
	}
	m.store.ExpireHistory()
	m.store.GC()
	m.expect(t, "", "cat new? old? | uniq -c | xargs", "8 new 8 old")
}

// The log of a restored file continues with the file that was deleted.
func TestLogAcrossRestore(t *testing.T) {
	m := mount(t)
	m.sh(t, "mkdir d; echo x >f; echo x >d/f; rm -r f d")
	deleted := m.moment(t)
	m.restore(t, restoreRequest{Path: "f"})
	m.restore(t, restoreRequest{Path: "d"})
	for _, path := range []string{"f", "d/f"} {
		req := mountcall.LogRequest{Path: path}
		reply, err := mountcall.Log.Do(context.Background(), mountcall.Mount{Dir: m.dir}, req)
		if all := reply.Events; err != nil || len(all) == 0 || all[len(all)-1].Time > deleted {
			t.Errorf("%s: got %+v, %v", path, all, err)
		}
	}
	at := m.moment(t)
	m.sh(t, "echo y >d/new; mv d/new d/f")
	since := m.restore(t, restoreRequest{Path: "d", At: at}).Before
	if got := m.logText(t, mountcall.LogRequest{Path: "d", Since: since}); !strings.Contains(got, "modified d/f") {
		t.Errorf("the log of a replacement: %s", got)
	}
	for _, path := range []string{".", "d", "d/f"} {
		if got := m.logText(t, mountcall.LogRequest{Path: path}); strings.Contains(got, command.StagingPrefix) {
			t.Errorf("the log of %s shows temporary names: %s", path, got)
		}
	}
}
