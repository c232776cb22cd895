package fusefs

import (
	"runtime"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/errs"
)

// The paths of a deep tree, which are far larger than the tree, count toward the memory of a call.
func TestCallsBoundLongPaths(t *testing.T) {
	m := mount(t)
	m.sh(t, "mkdir -m 777 top")
	before := m.moment(t)
	dir, err := unix.Open(m.dir+"/top", unix.O_PATH|unix.O_CLOEXEC, 0)
	must(t, err)
	for depth := range 1500 {
		name := strings.Repeat("d", 255)
		must(t, unix.Mkdirat(dir, name, 0o755))
		for i := 0; depth == 1000 && i < 8000; i++ { // the paths in this one directory have 2 GB
			must(t, unix.Symlinkat("x", dir, strconv.Itoa(i)))
		}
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
		allocated := allocatedBytes()
		_, restore := mountcall.Restore.Do(ctx, top, restoreRequest{Path: ".", At: after, To: "copy", DryRun: true})
		if allocated = allocatedBytes() - allocated; allocated > 1<<30 {
			t.Errorf("the restore has allocated %d MiB", allocated>>20)
		}
		for name, err := range map[string]error{"diff": diff, "log": log, "restore": restore} {
			if errs.KindOf(err) != errs.TooLarge {
				t.Errorf("%s: %.200v", name, err)
			}
		}
	})
}

func allocatedBytes() uint64 {
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return stats.TotalAlloc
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
		_, err := mountcall.SetExcluded.Do(ctx, top, mountcall.SetExcludedRequest{Path: ".", Excluded: true})
		if errs.KindOf(err) != errs.NotPermitted {
			t.Errorf("without CAP_SYS_ADMIN: exclusion from the backup: %v", err)
		}
	})
}
