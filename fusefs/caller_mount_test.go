package fusefs

import (
	"errors"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/proc"
	"dfs/internal/api/mountcall"
	"dfs/internal/fs/command"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/kernel"
	"dfs/internal/linux/mountpoint"
	"dfs/namespace"
	"dfs/tests/testenv"
)

// idmappedView attaches an idmappedTree beside the mount, until the test ends.
func idmappedView(t *testing.T, m *testMount) mountcall.Mount {
	view := mountcall.Mount{Dir: filepath.Join(filepath.Dir(m.dir), "view")}
	must(t, os.Mkdir(view.Dir, 0o755))
	must(t, unix.MoveMount(idmappedTree(t, m), "", unix.AT_FDCWD, view.Dir, unix.MOVE_MOUNT_F_EMPTY_PATH))
	t.Cleanup(func() { _ = unix.Unmount(view.Dir, unix.MNT_DETACH) })
	return view
}

// Through an idmapped mount, a user does not get the rights of the stored user with the same number.
func TestHistoryThroughIdmappedMount(t *testing.T) {
	m := mount(t)
	const user = idShift // is shown as the owner of root's files
	m.sh(t, "mkdir -m 755 private; echo old >private/f; chown -R 100000 private; mkdir @snapshots/s; chmod 700 private")
	view := idmappedView(t, m)
	onThreadOf(t, user, func() {
		_, err := mountcall.Log.Do(t.Context(), view, mountcall.LogRequest{Path: "private"})
		if errs.KindOf(err) != errs.AccessDenied {
			t.Errorf("log: %v, want %v", err, errs.AccessDenied)
		}
		if _, err := os.ReadFile(view.Dir + "/@snapshots/s/private/f"); !os.IsPermission(err) {
			t.Errorf("read in a directory that has been closed since: %v", err)
		}
	})
	if _, err := mountcall.Log.Do(t.Context(), view, mountcall.LogRequest{Path: "private"}); err != nil {
		t.Errorf("log as root: %v", err)
	}
}

// Through an idmapped mount, a user has the rights of the stored user that the mount maps it to.
func TestRestoreThroughIdmappedMount(t *testing.T) {
	m := mount(t)
	m.sh(t, "mkdir -m 700 own; mkdir -m 777 unmapped; echo old | tee own/f >unmapped/f; chown -R 7:8 own; "+
		"chown 200000 unmapped")
	then := m.moment(t)
	m.sh(t, "rm own/f unmapped/f")
	view := idmappedView(t, m)
	onThreadOf(t, 0, func() {
		defer unix.Setfsgid(0)
		defer unix.Setfsuid(0)
		_, _ = unix.Setfsgid(idShift+8), unix.Setfsuid(idShift+7)
		for path, want := range map[string]errs.Kind{"own": errs.OK, "unmapped": errs.AccessDenied} {
			_, err := mountcall.Restore.Do(t.Context(), view, mountcall.RestoreRequest{Path: path, At: then})
			if errs.KindOf(err) != want {
				t.Errorf("restore %s: %v, want %v", path, err, want)
			}
		}
	})
	if st := stat(t, m.dir+"/own/f"); st.Uid != 7 || st.Gid != 8 {
		t.Errorf("the restored file belongs to %d:%d, want 7:8", st.Uid, st.Gid)
	}
}

