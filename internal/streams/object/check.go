package object

import (
	"context"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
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
	dirty   bool          // an update has run, or a replica has loaded its state, since the last check
	passed  hlc.Timestamp // the last check that the replica has not lost
	wanted  hlc.Timestamp // a snapshot waits for a check at or after this time
	live    bool          // and is of the live state
	asked   hlc.Timestamp // the replica has begun a check for the snapshots up to this time
	pending *report       // waits for reportChecks
	added   tasks.Signal  // pending is set, or a snapshot may have to begin a check
}

// A report is a digest that the replica owes.
type report struct {
	memberInfo
	at   streams.Position
	err  error // errSlow if the digest is still to be taken from a copy
	cost time.Duration
}

// A replyDigest hashes the replies since the last check, for a type without a digest.
type replyDigest struct {
	hash  xxhash.Digest
	since uint64 // the version of the first update, or 0
}

// add adds the replies of a batch, without the texts of errors, which releases reword.
func (d *replyDigest) add(e *streams.Entry, encoded []byte) {
	if d.since == 0 {
		d.since = e.Prev.Version + 1
		d.hash.Reset()
	}
	replies, _ := decodeReplies(encoded, int(e.Version-e.Prev.Version)) // this replica has encoded them
	var b []byte
	for _, reply := range replies {
		b = appendReply(b[:0], Reply{Status: reply.Status, Data: reply.Data})
		_, _ = d.hash.Write(b) // cannot fail
	}
}

