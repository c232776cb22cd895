package fusefs

import (
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/command"
	"dfs/internal/leaf/errs"
)

// delayedRestore plans a restore, calls whileDelayed, and then carries out the plan.
var (
	delayedRestore = mountcall.Call[restoreRequest, bool]{Method: "test-delayed-restore"}
	whileDelayed   = make(chan func(), 1)
)

func init() {
	handleCall(delayedRestore, func(f *filesystem, c *command.Call, req restoreRequest) (done bool, _ error) {
		run, err := f.planRestore(c, req, new(mountcall.RestoreReply))
		(<-whileDelayed)()
		for err == nil && !done {
			done, err = run.step(c.Ctx)
		}
		return done, err
	})
}

// U33: a user gains nothing by delaying a restore until the permissions have changed.
func TestRestoreRechecksPermissions(t *testing.T) {
	m := mount(t)
	m.sh(t, `mkdir -m 1777 tmp; mkdir -m 777 open; echo old >program; echo old >open/gone
		chown 1001:0 program; chmod 4755 program`)
	at := m.moment(t)
	m.sh(t, "echo new >program; chmod 755 program; rm open/gone; touch tmp/f; chown 1001 tmp/f")
	for _, c := range []struct{ path, meanwhile, check, want string }{
		{"tmp/f", "rm tmp/f; echo theirs >tmp/f", "cat tmp/f", "theirs"},
		{"program", "chown 0 program", "stat -c %a program; cat program", "755\nnew"},
		{"open/gone", "chmod 755 open", "ls -A open | wc -l", "0"},
	} {
		whileDelayed <- func() { m.sh(t, c.meanwhile) }
		onThreadOf(t, 1001, func() {
			req := restoreRequest{Path: c.path, At: at, Remove: true}
			if _, err := delayedRestore.Do(t.Context(), mountcall.Mount{Dir: m.dir}, req); errs.KindOf(err) != errs.Busy {
				t.Errorf("restore of %s after %q: %v", c.path, c.meanwhile, err)
			}
		})
		m.expect(t, "", c.check, c.want)
	}
}

// The paths of a deep tree, which are far larger than the tree, count toward the memory of a call.
func TestCallsBoundLongPaths(t *testing.T) {
	m := mount(t)
	m.sh(t, "mkdir -m 777 top")
	before := m.moment(t)
	dir, err := unix.Open(m.dir+"/top", unix.O_PATH|unix.O_CLOEXEC, 0)
	must(t, err)
	for range 1500 {
		name := strings.Repeat("d", 255)
		must(t, unix.Mkdirat(dir, name, 0o755))
		below, err := unix.Openat(dir, name, unix.O_PATH|unix.O_CLOEXEC, 0)
		unix.Close(dir)
		must(t, err)
		dir = below
	}
	unix.Close(dir)
	ctx, top, after := t.Context(), mountcall.Mount{Dir: m.dir + "/top"}, m.moment(t)
	onThreadOf(t, 1001, func() {
		_, diff := mountcall.Diff.Do(ctx, top, mountcall.DiffRequest{Path: ".", From: before, To: after})
		_, log := mountcall.Log.Do(ctx, top, mountcall.LogRequest{Path: "."})
		_, restore := mountcall.Restore.Do(ctx, top, restoreRequest{Path: ".", At: after, To: "copy", DryRun: true})
		for name, err := range map[string]error{"diff": diff, "log": log, "restore": restore} {
			if errs.KindOf(err) != errs.TooLarge {
				t.Errorf("%s: %.200v", name, err)
			}
		}
	})
}

// Neither a read-only bind mount nor a root without CAP_SYS_ADMIN, as in a container, can purge or
// change quotas. The former cannot change retention either.
func TestCallsOfContainers(t *testing.T) {
	m := mount(t)
	ctx, size := t.Context(), uint64(1<<20)
	quota := mountcall.SetQuotaRequest{Path: ".", Bytes: &size}
	bind := mountcall.Mount{Dir: t.TempDir()}
	must(t, unix.Mount(m.dir, bind.Dir, "", unix.MS_BIND, ""))
	defer unix.Unmount(bind.Dir, unix.MNT_DETACH)
	must(t, unix.Mount("", bind.Dir, "", unix.MS_BIND|unix.MS_REMOUNT|unix.MS_RDONLY, ""))
	_, errKeep := mountcall.SetKeep.Do(ctx, bind, mountcall.SetKeepRequest{Path: "."})
	_, errQuota := mountcall.SetQuota.Do(ctx, bind, quota)
	if errs.KindOf(errKeep) != errs.ReadOnly || errs.KindOf(errQuota) != errs.ReadOnly {
		t.Errorf("through a read-only bind mount: retention: %v; quota: %v", errKeep, errQuota)
	}
	onThreadOf(t, 0, func() {
		header, sets := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, [2]unix.CapUserData{}
		_ = unix.Capget(&header, &sets[0])
		all := sets
		defer unix.Capset(&header, &all[0]) // the main thread does not end
		sets[0].Effective &^= 1 << unix.CAP_SYS_ADMIN
		_ = unix.Capset(&header, &sets[0])
		top := mountcall.Mount{Dir: m.dir}
		_, errQuota := mountcall.SetQuota.Do(ctx, top, quota)
		_, errPurge := mountcall.Purge.Do(ctx, top, mountcall.PurgeRequest{Path: "."})
		if errs.KindOf(errQuota) != errs.NotPermitted || errPurge == nil || errPurge.Error() != "only root may purge" {
			t.Errorf("without CAP_SYS_ADMIN: quota: %v; purge: %v", errQuota, errPurge)
		}
	})
}