// The root of a container restores the owners that its mount maps, and no others.
func TestRestoreAsRootOfContainer(t *testing.T) {
	m := mount(t)
	m.sh(t, "mkdir -p d/sub; touch d/sub/f d/foreign; chown -R 33:34 d/sub; chown 200000 d/foreign")
	then := m.moment(t)
	m.sh(t, "rm -r d/*")
	view := idmappedView(t, m)
	onThreadOf(t, 0, func() {
		header, caps := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, [2]unix.CapUserData{}
		defer unix.Setfsgid(0)
		defer unix.Setfsuid(0)
		err := errors.Join(unix.Capget(&header, &caps[0]), unix.Setfsgid(idShift), unix.Setfsuid(idShift),
			unix.Capset(&header, &caps[0]))
		_, failed := mountcall.Restore.Do(t.Context(), view, mountcall.RestoreRequest{Path: "d", At: then})
		if err := errors.Join(err, failed); err != nil {
			t.Error(err)
		}
	})
	if got := m.sh(t, "stat -c %u:%g d/sub d/sub/f d/foreign | xargs"); got != "33:34 33:34 0:0" {
		t.Errorf("the owners are %s", got)
	}
}

// A restore of a volume does not change the part that is mounted read-only within it.
func TestRestoreAboveReadOnlyMount(t *testing.T) {
	m := mount(t)
	m.sh(t, "mkdir -p ../view vol/ro vol/rw; echo old | tee vol/ro/f vol/rw/f vol/rose")
	then := m.moment(t)
	defer m.sh(t, "umount -l ../view")
	m.sh(t, "mount --bind --make-private vol ../view; cd ../view; mount -o bind,ro ro ro; mount --bind rw rw")
	view := mountcall.Mount{Dir: filepath.Join(filepath.Dir(m.dir), "view")}
	for _, c := range []struct {
		change string
		want   errs.Kind
	}{
		{"echo new | tee rose rw/f", errs.OK},
		{"echo new >ro/f", errs.NotPermitted},
	} {
		m.sh(t, "cd vol; "+c.change)
		_, err := mountcall.Restore.Do(t.Context(), view, mountcall.RestoreRequest{Path: ".", At: then})
		if errs.KindOf(err) != c.want {
			t.Errorf("restore after %s: %v, want %v", c.change, err, c.want)
		}
	}
	m.expect(t, "", "cd vol; cat rose rw/f ro/f", "old\nold\nnew")
}

// Capabilities decide who may take and remove the snapshots of another user, not the user ID 0.
func TestSnapshotsGoByCapabilities(t *testing.T) {
	m := mount(t)
	m.sh(t, "mkdir -m 777 d; chown 7 d; setpriv --reuid 7 mkdir d/@snapshots/s")
	for _, command := range []string{"mkdir d/@snapshots/t", "rmdir d/@snapshots/s"} {
		if _, err := m.run("setpriv --bounding-set -fowner " + command); err == nil {
			t.Errorf("root without CAP_FOWNER could %s", command)
		}
		m.sh(t, "setpriv --reuid 8 --inh-caps +fowner --ambient-caps +fowner "+command)
	}
}

// After a chroot into the filesystem, the caller's mount table does not show it.
func TestCallerInChroot(t *testing.T) {
	testenv.NeedKernel(t, kernel.ChrootMounts)
	m := mount(t)
	m.sh(t, "mkdir jail")
	cmd := exec.Command("perl", "-e", `chroot $ARGV[0] or die; $> = 7; close STDOUT; <STDIN>`, m.dir+"/jail")
	in, err1 := cmd.StdinPipe()
	out, err2 := cmd.StdoutPipe()
	must(t, errors.Join(err1, err2, cmd.Start()))
	defer cmd.Wait()
	defer in.Close()
	_, _ = io.ReadAll(out)
	if c := m.f.cfg.credentialsOf(uint32(cmd.Process.Pid)); !c.Is(7) {
		t.Errorf("the credentials are %+v", c)
	}
}

// A caller that /proc does not show may change nothing, and has no rights of its own.
func TestCallerThatCannotBeSeen(t *testing.T) {
	m := mount(t)
	c, err := m.f.calls.inspectCaller(0, 0, m.f.nodes.find(uint64(rootID)))
	must(t, err)
	if c.ReadOnly != command.ErrUnknownMount || c.Creds.Identified || hasCapSysAdmin(0) {
		t.Errorf("read-only: %v; credentials %+v", c.ReadOnly, c.Creds)
	}
}

