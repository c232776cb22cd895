package shipper

import (
	"cmp"
	"context"
	"errors"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/backup/archive"
	"dfs/internal/backup/format"
	"dfs/internal/backup/store"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/retention"
)

// coordinatorPollPeriod is how often a node with a backup checks whether it has become the coordinator.
const coordinatorPollPeriod = 2 * time.Second

// coordinate does one duty of the coordinator while this node leads the root group, until ctx ends.
// duty takes the steps that are due, and returns the time of its next step. Each duty has its own
// loop, so that a slow check or deletion does not delay the rounds.
func (s *Shipper) coordinate(ctx context.Context, duty func(context.Context, *view) (hlc.Timestamp, error)) {
	for ctx.Err() == nil {
		v := s.view()
		var pause time.Duration
		if v.state != nil {
			pause = coordinatorPollPeriod
		}
		if v.state != nil && s.cfg.IsLeader() {
			next, err := duty(ctx, v)
			if err != nil && ctx.Err() == nil && !errors.Is(err, errSuperseded) {
				s.cfg.Logger.Warn("failed to schedule the backup; retrying", "err", err)
			}
			pause = max(min(pause, time.Duration(next-s.now())), time.Millisecond)
		}
		s.wait(ctx, v, pause)
	}
}

// schedule is the duty that begins and completes rounds and chains.
func (s *Shipper) schedule(ctx context.Context, v *view) (next hlc.Timestamp, err error) {
	if stored, known := v.stored(); known && v.state.ShouldRenew(s.now(), stored) {
		s.cfg.Logger.Info("beginning a full backup, so that the older objects can expire")
		return hlc.Latest, s.update(ctx, v.state.Created, func(state *State) error {
			if state.ShouldRenew(s.now(), stored) {
				state.StartChain(s.now())
			}
			return nil
		})
	}
	next = hlc.Latest
	for _, c := range v.state.Chains {
		if due := v.state.Due(c, s.cfg.Shards); due > s.now() {
			next = min(next, due)
		} else {
			err = errors.Join(err, s.advance(ctx, v, c))
		}
	}
	return next, err
}

// advance writes the next round of a chain if the round is complete, and otherwise begins an
// attempt. It first checks the target. During an outage of the target, each attempt would otherwise
// make the replicas capture history for an upload that cannot succeed.
func (s *Shipper) advance(ctx context.Context, v *view, seen *Chain) error {
	round, complete := seen.Round(s.cfg.Shards)
	failure := s.checkTarget(ctx, v.state)
	if lacksDescriptor(failure) {
		failure = s.repairTarget(ctx, v.state)
	}
	if failure == nil && complete {
		failure = s.checkChain(ctx, v.state, seen)
	}
	endsFullBackup := complete && seen.Cut == 0 && round.Cut != 0
	if failure == nil && endsFullBackup {
		failure = s.announce(ctx, v.state, seen.ID)
	}
	round.Previous = seen.Digest
	round.Born = v.layout.Born
	round.Shards = s.cfg.Shards
	round.DataFormat = s.cfg.Promised()
	idle := complete && seen.IsIdle(round)
	var note Note
	if failure == nil && idle {
		note, failure = s.noteIdle(ctx, v.state, seen, round)
	} else if failure == nil && complete {
		failure = s.writeRound(ctx, v.state, round, format.Copies(seen.ID.RoundName(seen.Rounds))...)
		if failure == nil && seen.Noted {
			// A note that stays does no harm: readers ignore notes before the last round.
			_ = s.deleteNotes(ctx, v.state, seen, hlc.Latest)
		}
	}
	if failure != nil && ctx.Err() == nil {
		s.cfg.Logger.Warn("the backup failed", "err", failure)
	} else if failure == nil && endsFullBackup {
		s.cfg.Logger.Info("completed a full backup", "chain", seen.ID.String(), "cut", round.Cut)
	}
	return s.updateChain(ctx, seen.ID, func(state *State, c *Chain) error {
		switch _, isComplete := c.Round(s.cfg.Shards); {
		case c.Rounds != seen.Rounds || c.Cut != seen.Cut || c.Attempt != seen.Attempt || isComplete != complete:
			return errSuperseded
		// The cluster has begun another chain since v. checkChain may have taken that chain for the
		// work of a copy of the cluster, which would halt the backup for good.
		case failure != nil && state.Newest != v.state.Newest:
			return errSuperseded
		case errors.Is(failure, errOtherCluster):
			state.Halted = failure.Error()
		case errors.Is(failure, errChainLost):
			state.Replace(c.ID, failure.Error(), s.now())
		case failure != nil:
			state.Fail(c, errs.Wrap(errs.KindOf(failure), failure, "node %d", s.cfg.Self), s.now())
		case idle:
			state.CommitIdle(c, note)
		case complete:
			state.Commit(c, round)
		default:
			c.Begin(s.now())
		}
		return nil
	})
}

