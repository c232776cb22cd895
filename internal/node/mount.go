package node

import (
	"cmp"
	"context"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/fabric/tcp"
	"dfs/internal/fs/vfs"
	"dfs/internal/host/config"
	"dfs/internal/host/mount"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/mountpoint"
)

// mountCheckPeriod is how often a node looks for its mount in the mount table, and the pause after the
// kernel has refused a mount.
const mountCheckPeriod = 5 * time.Second

// nodeMount decides when one incarnation mounts, and reports why it cannot (ND10). Only stats and report may be
// used concurrently.
type nodeMount struct {
	cfg      mount.Config
	host     mount.Host     // nil if the node has no mount point
	services mount.Services // complete once the node is open
	announce func(problem string)

	paused  bool      // the mount waits for the next incarnation
	due     time.Time // maintain does nothing before
	endIdle func()    // stops the work of idle; nil if that is not running

	problem, hidden atomic.Value // strings: why the mount point does not serve, and what the mount hides
}

// hostConfig returns the configuration of a node's mount.
func hostConfig(c Config, log *slog.Logger) mount.Config {
	m := mount.Config{Config: c, Standalone: c.Listen == "", Logger: log}
	if c.Atime == config.NoAtime {
		m.Flags.Set("noatime")
	}
	return m
}

// heldMount is mount.Host.Held for a host that may be nil.
func heldMount(host mount.Host) (owner uint32, held bool) {
	if host == nil {
		return 0, false
	}
	return host.Held()
}

// isHeld reports whether applications are waiting on the mount of an earlier incarnation.
func (k *nodeMount) isHeld() bool {
	_, held := heldMount(k.host)
	return held
}

// heldOwner returns the earlier incarnation whose open files and locks the mount still has, or 0.
func (k *nodeMount) heldOwner() uint32 {
	owner, _ := heldMount(k.host)
	return owner
}

// cover protects the mount point while the node waits for its peers, if it can; maintain reports why not. A
// standalone node starts too quickly to need that.
func (k *nodeMount) cover() {
	if k.cfg.Mount != "" && !k.cfg.Standalone && !k.isHeld() {
		_ = k.host.Cover(k.cfg)
	}
}

// start makes the first attempt to mount, unless resume has succeeded. It fails only for a standalone node.
func (k *nodeMount) start() error {
	switch {
	case k.cfg.Mount == "":
		k.idle()
	case k.cfg.Listen != "":
		k.maintain()
	case !k.isMounted():
		return k.mount()
	}
	return nil
}

// maintain mounts the filesystem on a node of a cluster if that is necessary and possible, and updates the
// report. The node calls it every second.
func (k *nodeMount) maintain() {
	if k.cfg.Mount == "" || k.cfg.Listen == "" || time.Now().Before(k.due) {
		return
	}
	var err error
	first := k.due.IsZero()
	if !k.isMounted() {
		if err = cmp.Or(mountpoint.CheckFUSE(fuseDevice), mountpoint.Check(k.cfg.Mount, k.cfg.Data)); err == nil {
			err = k.mount()
			first = true
			k.due = time.Now().Add(mountCheckPeriod)
		}
		if err != nil {
			k.idle()
		}
	} else {
		k.due = time.Now().Add(mountCheckPeriod)
		if !k.host.Mounted() {
			err = hint.Add(errs.New(errs.Busy, "%s was unmounted, but programs or containers still use the mount",
				k.cfg.Mount), "stop them, or restart the node; it then mounts again")
		}
	}
	if k.note(&k.problem, "this node stores and votes without its mount, and keeps trying", err) {
		problem, _ := k.report()
		k.announce(problem)
	}
	if _, hidden := k.report(); err == nil && (first || hidden != "") {
		k.note(&k.hidden, "the mount point is not empty", mountpoint.Hidden(k.cfg.Mount))
	}
}

