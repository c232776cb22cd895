package shipper

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/backup/format"
	"dfs/internal/backup/store"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace/retain"
	"dfs/shards/group"
	"dfs/shards/placement"
	"dfs/shards/registry"
	"dfs/shards/remote"
)

// The least values of the settings.
const (
	minInterval = 100 * time.Millisecond
	minLimit    = 16 << 10
	// maxRecipientBytes bounds the public keys, because every change of the State writes them to
	// the registry again.
	maxRecipientBytes = 16 << 10
)

const (
	undoTimeout       = 5 * time.Second // for the removal of a backup whose Init has failed
	erasurePollPeriod = 200 * time.Millisecond
)

// ErrNoBackup is the error of a command for a cluster without a backup.
var ErrNoBackup = hint.Add(errs.New(errs.NotFound, "the cluster has no backup"),
	"start one with: dfs backup init TARGET --recipient KEY")

// CheckSettings fails with errs.Invalid unless the settings are usable.
func CheckSettings(s control.BackupSettings) error {
	if _, err := store.Parse(s.Target, s.Endpoint); err != nil {
		return err
	}
	if _, err := format.ParseRecipients(s.Recipients); err != nil {
		return err
	}
	keyBytes := 0
	for _, key := range s.Recipients {
		keyBytes += len(key)
	}
	switch {
	case keyBytes > maxRecipientBytes:
		return errs.New(errs.Invalid, "%d recipients are too many", len(s.Recipients))
	case s.Interval < minInterval || s.Interval > 24*time.Hour:
		return errs.New(errs.Invalid, "the interval must be between %v and a day", minInterval)
	case s.Keep < s.Interval:
		return errs.New(errs.Invalid, "the backup must keep its moments for at least its interval, %s",
			hlc.FormatSpan(s.Interval))
	case s.Renew != 0 && s.Renew < s.Interval:
		return errs.New(errs.Invalid, "a chain cannot be renewed sooner than its interval, %s", hlc.FormatSpan(s.Interval))
	case s.Check < 0:
		return errs.New(errs.Invalid, "the time for a check must not be negative")
	case s.Limit != 0 && s.Limit < minLimit:
		return errs.New(errs.Invalid, "the limit must be at least %d KiB per second", minLimit>>10)
	}
	return nil
}

// Init starts a backup (control.InitBackup). It fails, and removes the State again, unless all
// running nodes can use the target. Any node may come to lead a group, so a node without
// credentials would otherwise stop the backup at some later failover.
func (s *Shipper) Init(ctx context.Context, settings control.BackupSettings) error {
	if err := CheckSettings(settings); err != nil {
		return err
	}
	created := s.now()
	err := registry.Update(ctx, s.cfg.Registry, Key, func(old *State) (*State, error) {
		snapshot, _ := s.cfg.Registry.Snapshot()
		if layout, _ := registry.Get[placement.Layout](snapshot, placement.LayoutKey); layout.Restore.Move != 0 {
			return nil, hint.Add(errs.New(errs.Busy, "a restore has not finished"), "see: dfs status")
		}
		if old != nil && len(old.Chains) > 0 { // a State without a chain is left from an interrupted Init
			return nil, hint.Add(errs.New(errs.Exists, "the cluster already has a backup, at %s", old.Target),
				"change it with dfs backup set, or end it with dfs backup stop")
		}
		descriptor, err := s.claimTarget(ctx, settings)
		// Name the node in the error. The user's shell may have credentials that the node lacks.
		if errs.KindOf(err) == errs.AccessDenied {
			err = errBlocked(s.cfg.Self, err.Error(), settings)
		}
		return &State{BackupSettings: settings, Created: created, Descriptor: descriptor}, err
	})
	if err != nil {
		return err
	}
	if err = s.awaitAccess(ctx, created, settings); err == nil {
		err = s.update(ctx, created, func(state *State) error {
			state.StartChain(s.now())
			return nil
		})
	}
	if err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoTimeout)
		defer cancel()
		err = errors.Join(err, registry.Update(ctx, s.cfg.Registry, Key, func(state *State) (*State, error) {
			if state != nil && state.Created == created && len(state.Chains) == 0 {
				return nil, nil
			}
			return state, nil
		}))
	}
	return err
}

// awaitAccess waits until all running nodes have checked the target, and fails if any node cannot
// use the target.
func (s *Shipper) awaitAccess(ctx context.Context, created hlc.Timestamp, settings control.BackupSettings) error {
	for {
		v := s.view()
		if v.state == nil || v.state.Created != created {
			return errs.New(errs.Busy, "another command has changed the backup meanwhile")
		}
		var silent []ids.NodeID
		_, running := s.cfg.Nodes()
		for _, node := range running {
			if problem, known := v.state.Access[node]; !known {
				silent = append(silent, node)
			} else if problem != "" {
				return errBlocked(node, problem, settings)
			}
		}
		if len(silent) == 0 {
			return nil
		}
		s.wait(ctx, v, time.Second)
		if ctx.Err() != nil {
			return hint.Add(errs.New(errs.Unavailable, "the target has not answered %s", ids.Names(silent)),
				"%s", accessHint(settings))
		}
	}
}

func errBlocked(node ids.NodeID, problem string, s control.BackupSettings) error {
	return hint.Add(errs.New(errs.AccessDenied, "node %d cannot use the target: %s", node, problem), "%s", accessHint(s))
}