// check takes part in the check that a view begins or ends. before are the members before the view.
func (r *replica) check(self streams.MemberID, before streams.Members, view *streams.Entry) error {
	c := &r.checks
	loaded := len(view.Members.Ready()) > max(1, len(before.Ready()))
	r.mu.Lock()
	voted := slices.Contains(c.ballot.voters, self)
	begins, v := c.ballot.observe(before, view)
	b := c.ballot
	live := c.live && c.wanted > c.passed
	c.dirty = (c.dirty || loaded) && (!begins || b.repeated)
	r.mu.Unlock()
	if begins && slices.Contains(b.voters, self) {
		r.takeDigest(view.Position, b.repeated, live || b.needsLive(self))
	}
	if begins && !b.repeated {
		r.output = replyDigest{}
	}
	if v.at == 0 {
		return nil
	}
	r.reportVerdict(self, v, view)
	if slices.Contains(v.losers, self) && !v.unproven {
		r.donors = v.winners
		return errDiverged
	}
	// A copy that has differed from equal live states descends from a wrong snapshot.
	suspect := len(v.losers) > 0 && !v.unproven || v.repeated && r.digests.write != nil
	if suspect {
		r.past.invalidate()
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if suspect {
		r.loads++
	}
	replaces := slices.Index(v.winners, self) == 0 // the stored snapshot
	if r.object.spec.Volatile {
		replaces = v.repeated // its own checkpoints
	}
	if suspect && replaces {
		r.disputed = view.Time
		r.due = true
		r.chore.Broadcast()
	}
	if voted {
		c.passed = v.at
	}
	c.added.Broadcast()
	r.progress.Broadcast()
	return nil
}

// reportVerdict tells the log, the status and the metrics of a check that has found a difference.
func (r *replica) reportVerdict(self streams.MemberID, v verdict, view *streams.Entry) {
	o := r.object
	lost := slices.Contains(v.losers, self) && !v.unproven
	when := view.Time.Time().UTC().Format(time.RFC3339)
	o.mu.Lock()
	if lost {
		o.divergences++
	}
	if len(v.losers) > 0 && !v.hasMajority() {
		o.conflict = max(o.conflict, view.Time)
	}
	o.mu.Unlock()
	switch {
	case len(v.losers) == 0:
		if v.repeated {
			r.log.Warn("replies or copies of the state have differed, but the states are equal",
				"version", view.Version)
		}
	case v.unproven:
		r.log.Error("replies and snapshots differ without a majority; make the updates deterministic, "+
			"and implement Digester to have replicas rebuilt", "version", view.Version)
		o.warn("shard %d may have diverged at %s: replies and snapshots differ without a majority", r.shard.index, when)
	default:
		r.log.Error("replicas have diverged and are rebuilt; make the updates deterministic, and the queries read-only",
			"version", view.Version, "kept", v.winners, "rebuilt", v.losers, "majority", v.hasMajority())
		if !v.hasMajority() {
			o.warn("shard %d has diverged without a majority, and kept the state of host %v, at %s",
				r.shard.index, v.winners[0], when)
		} else if lost {
			o.warn("shard %d has diverged at %s", r.shard.index, when)
		}
	}
}

// takeDigest hashes the live state, which is at a position, and has it reported. For a type without
// a digest, the recent replies stand in for the state, or its snapshot if the check is repeated.
func (r *replica) takeDigest(at streams.Position, repeated, forced bool) {
	p := &report{at: at}
	h := xxhash.New()
	e := &r.digests
	began := r.sched.Now()
	if e.write == nil && !repeated {
		p.source = fromReplies
		p.since = r.output.since
		h = &r.output.hash
	} else {
		if e.write == nil {
			p.source = fromSnapshot
			e = &r.snapshots
		}
		r.pulse.enter()
		if forced {
			r.pulse.queued.Store(true) // an encoder may write nothing until its end
			p.err = r.encodeAside(e, h)
			r.pulse.queued.Store(false)
		} else {
			_, p.err = r.encodeLive(e, h, unlimited, false)
		}
		r.pulse.exit()
	}
	p.digest = h.Sum64() | 1
	p.cost = r.sched.Now() - began
	r.mu.Lock()
	defer r.mu.Unlock()
	r.checks.pending = p
	r.checks.added.Broadcast()
}

// vouch waits until the replica has passed a check at or after a time, so that its snapshot does not
// spread a divergence (OB16). It fails if the replica leaves the session s, as it does when it loses, or
// if r.loads is no longer what it was before the snapshot began.
// A replica that lags must not keep the log from being trimmed, so vouch succeeds after a timeout.
func (r *replica) vouch(
	ctx context.Context, s session.Session, t hlc.Timestamp, loads int, live bool, timeout time.Duration,
) error {
	limited, cancel := r.sched.WithTimeout(ctx, timeout)
	defer cancel()
	r.mu.Lock()
	defer r.mu.Unlock()
	c := &r.checks
	alone := func() bool { return len(r.members.Ready()) < 2 }
	if !alone() && c.passed < t {
		c.wanted = max(c.wanted, t)
		c.live = live
		c.added.Broadcast()
	}
	gone := func() bool { return r.session != s || r.loads != loads }
	err := r.sched.Until(limited, &r.mu, &r.progress, func() bool { return gone() || c.passed >= t || alone() })
	switch {
	case gone():
		return errNotServing
	case err != nil && ctx.Err() == nil:
		r.log.Warn("using a snapshot that the other replicas have not confirmed in time")
		return nil
	}
	return err
}

// reportChecks sends the replica's digests, and begins the checks that are its duty. It must
// end before the replica joins again, because its operations mark the member as ready.
func (r *replica) reportChecks(ctx context.Context, s session.Session, epoch uint64) {
	for cost := time.Duration(0); ctx.Err() == nil; {
		var info memberInfo
		p, leads := r.awaitCheck(ctx, s.Self(), max(r.object.options.CheckInterval, checkSpacing*cost))
		switch {
		case p != nil:
			r.completeReport(ctx, s, p)
			info = p.memberInfo
			cost = p.cost
			info.checked = p.at.Time
		case leads.Time != 0:
			info.asks = leads.Time
		default:
			continue
		}
		info.release = r.object.typ.Release
		op := streams.Op{Code: streams.Update, Stream: r.shard.id, Member: s.Self(), Ready: true, Epoch: epoch}
		for op.Info = info.encode(); ctx.Err() == nil; _ = r.sched.Sleep(ctx, client.RetryInterval) {
			if _, err := client.Submit(ctx, r.sched, s, &op, nil); err == nil || errs.KindOf(err) == errs.Stale {
				break
			}
		}
	}
}

// awaitCheck waits for a report that is due. If a snapshot needs a check first, or if the interval
// ends, it returns the replica's position if that should begin one.
func (r *replica) awaitCheck(
	ctx context.Context, self streams.MemberID, interval time.Duration,
) (p *report, leads streams.Position) {
	ctx, cancel := r.sched.WithTimeout(ctx, interval)
	defer cancel()
	r.mu.Lock()
	defer r.mu.Unlock()
	c := &r.checks
	wanted := func() bool { return c.wanted > c.passed && c.ballot.at == 0 && c.asked < c.wanted }
	_ = r.sched.Until(ctx, &r.mu, &c.added, func() bool { return c.pending != nil || wanted() }) // the interval is over
	periodic := r.ready && c.dirty && c.ballot.at == 0 && slices.Index(r.members.Ready(), self) == 0
	if c.pending == nil && (periodic || wanted()) {
		leads = r.applied
		c.asked = max(r.applied.Time, c.wanted)
	}
	p = c.pending
	c.pending = nil
	return p, leads
}

// completeReport takes the digest from a copy if the live state was too slow. After a failure the
// report has none.
func (r *replica) completeReport(ctx context.Context, s session.Session, p *report) {
	if p.err == errSlow {
		h := xxhash.New()
		began := r.sched.Now()
		at, err := r.encodeCopy(ctx, s, &r.digests, h, limit{p.at.Version, p.at.Time})
		p.err = err
		if err == nil && at != p.at {
			p.err = errs.Stale
		}
		p.source = fromCopy
		p.digest = h.Sum64() | 1
		p.cost = p.cost + r.sched.Now() - began
	}
	if p.err != nil {
		p.digest = 0
	}
	if errs.KindOf(p.err) == errs.Invalid {
		r.log.Error("cannot take a digest", "err", p.err)
		r.object.warn("shard %d: %v", r.shard.index, p.err)
	}
}