// A kernel thread, such as the NFS server's, appears in /proc as root whichever user it acts for.
func TestKernelThreadIsNotRoot(t *testing.T) {
	// A process that has exited looks the same: it has no memory.
	zombie := exec.Command("true")
	must(t, zombie.Start())
	defer zombie.Wait()
	must(t, unix.Waitid(unix.P_PID, zombie.Process.Pid, new(unix.Siginfo), unix.WEXITED|unix.WNOWAIT, nil))
	m := mount(t)
	m.sh(t, "mkdir @snapshots/s; touch f; chmod 6767 f")
	m.openFile(t, "f", os.O_RDONLY)
	n := m.f.nodes.findLive(m.store.InoAt(t, "f"))
	fh := openNode(t, m.f, n, unix.O_WRONLY)
	defer m.f.Release(nil, &fuse.ReleaseIn{Fh: fh})
	for _, thread := range []int{os.Getpid(), zombie.Process.Pid} {
		h := fuse.InHeader{Caller: fuse.Caller{
			Owner: fuse.Owner{Uid: ids.UnknownUID, Gid: ids.UnknownUID}, Pid: uint32(thread),
		}}
		if status := m.f.Fallocate(nil, &fuse.FallocateIn{InHeader: h, Fh: fh, Length: 1}); !status.Ok() {
			t.Fatal(status)
		}
		inode, err := namespace.Stat(m.store.Rows(ids.Namespace), n.Ino)
		must(t, err)
		ctx := m.f.caller(nil, &h)
		for what, got := range map[string]bool{
			"may remove a snapshot": m.f.snapshots.checkOwner(ctx, ids.RootIno, "s") == nil,
			"keeps setuid":          inode.Mode&namespace.ModeSetuid != 0,
			"keeps setgid":          inode.Mode&namespace.ModeSetgid != 0,
			"has CAP_SYS_ADMIN":     hasCapSysAdmin(h.Pid),
			"is logged as root":     ctx.Author().UID == 0,
		} {
			if root := thread == os.Getpid(); got != root {
				t.Errorf("%s: %v, want %v", what, got, root)
			}
		}
	}
}

// A caller that sees no mount of the filesystem may have come through any, also an idmapped one.
func TestCallerThatSeesNoMount(t *testing.T) {
	m := mount(t)
	self := uint32(os.Getpid())
	if seen, err := proc.MountsOf(self, m.f.cfg.mountDevice); err != nil || len(seen) != 1 || seen[0].Idmapped {
		t.Error("a caller that sees only a plain mount counts as idmapped")
	}
	m.f.cfg.mountDevice = "0:0" // of no mount
	onThreadOf(t, 1000, func() {
		thread := uint32(unix.Gettid())
		if creds := (historyKernel{m.f}).Credentials(thread); creds.Identified {
			t.Errorf("the caller has the credentials %+v in history", creds)
		}
		if c, err := m.f.calls.inspectCaller(thread, 1000, m.f.nodes.find(uint64(rootID))); err != nil ||
			c.Creds.Identified || c.ReadOnly != command.ErrUnknownMount {
			t.Errorf("call: %v; read-only: %v; credentials %+v", err, c.ReadOnly, c.Creds)
		}
	})
}

// A server that cannot find its own mount refuses history to all users but root, and says why.
func TestUnknownMountIsLogged(t *testing.T) {
	var log strings.Builder
	cfg := mount(t).f.cfg
	cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
	s, err := newServer(cfg, -1, mountpoint.Mount{})
	must(t, err)
	defer s.close()
	if !strings.Contains(log.String(), "cannot identify the users") {
		t.Errorf("the log is %q", log.String())
	}
}

func hasCapSysAdmin(thread uint32) bool {
	c := proc.CredentialsOf(thread)
	return c.Capable(unix.CAP_SYS_ADMIN)
}