// announce is archive.Announce. It precedes the chain's first cut, so readers find each chain that has a moment.
func (s *Shipper) announce(ctx context.Context, state *State, id format.Chain) error {
	target, err := s.target(state)
	if err != nil {
		return err
	}
	return archive.Announce(ctx, target, id)
}

// errChainLost is in the error for a chain from which no further moment could be restored.
var errChainLost = errs.New(errs.Lost, "beginning a full backup")

// checkChain fails if a further round of a chain would be useless.
//
// It fails with errOtherCluster if the store has a later chain than the cluster knows of. Such a
// chain comes from a copy of this cluster, as from cloned disks, and readers could restore the
// copy's files instead of this cluster's. It also fails so if the last round is not the one that this
// cluster has written. In a store without conditional writes, a copy may have replaced that round.
//
// It fails with errChainLost if the first or the last round is missing, because no later moment
// could be restored. The first round is the oldest object of the chain. So it is the first to go if
// a lifecycle rule of the bucket deletes objects by age.
func (s *Shipper) checkChain(ctx context.Context, state *State, c *Chain) error {
	target, err := s.open(state.BackupSettings)
	if err != nil {
		return err
	}
	dirs, err := target.Dirs(ctx)
	if err != nil {
		return err
	}
	for _, dir := range dirs {
		id, isChain := format.ParseChain(dir)
		if !isChain || id <= state.Newest {
			continue
		}
		switch exists, err := archive.HasChain(ctx, target, id); {
		case err != nil:
			return err
		case exists:
			return errs.Wrap(errs.Exists, errOtherCluster, "%s was begun by a copy of this cluster", target.Location().URL(dir))
		}
	}
	if c.Rounds == 0 {
		return nil
	}
	last := c.ID.RoundName(c.Rounds - 1)
	for _, name := range []string{c.ID.RoundName(0), last} {
		exists, err := archive.HasEither(ctx, target, name)
		if err != nil {
			return err
		}
		if !exists {
			// A share that has just been unmounted has no objects either. The chain counts as lost only
			// if the descriptor is still there.
			lost := errs.Wrap(errs.Lost, errChainLost, "%s is missing", target.Location().URL(name))
			return cmp.Or(s.checkTarget(ctx, state), lost)
		}
	}
	return checkRound(ctx, target, last, c.Digest)
}

// checkRound fails with errOtherCluster if the first readable copy of a round has another digest. It
// fails with the store's error only if the store gives no answer for either copy.
func checkRound(ctx context.Context, target store.Store, name, digest string) (failure error) {
	for _, stored := range format.Copies(name) {
		found, err := findRound(ctx, target, stored, digest)
		switch meaning := store.Judge(err); {
		case found && err == nil, errors.Is(err, errOtherCluster):
			return err
		case meaning != store.Archived && meaning != store.Unreadable:
			failure = cmp.Or(failure, err)
		}
	}
	return failure
}

