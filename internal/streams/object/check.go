package object

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/internal/streams/client"
	"dfs/internal/streams/session"
)

// checkSpacing is how many times longer than a digest the pause between two checks is at least.
const checkSpacing = 50

// errDiverged makes a replica join again, and load the state of one that has won the check.
var errDiverged = errs.New(errs.Busy, "the state differs from that of the other replicas")

// checks is a replica's part in the comparison of digests. It is guarded by replica.mu.
type checks struct {
	ballot  ballot
	dirty   bool    // an update has run, or a replica has loaded its state, since the last check
	pending *report // waits for reportChecks
	added   tasks.Signal
}

// A report is a digest that the replica owes.
type report struct {
	at     streams.Position
	digest uint64
	err    error // errSlow if the digest is still to be taken from a copy
	cost   time.Duration
}

// check takes part in the check that a view begins or ends. before are the members before the view.
func (r *replica) check(s session.Session, before streams.Members, view *streams.Entry) error {
	self, loaded := s.Self(), len(view.Members.Ready()) > max(1, len(before.Ready()))
	r.mu.Lock()
	begins, v := r.checks.ballot.observe(before, view)
	r.checks.dirty = (r.checks.dirty || loaded) && !begins
	r.mu.Unlock()
	if begins && slices.Contains(view.Members.Ready(), self) {
		r.takeDigest(view.Position)
	}
	if begins || loaded { // every voter of the next check executes all entries from here on
		r.output.Reset()
	}
	if len(v.losers) == 0 {
		return nil
	}
	lost := slices.Contains(v.losers, self)
	if lost || !v.hasMajority() {
		problem := "has diverged"
		if !v.hasMajority() {
			problem = fmt.Sprintf("has diverged without a majority, and kept the state of host %v,", v.winners[0])
		}
		r.object.warn("shard %d %s at %s", r.shard.index, problem, view.Time.Time().UTC().Format(time.RFC3339))
	}
	r.log.Error("replicas have diverged and are rebuilt; make the updates deterministic, and the queries read-only",
		"version", view.Version, "kept", v.winners, "rebuilt", v.losers, "majority", v.hasMajority())
	if lost {
		r.donors = v.winners
		return errDiverged
	}
	if r.checkedPast.Swap(false) {
		if err := r.adoptCopy(s, view.Position); err != nil {
			return err
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if v.winners[0] == self && !r.object.spec.Volatile {
		r.disputed, r.due = view.Time, true
		r.chore.Broadcast()
	}
	return nil
}

// adoptCopy replaces the live state, which is at a position, with the copy that has won a check.
// The type is not deterministic, so the two may differ.
func (r *replica) adoptCopy(s session.Session, at streams.Position) error {
	return r.withPast(r.ctx, s, limit{at.Version, at.Time}, at, func(m *machine) error {
		if m.at != at {
			return errs.New(errs.Stale, "a crash has lost version %d", at.Version)
		}
		r.past.invalidate()
		r.state.Lock()
		defer r.state.Unlock()
		r.live = m
		return nil
	})
}

// takeDigest hashes the live state, which is at a position, and has it reported. For a type without
// a digest, the recent replies stand in for the state.
func (r *replica) takeDigest(at streams.Position) {
	p, h, began := &report{at: at, digest: r.output.Sum64() | 1}, xxhash.New(), r.sched.Now()
	if r.digests.write != nil {
		r.pulse.enter()
		_, p.err = r.encodeLive(&r.digests, h, unlimited, false)
		r.pulse.exit()
		p.digest, p.cost = h.Sum64()|1, r.sched.Now()-began
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.checks.pending = p
	r.checks.added.Broadcast()
}

// reportChecks sends the replica's digests, and begins the checks while it is the leader. It must
// end before the replica joins again, because its operations mark the member as ready.
func (r *replica) reportChecks(ctx context.Context, s session.Session, epoch uint64) {
	for cost := time.Duration(0); ctx.Err() == nil; {
		info := memberInfo{release: r.object.typ.Release}
		p, leads := r.awaitCheck(ctx, s.Self(), max(r.object.options.CheckInterval, checkSpacing*cost))
		switch {
		case p != nil:
			r.completeReport(ctx, s, p)
			info.checked, info.digest, cost = p.at.Time, p.digest, p.cost
		case leads.Time != 0:
			info.asks = leads.Time
		default:
			continue
		}
		op := streams.Op{Code: streams.Update, Stream: r.shard.id, Member: s.Self(), Ready: true, Epoch: epoch}
		for op.Info = info.encode(); ctx.Err() == nil; _ = r.sched.Sleep(ctx, client.RetryInterval) {
			if _, err := client.Submit(ctx, r.sched, s, &op, nil); err == nil || errs.KindOf(err) == errs.Stale {
				break
			}
		}
	}
}

// awaitCheck waits for a report that is due. If none is after an interval, it returns the replica's
// position if that should begin a check.
func (r *replica) awaitCheck(
	ctx context.Context, self streams.MemberID, interval time.Duration,
) (p *report, leads streams.Position) {
	ctx, cancel := r.sched.WithTimeout(ctx, interval)
	defer cancel()
	r.mu.Lock()
	defer r.mu.Unlock()
	c := &r.checks
	_ = r.sched.Until(ctx, &r.mu, &c.added, func() bool { return c.pending != nil }) // the interval is over
	if r.ready && c.dirty && c.ballot.at == 0 && slices.Index(r.members.Ready(), self) == 0 {
		leads = r.applied
	}
	p, c.pending = c.pending, nil
	return p, leads
}

// completeReport takes the digest from a copy if the live state was too slow. After a failure the
// report has none.
func (r *replica) completeReport(ctx context.Context, s session.Session, p *report) {
	if r.checkedPast.Store(p.err == errSlow); p.err == errSlow {
		h, began := xxhash.New(), r.sched.Now()
		at, err := r.encodeCopy(ctx, s, &r.digests, h, limit{p.at.Version, p.at.Time})
		if p.err = err; err == nil && at != p.at {
			p.err = errs.Stale
		}
		p.digest, p.cost = h.Sum64()|1, p.cost+r.sched.Now()-began
	}
	if p.err != nil {
		p.digest = 0
	}
	if errs.KindOf(p.err) == errs.Invalid {
		r.log.Error("cannot take a digest", "err", p.err)
		r.object.warn("shard %d: %v", r.shard.index, p.err)
	}
}
