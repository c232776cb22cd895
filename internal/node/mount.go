package node

import (
	"cmp"
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/fabric/tcp"
	"dfs/internal/fs/vfs"
	"dfs/internal/host/mount"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/mountpoint"
)

// mountCheckPeriod is how often a node looks for its mount in the mount table, and the pause after the
// kernel has refused a mount.
const mountCheckPeriod = 5 * time.Second

// nodeMount owns the mount of one incarnation, if the node has one (ND10). Only stats and report may be
// used concurrently.
type nodeMount struct {
	cfg      Config
	mounter  mount.Mounter
	services mount.Services // complete once the node is open
	previous *UpgradeState  // from the previous incarnation, or nil
	announce func(problem string)

	current atomic.Pointer[mount.Mount] // nil while nothing is mounted
	paused  bool                        // the mount waits for the next incarnation
	due     time.Time                   // maintain does nothing before
	endIdle func()                      // stops the work of idle; nil if that is not running

	problem, hidden atomic.Value // strings: why the mount point does not serve, and what the mount hides
}

// cover protects the mount point while the node waits for its peers, if it can; maintain reports why not. A
// standalone node starts too quickly to need that.
func (k *nodeMount) cover() {
	if k.cfg.Mount != "" && k.cfg.Listen != "" && !k.previous.hasMount() {
		_ = k.mounter.Cover(k.cfg)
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
	if m := k.current.Load(); m == nil {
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
		if !(*m).Mounted() {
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
		k.services.Logger.Warn(message, "reason", err, "hint", hint.Of(err))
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
		running.Go(func() { vfs.RunUnmounted(ctx, k.services.Store, k.services.Logger) })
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
	k.services.Logger.Warn("the filesystem was unmounted or aborted; mounting again", "mount", k.cfg.Mount,
		"err", (*k.current.Swap(nil)).Wait())
	k.due = time.Time{}
}

func (k *nodeMount) isMounted() bool { return k.current.Load() != nil }

// resume serves the mount of the previous incarnation, and reports whether there was one and that succeeded.
func (k *nodeMount) resume() bool {
	defer k.previous.close()
	if !k.previous.hasMount() {
		return false
	}
	m, err := k.previous.held.Resume(k.cfg, k.services)
	k.previous.held = nil
	if err != nil {
		k.services.Logger.Error("aborting the mount; applications must reopen their files", "mount", k.cfg.Mount, "err", err)
		return false
	}
	k.current.Store(&m)
	return true
}

func (k *nodeMount) mount() error {
	k.stopIdling() // it would release the files that the mount has open
	m, err := k.mounter.Mount(k.cfg, k.services)
	if err == nil {
		k.services.Logger.Info("mounted", "mount", k.cfg.Mount)
		k.current.Store(&m)
	}
	return err
}

// done returns a channel that is closed when the filesystem is unmounted, or nil without a mount.
func (k *nodeMount) done() <-chan struct{} {
	if m := k.current.Load(); m != nil {
		return (*m).Done()
	}
	return nil
}

func (k *nodeMount) pause(ctx context.Context) (err error) {
	if m := k.current.Load(); m != nil {
		err = (*m).Pause(ctx)
	}
	k.paused = err == nil
	return err
}

func (k *nodeMount) unmount(failed bool) error {
	if m := k.current.Swap(nil); m != nil {
		return (*m).Unmount(failed)
	}
	return nil
}

func (k *nodeMount) unmountIfIdle() (err error) {
	if m := k.current.Load(); m != nil {
		if err = (*m).UnmountIfIdle(); err == nil {
			k.current.Store(nil)
			k.due = time.Time{}
		}
	}
	return err
}

func (k *nodeMount) stats() mount.Stats {
	if m := k.current.Load(); m != nil {
		return (*m).Stats()
	}
	return mount.Stats{}
}

// export returns the state for the next incarnation. The mount must be paused, and the engines stopped.
func (k *nodeMount) export(listener net.Listener) (_ *UpgradeState, err error) {
	s := &UpgradeState{Upgrade: mount.Upgrade{Incarnation: k.services.Store.Incarnation()}}
	if m := k.current.Load(); m != nil {
		h, err := (*m).HandOver()
		if err != nil {
			return nil, err
		}
		s.Mount = &h
	}
	if listener != nil {
		if s.Port, err = tcp.DupListener(listener); err != nil {
			s.close()
			return nil, errs.Wrap(errs.IO, err, "duplicate the listening socket")
		}
	}
	return s, nil
}
