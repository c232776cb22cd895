package client

import (
	"cmp"
	"context"
	"errors"
	"reflect"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"dfs/fusefs"
	"dfs/internal/api/control"
	"dfs/internal/client/dial"
	"dfs/internal/host/mount"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/mountpoint"
)

// inherit holds the mount of the previous binary or process, and restores its options. If there was none, it
// saves the options and returns false.
func (p *process) inherit() (inherited bool, err error) {
	u := cmp.Or(p.host.Restarted(), p.opts.Upgrade)
	if u == nil {
		p.saveOptions()
		return false, nil
	}
	if p.cfg, err = NewConfig(p.cfg.Data, p.cfg.Mount, p.data.State.Options, true); err != nil {
		u.Close()
		return false, err
	}
	p.host.Hold(p.mountConfig(), u)
	p.ready()
	return true, nil
}

func (p *process) saveOptions() {
	if err := p.save(func(s *dial.State) { s.Options = p.cfg.options }); err != nil {
		p.log.Warn("failed to record the mount options; after a crash or an upgrade, earlier ones apply", "err", err)
	}
}

// UpgradeFingerprint returns the fingerprint of this binary. data is a client's data directory, or "".
func UpgradeFingerprint(data string) mount.Fingerprint {
	f := mount.Fingerprint{Build: dataformat.Self(), Handovers: fusefs.Handovers()}
	if data != "" {
		f.Format, _ = dial.ReadFormat(data)
	}
	return f
}

// A restartRequest asks for a new incarnation that keeps the mount.
type restartRequest struct {
	ctx     context.Context
	options *string // those of a remount, or nil for a live upgrade
	done    chan error

	handover int // see mount.Reload.Check
}

// pauseTimeout is for the requests in flight to finish and become durable.
const pauseTimeout = 20 * time.Second

// requestRestart returns once the mount has paused. After an error it goes on as before.
func (p *process) requestRestart(ctx context.Context, options *string) error {
	r := restartRequest{ctx: ctx, options: options, done: make(chan error, 1)}
	select {
	case p.restarts <- r:
		return <-r.done
	case <-time.After(backgroundAfter):
		return errs.New(errs.Unavailable, "the client is waiting for the cluster: %s", p.status().Reason)
	}
}

// pause prepares the restart that r asks for, unless that is a remount which changes nothing.
func (p *process) pause(r *restartRequest) (paused bool, err error) {
	next := p.cfg
	switch {
	case r.options != nil:
		next, err = p.cfg.remounted(*r.options)
		if err == nil && p.data.State.ReadOnly && !next.Flags.Has(unix.MS_RDONLY) {
			err = hint.Add(errs.New(errs.ReadOnly, "the client was admitted with a read-only token"), "add the option ro")
		}
		if err == nil && reflect.DeepEqual(next.Config, p.cfg.Config) && next.Flags == p.cfg.Flags {
			p.resumeMetrics()
			return false, nil
		}
	case p.opts.Reload == nil:
		err = errs.New(errs.NotSupported, "this client does not support live upgrade")
	default:
		r.handover, err = p.opts.Reload.Check(r.ctx)
	}
	before := p.cfg
	if err == nil && r.options != nil {
		err = p.reconfigure(next) // first, because the kernel may write back pages
	}
	if err != nil {
		return false, err
	}
	ctx, cancel := context.WithTimeout(r.ctx, pauseTimeout)
	defer cancel()
	if err = p.host.Pause(ctx); err != nil && r.options != nil {
		err = errors.Join(err, p.reconfigure(before))
	}
	return err == nil, hint.Add(err, "the client keeps running as before; try again when dfs status shows it serving")
}

// reconfigure gives the kernel the flags of c, and makes c the configuration of the next incarnation.
func (p *process) reconfigure(c Config) error {
	if c.Metrics != p.cfg.Metrics {
		if err := p.serveMetrics(c.Metrics); err != nil {
			return err
		}
	}
	defer p.resumeMetrics() // at the address of whichever configuration then applies
	if err := mountpoint.Remount(c.Mount, p.mountFlags(c)); err != nil {
		return err
	}
	p.mu.Lock()
	p.cfg = c
	p.mu.Unlock()
	p.saveOptions()
	return nil
}

// restart ends the incarnation of a paused mount, and executes the new binary for a live upgrade. If it
// returns errAgain, the mount is held for the next incarnation.
func (p *process) restart(req *restartRequest, r *remote) error {
	p.setPhase(control.Stopping)
	r.close()
	p.data.Seen.Save() // the open files depend on these landmarks, and the next binary must check them
	u, err := p.host.HandOver(req.handover)
	if err != nil {
		return err
	}
	if req.options == nil {
		p.log.Info("starting live upgrade", "mount", p.cfg.Mount)
		err := p.opts.Reload.Exec(u)
		p.log.Error("live upgrade failed; continuing with the old binary", "err", err)
		p.ready = sync.OnceFunc(p.opts.Ready)
	}
	p.host.Hold(p.mountConfig(), u)
	return errAgain
}