// note puts err, which may be nil, into the report. If that is a change, it logs err and returns true.
func (k *nodeMount) note(field *atomic.Value, message string, err error) (changed bool) {
	text := ""
	if err != nil {
		text = hint.Text(err)
	}
	old, _ := field.Swap(text).(string)
	if text != old && err != nil {
		k.cfg.Logger.Warn(message, "reason", err, "hint", hint.Of(err))
	}
	return text != old
}

// report returns the texts of control.Status.MountProblem and MountHides.
func (k *nodeMount) report() (problem, hidden string) {
	problem, _ = k.problem.Load().(string)
	hidden, _ = k.hidden.Load().(string)
	return problem, hidden
}

// idle acts as a node without a mount until stopIdling. Otherwise its peers could not delete removed files.
func (k *nodeMount) idle() {
	if k.endIdle == nil {
		var running sync.WaitGroup
		ctx, cancel := context.WithCancel(context.Background())
		running.Go(func() { vfs.RunUnmounted(ctx, k.services.Store, k.cfg.Logger) })
		k.endIdle = func() {
			cancel()
			running.Wait()
		}
	}
}

func (k *nodeMount) stopIdling() {
	if k.endIdle != nil {
		k.endIdle()
		k.endIdle = nil
	}
}

// forget drops a mount that has ended, so that the next call of maintain makes another.
func (k *nodeMount) forget() {
	k.cfg.Logger.Warn("the filesystem was unmounted or aborted; mounting again", "mount", k.cfg.Mount,
		"err", k.host.Wait())
	k.host.Forget()
	k.due = time.Time{}
}

func (k *nodeMount) isMounted() bool { return k.host != nil && k.host.Serving() }

// resume serves the mount of the previous incarnation, and reports whether there was one and that succeeded.
func (k *nodeMount) resume() bool { return k.isHeld() && k.host.Resume(k.cfg, k.services) }

func (k *nodeMount) mount() error {
	k.stopIdling() // it would release the files that the mount has open
	err := k.host.Mount(k.cfg, k.services)
	if err == nil {
		k.cfg.Logger.Info("mounted", "mount", k.cfg.Mount)
	}
	return err
}

// done returns a channel that is closed when the filesystem is unmounted, or nil without a mount.
func (k *nodeMount) done() <-chan struct{} {
	if !k.isMounted() {
		return nil
	}
	return k.host.Done()
}

func (k *nodeMount) pause(ctx context.Context) (err error) {
	if k.isMounted() {
		err = k.host.Pause(ctx)
	}
	k.paused = err == nil
	return err
}

// fail ends the mount of an incarnation that cannot continue. A fenced node starts another incarnation at once, which
// gets the same mount.
func (k *nodeMount) fail(fenced bool) {
	if k.isMounted() && fenced {
		k.services.Store.Close() // fails the calls in flight
		if k.host.Abandon() {
			return
		}
	}
	if k.isMounted() {
		k.host.Abort()
	}
	k.cover()
}

func (k *nodeMount) unmount() error {
	if !k.isMounted() {
		return nil
	}
	defer k.host.Forget()
	return k.host.Unmount()
}

func (k *nodeMount) unmountIfIdle() error {
	if !k.isMounted() {
		return nil
	}
	if err := k.host.UnmountIfIdle(); err != nil {
		return err
	}
	k.host.Forget()
	k.due = time.Time{}
	return nil
}

func (k *nodeMount) stats() mount.Stats {
	if k.host == nil {
		return mount.Stats{}
	}
	return k.host.Stats()
}

// export returns the state for the next incarnation. The mount must be paused, and the engines stopped.
func (k *nodeMount) export(listener net.Listener, handover int) (s *mount.Upgrade, err error) {
	s = new(mount.Upgrade)
	if k.isMounted() {
		if s, err = k.host.HandOver(handover); err != nil {
			return nil, err
		}
	}
	if listener != nil {
		if s.Port, err = tcp.DupListener(listener); err != nil {
			s.Close()
			return nil, errs.Wrap(errs.IO, err, "duplicate the listening socket")
		}
	}
	return s, nil
}