// accessHint says what the nodes need in order to use a target.
func accessHint(s control.BackupSettings) string {
	if (store.Location{Target: s.Target}).IsDir() {
		return "every node uploads, so the directory must be the same on all of them, such as an NFS mount"
	}
	return "every node uploads with credentials of its own, from its environment or from ~/.aws/credentials " +
		"of its user; see: dfs backup init --help"
}

// Set changes the settings other than the target (control.SetBackup). Adding a recipient begins a
// full backup. Every moment of the current chain depends on objects that are encrypted only to the
// old recipients, so the new key alone could restore nothing.
func (s *Shipper) Set(ctx context.Context, change control.BackupChange) (reply control.BackupChangeReply, err error) {
	err = s.command(ctx, func(state *State) error {
		reply.Old = state.BackupSettings
		reply.New = change.Apply(reply.Old)
		if err := CheckSettings(reply.New); err != nil {
			return err
		}
		loss := ""
		if reply.New.Keep < reply.Old.Keep {
			loss = fmt.Sprintf("backup %d; keep %v", state.Created, reply.Old.Keep)
		}
		reply.Decision = change.Consent.Decide(loss)
		if !reply.Applied {
			return nil
		}
		if reply.New.AddsRecipient(reply.Old) {
			state.Rekeyed = state.StartChain(s.now())
		}
		state.BackupSettings = reply.New
		return nil
	})
	return reply, err
}

// Sync asks for a round now, or for a full backup (control.SyncBackup).
func (s *Shipper) Sync(ctx context.Context, full bool) (reply control.BackupSync, err error) {
	if state := s.view().state; full && state != nil && len(state.Chains) > 0 {
		if err := s.awaitErasure(ctx); err != nil {
			return reply, err
		}
		// Users ask for a full backup to mend any damage, so mend the descriptor too. If the target
		// is unusable, the first attempt reports the error.
		_ = s.repairTarget(ctx, state)
	}
	err = s.command(ctx, func(state *State) error {
		state.Wanted = max(state.Wanted, s.now())
		for _, c := range state.Chains {
			// Demand a new cut, even if an announced cut is still in this node's future. A node
			// whose clock is ahead may already have stamped a write later than that cut.
			state.Wanted = max(state.Wanted, c.Cut+1, c.Attempt+1)
			// End the pause after a failure, because the user may have just repaired the target.
			c.Failures = 0
			c.Retry = 0
			c.Error = ""
		}
		reply.Latest = state.Wanted
		if full {
			reply.Chain = hlc.Timestamp(state.StartChain(s.now()))
		}
		return nil
	})
	return reply, err
}

// awaitErasure waits until the running nodes have erased all purged data. dfs purge promises that a
// later full backup has none of that data, and a replica that still had the data might upload it.
func (s *Shipper) awaitErasure(ctx context.Context) error {
	for {
		_, running := s.cfg.Nodes()
		erased, err := erasedMethod.CallNamespace(ctx, s.cfg.Router, running)
		if erased && err == nil || err != nil && ctx.Err() == nil {
			return err
		}
		if !tasks.Sleep(ctx, erasurePollPeriod) {
			return hint.Add(errs.New(errs.Busy, "the nodes have not erased the last purge yet"), "see: dfs purge --list")
		}
	}
}

// erasedMethod reports whether some nodes have erased all purges.
const erasedMethod remote.Method[[]ids.NodeID, bool] = "backup.erased"

func serveErased(ctx context.Context, r *group.Replica, nodes []ids.NodeID) (bool, error) {
	names, err := r.Engine.ReadLatest(ctx, ids.Namespace)
	if err != nil {
		return false, err
	}
	behind := func(node ids.NodeID) bool { return retain.ErasedOn(names, node) < retain.Purges(names) }
	return !slices.ContainsFunc(nodes, behind), r.Index.Err()
}

// ReportDamage records the result of a check of a chain, unless the cluster no longer writes that
// chain (control.ReportBackupDamage). It returns the damage that the cluster then knows of. The
// result includes damage that the check could not have found, such as Chain.Corrupt.
func (s *Shipper) ReportDamage(ctx context.Context, d control.BackupDamage) (known string, _ error) {
	err := s.command(ctx, func(state *State) error {
		known = ""
		if c := state.Chain(format.Chain(d.Chain)); c != nil {
			c.recordDamage(d)
			known = c.damage()
		}
		return nil
	})
	return known, err
}

// Stop ends the backup, and leaves its objects in the target (control.StopBackup).
func (s *Shipper) Stop(ctx context.Context) error {
	return registry.Update(ctx, s.cfg.Registry, Key, func(state *State) (*State, error) {
		if state == nil {
			return nil, ErrNoBackup
		}
		return nil, nil
	})
}

// Await returns the status once the registry has changed, or after a while (control.AwaitBackup). It returns at
// once if the backup has reached what a Sync has asked for.
func (s *Shipper) Await(ctx context.Context, want control.BackupSync) (*control.Backup, error) {
	v := s.view()
	if b := s.Status(); b != nil && !want.Reached(b) {
		s.wait(ctx, v, time.Second)
	}
	if b := s.Status(); b != nil {
		return b, nil
	}
	return nil, ErrNoBackup
}

// command is like update, but fails with ErrNoBackup unless an Init has completed.
func (s *Shipper) command(ctx context.Context, fn func(*State) error) error {
	err := s.update(ctx, 0, func(state *State) error {
		if len(state.Chains) == 0 {
			return errSuperseded
		}
		return fn(state)
	})
	if errors.Is(err, errSuperseded) {
		return ErrNoBackup
	}
	return err
}
