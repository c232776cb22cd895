package shipper

import (
	"context"
	"errors"
	"slices"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/backup/archive"
	"dfs/internal/backup/format"
	"dfs/internal/backup/store"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
)

// A full backup shares the target with the current chain. If the full backup takes the last free
// byte, neither chain can go on. Waiting would not help, because the current chain expires only
// after the full backup is complete. So the cluster gives up the full backup, and deletes its
// objects.

const (
	// An upload that was under way may store its object after the chain was given up. So the coordinator deletes the
	// chain repeatedly, until settleTime has passed.
	settleTime = 5 * time.Minute
	// maxLeftovers bounds State.Leftovers, which grows while object lock refuses the deletions. A
	// leftover that is dropped from the list stays in the store until it expires like any chain
	// older than the current chain.
	maxLeftovers = 16
)

// A Leftover is a full backup that was given up, and may still have objects.
type Leftover struct {
	ID      format.Chain  `json:"id"`
	Reached hlc.Timestamp `json:"reached,omitempty"` // see archive.Discard
	Since   hlc.Timestamp `json:"since"`
	Retry   hlc.Timestamp `json:"retry,omitempty"` // when to delete its objects again; 0 until the first try has ended
	Error   string        `json:"error,omitempty"` // of the last try
}

// hasSuccessor reports whether a later chain is being written beside a chain that has a cut.
func (s *State) hasSuccessor() bool { return len(s.Chains) > 1 && s.Chains[0].Cut != 0 }

// dropSuccessor turns the full backup into a leftover. It requires hasSuccessor.
func (s *State) dropSuccessor(now hlc.Timestamp) {
	c := s.Chains[1]
	s.Chains = s.Chains[:1]
	s.Leftovers = append(s.Leftovers, Leftover{ID: c.ID, Reached: max(c.Cut, c.Attempt), Since: now})
	s.Leftovers = s.Leftovers[max(0, len(s.Leftovers)-maxLeftovers):]
}

// Fail is like Chain.Fail, but first gives up the full backup if the target has no room. The upload
// that has found the target full may belong to either chain.
func (s *State) Fail(c *Chain, err error, now hlc.Timestamp) {
	isFull := errs.KindOf(err) == errs.NoSpace
	if isFull && s.hasSuccessor() {
		s.GivenUp = &control.BackupGivenUp{Began: hlc.Timestamp(s.last()), Ended: now, NoRoom: true, Error: err.Error()}
		s.dropSuccessor(now)
	}
	if isFull && slices.ContainsFunc(s.Leftovers, func(l Leftover) bool { return l.Error == "" }) {
		// Deleting the leftover should soon make room. The kind errs.Stale keeps the failure out of
		// the status unless it persists.
		err = errs.Wrap(errs.Stale, err, "after a full backup was given up")
	}
	c.Fail(err, now, s.Interval)
}

// Cancel gives up the full backup that is under way, or accepts that the last one did not fit.
func (s *State) Cancel(now hlc.Timestamp) error {
	switch {
	case s.hasSuccessor():
		s.GivenUp = &control.BackupGivenUp{Began: hlc.Timestamp(s.last()), Ended: now}
		s.dropSuccessor(now)
	case s.Chains[0].Cut == 0:
		return hint.Add(errs.New(errs.Invalid, "no chain could go on without this full backup"),
			"to end the backup altogether: dfs backup stop")
	case s.GivenUp != nil && s.GivenUp.NoRoom:
		s.GivenUp = &control.BackupGivenUp{Began: s.GivenUp.Began, Ended: now}
	default:
		return hint.Add(errs.New(errs.NotFound, "no full backup is under way"), "see: dfs backup status")
	}
	return nil
}

// Cancel calls off a full backup (control.CancelBackup).
func (s *Shipper) Cancel(ctx context.Context) error {
	return s.command(ctx, func(state *State) error { return state.Cancel(s.now()) })
}

// deleteLeftovers deletes the leftovers that are due, and returns the time at which the next
// leftover is due.
func (s *Shipper) deleteLeftovers(ctx context.Context, v *view) (next hlc.Timestamp, err error) {
	next = hlc.Latest
	for _, l := range v.state.Leftovers {
		if l.Retry > s.now() {
			next = min(next, l.Retry)
		} else if v.state.Halted == "" {
			err = errors.Join(err, s.deleteLeftover(ctx, v.state, l))
		}
	}
	return next, err
}

func (s *Shipper) deleteLeftover(ctx context.Context, state *State, l Leftover) error {
	age := time.Duration(s.now() - l.Since)
	target, failure := s.open(state.BackupSettings)
	if failure == nil {
		failure = s.checkTarget(ctx, state)
	}
	if failure == nil {
		failure = archive.Discard(ctx, target, l.ID, state.Chains[0].ID, l.Reached)
	}
	maxPause := time.Minute
	if errors.Is(failure, store.ErrLocked) {
		maxPause = time.Hour
	}
	l.Retry = s.now() + hlc.Timestamp(min(max(age, time.Second), maxPause))
	l.Error = ""
	if failure != nil {
		l.Error = failure.Error()
	}
	return s.update(ctx, state.Created, func(state *State) error {
		i := slices.IndexFunc(state.Leftovers, func(other Leftover) bool { return other.ID == l.ID })
		switch {
		case i < 0:
			return errSuperseded
		case failure == nil && age >= settleTime || errors.Is(failure, archive.ErrNeeded):
			state.Leftovers = slices.Delete(state.Leftovers, i, i+1)
		default:
			state.Leftovers[i] = l
		}
		return nil
	})
}