// writeRound stores a round under each of names. Finding an identical round there is no error: an
// earlier coordinator may have stored it and then crashed. A different round can only come from a
// copy of this cluster, and writeRound then fails with errOtherCluster.
func (s *Shipper) writeRound(ctx context.Context, state *State, round format.Round, names ...string) error {
	name := names[0]
	target, err := s.target(state)
	if err != nil {
		return err
	}
	to, err := format.ParseRecipients(state.Recipients)
	if err != nil {
		return err
	}
	object, err := round.Encode(name, to)
	if err != nil {
		return err
	}
	// A server without conditional writes would replace an object, so look first. Two copies of a
	// cluster may still both find the name free, and checkChain then halts the copy that has lost.
	digest := round.Digest()
	var free []string
	for _, stored := range names {
		found, err := findRound(ctx, target, stored, digest)
		if store.Judge(err) == store.Archived {
			// The round may be months old, if the cluster was started from old disks. Building on
			// the round would be a guess, whereas a new chain is safe.
			return errs.Wrap(errs.Lost, errChainLost, "cannot tell who has written an archived round: %v", err)
		}
		if err != nil {
			return err
		}
		if !found {
			free = append(free, stored)
		}
	}
	for _, stored := range free {
		err := target.Create(ctx, stored, object, nil)
		if errs.KindOf(err) == errs.Exists {
			_, err = findRound(ctx, target, stored, digest)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// findRound reports whether the store has an object with a name. It fails with errOtherCluster if that
// object is a round with another digest.
func findRound(ctx context.Context, target store.Store, name, digest string) (found bool, _ error) {
	o, err := store.Find(ctx, target, name)
	var object []byte
	if err == nil {
		object, err = target.Read(ctx, o)
	}
	var round format.Round
	if err == nil {
		round, err = format.DecodeRound(name, object, nil)
	}
	switch meaning := store.Judge(err); {
	case meaning == store.Gone:
		return false, nil
	case meaning == store.Damaged:
		// A damaged object is no evidence of another cluster. Readers use the other copy, and dfs
		// backup verify reports the damage.
		return true, nil
	case meaning == store.OK && !round.Matches(digest):
		return true, errWrittenByCopy(target, name)
	}
	return true, err
}

func errWrittenByCopy(target store.Store, name string) error {
	return errs.Wrap(errs.Exists, errOtherCluster, "%s was written by a copy of this cluster", target.Location().URL(name))
}

// expire deletes the chains that are older than the backup's retention while this node leads the root group,
// until ctx ends.
func (s *Shipper) expire(ctx context.Context) {
	var last time.Time
	var known expiry
	for ctx.Err() == nil {
		v := s.view()
		var pause time.Duration
		if state := v.state; len(v.chains()) > 0 && state.Keep != retention.Forever {
			pause = min(max(state.Keep/100, time.Second), time.Hour)
			if s.cfg.IsLeader() && state.mayExpire() && time.Since(last) >= pause {
				known = s.expireOnce(ctx, state, known)
				last = time.Now()
			}
		}
		s.wait(ctx, v, pause)
	}
}

// An expiry says that none of the chains before current has its last cut before next. Until next is
// older than State.Keep, expireOnce need not list the rounds of those chains again. A chain may
// have a million rounds.
type expiry struct {
	current format.Chain
	next    hlc.Timestamp
}

func (s *Shipper) expireOnce(ctx context.Context, state *State, known expiry) expiry {
	current := state.Chains[0].ID
	before := s.cfg.Expiry() - hlc.Timestamp(state.Keep)
	if known.current == current && before <= known.next && state.ExpireError == "" {
		return known
	}
	var result archive.Expired
	target, err := s.open(state.BackupSettings)
	if err == nil {
		result, err = archive.Expire(ctx, target, current, before, nil)
	}
	for _, c := range result.Deleted {
		s.cfg.Logger.Info("deleted an expired chain of the backup", "chain", c.Name, "bytes", c.Bytes)
	}
	problem := ""
	switch {
	// Object lock may well outlast State.Keep, so the refusal is no problem to report. Put off the
	// next try, because each try reads all rounds of the current chain.
	case errors.Is(err, store.ErrLocked):
		result.Next = before + hlc.Timestamp(state.Keep/100)
		err = nil
	case errors.Is(err, archive.ErrIncomplete) && s.checkTarget(ctx, state) == nil:
		_, _ = s.ReportDamage(ctx, control.BackupDamage{Chain: hlc.Timestamp(current), Problem: err.Error()})
	case err != nil:
		problem = hint.Text(err)
	}
	if problem != state.ExpireError && ctx.Err() == nil {
		_ = s.update(ctx, state.Created, func(state *State) error { // if this fails, the next expireOnce tries again
			state.ExpireError = problem
			return nil
		})
	}
	if err != nil {
		return expiry{}
	}
	return expiry{current, result.Next}
}
