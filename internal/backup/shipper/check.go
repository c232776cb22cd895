package shipper

import (
	"cmp"
	"context"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/backup/archive"
	"dfs/internal/backup/store"
	"dfs/internal/leaf/hlc"
)

// An object that is lost or damaged should be noticed while the cluster can still upload its data
// again. So the coordinator goes through the objects of the current chain in two passes, each of
// which starts over at its end.
//
// The pass Presence asks whether the objects exist, which is cheap and therefore fast. The pass
// Contents downloads the objects, at the rate that BackupSettings.Check demands. Both passes keep
// their positions in the State. Otherwise each change of the coordinator would start them over, and
// a long pass might never reach the last objects.

const (
	// Each pass takes a step after this many intervals, but within these limits.
	checkIntervals = 5
	minCheckPeriod = time.Second
	maxCheckPeriod = 10 * time.Minute
	// presenceObjects is how many objects one step asks for.
	presenceObjects = 1000
	// minDownload is the least budget, in bytes, of a step that downloads.
	minDownload = 4 << 20
	// stuckSteps is the Check.Failures at which the check counts as stuck.
	stuckSteps = 3
)

// A Check is the state of the scheduled check of a chain.
type Check struct {
	Last     hlc.Timestamp `json:"last,omitempty"` // when the last step began
	Presence Pass          `json:"presence,omitzero"`
	Contents Pass          `json:"contents,omitzero"`
	// Damage names the object at which a pass has stopped. The pass tries that object again in each step, so the
	// damage ends if somebody puts the object back.
	Damage string `json:"damage,omitempty"`
	Error  string `json:"error,omitempty"` // why the last step could not check its objects
	// Failures counts the steps in a row that had an Error although the uploads worked. An outage of the whole target
	// does not count, because the age of the backup reports that.
	Failures int `json:"failures,omitempty"`
}

// A Pass goes through the rounds that the chain had when the pass began. So the pass ends even if
// the chain grows faster than the pass advances.
type Pass struct {
	Next     archive.Position `json:"next,omitzero"`
	Rounds   int              `json:"rounds,omitempty"` // 0 between two passes
	Began    hlc.Timestamp    `json:"began,omitempty"`
	Complete hlc.Timestamp    `json:"complete,omitempty"` // when the last complete pass began
}

// status describes the check. skipped is State.Skipped.
func (c Check) status(skipped hlc.Timestamp) control.BackupChecked {
	isPartial := func(p Pass) bool { return p.Complete != 0 && skipped >= p.Complete }
	return control.BackupChecked{
		Present: c.Presence.Complete, Intact: c.Contents.Complete, Error: c.Error, Stuck: c.Failures >= stuckSteps,
		Archived: isPartial(c.Presence) || isPartial(c.Contents),
	}
}

func (s *State) checkPeriod() time.Duration {
	return min(max(checkIntervals*s.Interval, minCheckPeriod), maxCheckPeriod)
}

// downloadBudget returns the budget with which the steps get through a chain within s.Check.
func (s *State) downloadBudget(c *Chain) int64 {
	if s.Check == 0 && c.Check.Damage != "" && c.Check.Contents.Rounds != 0 {
		// The user has turned off the downloads, but they may have stopped at a damaged object.
		// Keep trying that one object, or else the next step would succeed and clear the damage.
		return 1
	}
	if s.Check == 0 {
		return 0
	}
	steps := max(int64(s.Check/s.checkPeriod()), 1)
	return max((c.Bytes+c.Objects*archive.ObjectCost)/steps+1, minDownload)
}

// check is the duty that takes the steps of the scheduled check.
func (s *Shipper) check(ctx context.Context, v *view) (next hlc.Timestamp, _ error) {
	if len(v.chains()) == 0 || v.chains()[0].Cut == 0 || v.state.Halted != "" {
		return hlc.Latest, nil
	}
	seen := v.chains()[0]
	due := max(seen.Check.Last, hlc.Timestamp(seen.ID)) + hlc.Timestamp(v.state.checkPeriod())
	if due > s.now() {
		return due, nil
	}
	result := seen.Check
	result.Last = s.now()
	result.Error = ""
	result.Failures = 0
	skipped, err := s.checkShares(ctx, v.state, seen, &result)
	switch store.Judge(err) {
	case store.OK:
		result.Damage = ""
	case store.Damaged:
		result.Damage = err.Error()
	default:
		result.Error = err.Error()
		if seen.FailingSince == 0 {
			result.Failures = seen.Check.Failures + 1
		}
	}
	if result.Damage != "" && result.Damage != seen.Check.Damage {
		s.cfg.Logger.Warn("the backup is damaged", "err", err)
	}
	return hlc.Latest, s.updateChain(ctx, seen.ID, func(state *State, c *Chain) error {
		if c.Check != seen.Check {
			return errSuperseded
		}
		c.Check = result
		if skipped {
			state.Skipped = result.Last
		}
		return nil
	})
}

// checkShares advances both passes of a check. skipped is as for archive.Check.
func (s *Shipper) checkShares(ctx context.Context, state *State, c *Chain, check *Check) (skipped bool, _ error) {
	target, err := s.open(state.BackupSettings)
	if err != nil {
		return false, err
	}
	// Archiving a damaged object does not repair it.
	share := archive.Share{
		Chain: c.ID, Rounds: c.Rounds, Budget: presenceObjects * archive.ObjectCost, Insist: check.Damage != "",
	}
	skipped, err = check.Presence.step(ctx, target, share, check.Last)
	share.Budget = state.downloadBudget(c)
	share.Download = true
	if err == nil && share.Budget > 0 {
		var more bool
		more, err = check.Contents.step(ctx, target, share, check.Last)
		skipped = skipped || more
	}
	// Every object is missing while the target is not mounted. Report damage only if the descriptor
	// is still there.
	if store.Judge(err) == store.Damaged {
		err = cmp.Or(s.checkTarget(ctx, state), err)
	}
	return skipped, err
}

// step checks the next share of a pass. share.Rounds is how many rounds the chain has now.
func (p *Pass) step(
	ctx context.Context, target store.Store, share archive.Share, now hlc.Timestamp,
) (skipped bool, err error) {
	if p.Rounds == 0 {
		p.Rounds = share.Rounds
		p.Began = now
		share.Insist = false // a pass that has found damage is under way
	}
	share.From = p.Next
	share.Rounds = p.Rounds
	p.Next, skipped, err = archive.Check(ctx, target, share)
	if p.Next.Round == p.Rounds {
		*p = Pass{Complete: p.Began}
	}
	return skipped, err
}
