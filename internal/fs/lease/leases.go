package lease

import (
	"cmp"
	"context"
	"slices"
	"time"

	"dfs/internal/fs/prefetch"
	"dfs/internal/fs/recall"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
)

// exclusively runs a function that takes, renews or returns leases. Such functions never overlap.
// Otherwise the answer to a recall could return a lease while its grant is still on the way, and
// the mount would then begin to use a lease that it no longer has.
func (h *Holder) exclusively(ctx context.Context, step func() error) error {
	return h.alone(ctx, &h.busy, step)
}

// alone waits until *flag is clear, and runs step with *flag set. The flag takes the place of a
// mutex, because the simulator cannot schedule a goroutine that blocks on a mutex.
func (h *Holder) alone(ctx context.Context, flag *bool, step func() error) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	err := h.tasks.Until(ctx, &h.mu, &h.changed, func() bool { return !*flag })
	if err == nil {
		*flag = true
		tasks.Unlocked(&h.mu, func() { err = step() })
		*flag = false
		h.changed.Broadcast()
	}
	return err
}

// take asks for leases. If a writer's intent is in the way, the first request asks the writer to
// return the intent, and take tries again for up to a quarter of a second. The mount backs off from
// the claims that it has not got by then, and take returns those claims.
func (h *Holder) take(ctx context.Context, claims []namespace.Claim) (denied []namespace.Claim) {
	op := namespace.Lease{Holder: h.cfg.Self, Claims: h.wanted(claims), Ask: true}
	retry := true
	for pause := 2 * time.Millisecond; len(op.Claims) > 0 && retry && pause < prefetch.SurveyPatience/2; pause *= 3 {
		if !op.Ask {
			_ = h.tasks.Sleep(ctx, pause)
		}
		_ = h.alone(ctx, &h.taking, func() (err error) {
			retry, err = h.takeOnce(ctx, op)
			return err
		})
		op.Claims = h.wanted(op.Claims)
		op.Ask = false
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, c := range op.Claims {
		h.backOffLocked(c)
	}
	return op.Claims
}

// takeOnce submits a Lease, and begins to use the granted leases once the grant is durable.
//
// Suppose that the mount used a lease at once, and all replicas of the namespace then lost power
// and came back within the term. They would have forgotten the lease, and would let another mount
// write without a recall. The sync runs outside exclusively, so that a slow disk does not keep the
// mount from answering recalls.
func (h *Holder) takeOnce(ctx context.Context, op namespace.Lease) (retry bool, err error) {
	var answer namespace.LeaseResult
	var version ids.Version
	err = h.exclusively(ctx, func() (err error) {
		answer, version, err = h.request(ctx, op)
		return err
	})
	if err != nil || len(answer.Granted) == 0 {
		return answer.Retry, err
	}
	if err := h.router.SyncOwner(ctx, ids.Namespace, version); err != nil {
		ctx := context.WithoutCancel(ctx)
		_ = h.exclusively(ctx, func() error { return h.returnLeases(ctx, answer.Granted) })
		return false, err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, c := range answer.Granted {
		if l := h.leases[c.Dir]; l != nil {
			l.unsynced = 0
		}
	}
	return answer.Retry, nil
}

// request submits a Lease, and records the granted leases as unsynced.
func (h *Holder) request(ctx context.Context, op namespace.Lease) (answer namespace.LeaseResult, _ ids.Version, _ error) {
	began := h.cfg.Monotonic()
	res, err := recall.Do(ctx, h.router.Leases(), op, recall.Optional)
	if err == nil {
		answer, err = namespace.DecodeLeaseResult(res.Body)
	}
	// The cause, such as a ban or a full disk, would apply to other directories too.
	if err != nil {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.refusedUntil = h.cfg.Monotonic() + namespace.LeaseTerm
		return answer, 0, err
	}
	fresh := lease{granted: res.Timestamp, mark: h.router.Mark(), used: h.cfg.Monotonic()}
	h.dropRevoked(&answer.Holding)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.addLocked(answer.Granted, fresh)
	h.renewLocked(&answer.Holding, began)
	return answer, res.Version, nil
}

// addLocked records the leases of one grant.
func (h *Holder) addLocked(granted []namespace.Claim, fresh lease) {
	h.observer.Granted()
	for _, c := range granted {
		if h.leases[c.Dir] == nil {
			h.leases[c.Dir] = new(fresh)
		}
		l := h.leases[c.Dir]
		if l.parts&namespace.Contents == 0 {
			l.mark = fresh.mark
		}
		l.unsynced |= c.Parts &^ l.parts
		l.parts |= c.Parts
	}
	h.jobs.StartLocked(&h.sweeper)
}

// readHolding returns the mount's Holding, and the time at which the read began. The read also
// subscribes the router to changes of that row, so OnApply hears of the next recall.
func (h *Holder) readHolding(
	ctx context.Context, linearizable bool,
) (holding namespace.Holding, began time.Duration, err error) {
	began = h.cfg.Monotonic()
	if linearizable {
		if err := h.router.AwaitLatest(ctx, ids.Namespace); err != nil {
			return holding, 0, err
		}
	}
	holding, err = index.ReadValue(ctx, func(ctx index.Scope) namespace.Holding {
		return namespace.GetHolding(h.router.Applied(ctx, ids.Namespace), h.cfg.Self.Node)
	})
	return holding, began, err
}

// renewLocked starts a term after a linearizable read of the Holding. A single recall prevents
// the renewal of all leases, because its waiter may revoke all of them.
func (h *Holder) renewLocked(holding *namespace.Holding, began time.Duration) {
	if len(holding.Recalls) == 0 {
		h.term = recall.TermFrom(began)
	} else {
		h.jobs.StartLocked(&h.reviewer)
	}
	h.renewalDue = false
}

// isCurrent reports whether a lease with the given time of grant has not been revoked since.
func (h *Holder) isCurrent(holding *namespace.Holding, granted hlc.Timestamp) bool {
	return holding.Incarnation == h.cfg.Self.Incarnation && holding.Since <= granted
}

// dropRevoked stops the use of the leases that a waiter has revoked. It must precede a renewal:
// after a revocation the Holding shows no recall, so the new term would bring those leases back.
func (h *Holder) dropRevoked(holding *namespace.Holding) {
	h.stopUsing(h.leasesWhere(func(l *lease) bool { return !h.isCurrent(holding, l.granted) }))
	h.mu.Lock()
	defer h.mu.Unlock()
	if d := h.delegation; d != nil && !d.ending && !h.isCurrent(holding, d.granted) {
		d.ending = true
		h.jobs.StartLocked(&h.reviewer)
	}
}

// review reads the mount's Holding, renews the leases if a renewal is due, and answers the other
// mounts.
func (h *Holder) review(ctx context.Context) error {
	return h.exclusively(ctx, func() error {
		h.mu.Lock()
		renews := h.renewalDue
		h.mu.Unlock()
		holding, began, err := h.readHolding(ctx, renews)
		if err != nil {
			return err
		}
		h.dropRevoked(&holding)
		h.mu.Lock()
		if renews {
			h.renewLocked(&holding, began)
		}
		// The Holding may be left from before a restart. Any operation of the new incarnation
		// clears it.
		inherited := holding.Incarnation < h.cfg.Self.Incarnation && holding.Dirs > 0
		if holding.Asked != 0 || inherited {
			h.jobs.StartLocked(&h.answerer)
		}
		h.mu.Unlock()
		if err := h.answerRecalls(ctx, holding.Recalls); err != nil {
			return err
		}
		return h.returnDelegationIf(ctx, func(d *delegation) bool { return d.ending })
	})
}

// answerRecalls returns the recalled leases. The mount may not know a recalled lease, if a crash
// has lost an earlier Return. The answer also returns all leases that were not used for a term,
// because a writer such as rm -r would go on to recall them one by one. For the same reason, a mount
// whose programs are idle soon returns all of its leases; see isIdleAmidRecallsLocked.
func (h *Holder) answerRecalls(ctx context.Context, recalls []namespace.Recall) error {
	if len(recalls) == 0 {
		return nil
	}
	var claims []namespace.Claim
	var parts namespace.Parts
	h.mu.Lock()
	for _, r := range recalls {
		h.backOffLocked(namespace.Claim{Dir: r.Dir, Parts: r.Parts})
		parts |= r.Parts
		if r.Parts&namespace.AllParts != 0 {
			claims = append(claims, namespace.Claim{Dir: r.Dir, Parts: r.Parts & namespace.AllParts})
		}
		h.stats.Recalls++
		if r.Parts&namespace.Exclusive != 0 {
			h.guessAfter = h.cfg.Monotonic() + guessPause
		}
	}
	idle := namespace.LeaseTerm
	if h.isIdleAmidRecallsLocked(claims) {
		idle = 0
	}
	h.mu.Unlock()
	if parts&namespace.Exclusive != 0 {
		if err := h.giveBack(ctx, namespace.Return{Delegation: true}); err != nil || claims == nil {
			return err
		}
	}
	return h.returnLeases(ctx, append(claims, h.idleLeases(idle)...))
}

// idleRecalls is the number of directories whose recalls show that the mount's programs are idle.
const idleRecalls = 3

// isIdleAmidRecallsLocked notes the claims of one answer. It reports whether the mount has answered
// for idleRecalls directories, one after the other, since a program last used any lease. Another
// mount is then changing a tree that this mount has finished reading, and would wait for a recall in
// each further directory. Recalls that arrive together count once, since they show no idleness.
func (h *Holder) isIdleAmidRecallsLocked(recalled []namespace.Claim) bool {
	if len(recalled) > 0 && !slices.Contains(h.recalled, recalled[0].Dir) {
		h.recalled = append(h.recalled, recalled[0].Dir)
	}
	if len(h.recalled) < idleRecalls {
		return false
	}
	h.recalled = nil
	now := h.cfg.Monotonic()
	for _, l := range h.leases {
		if l.used > now { // the kernel may be using the lease; see Want
			return false
		}
	}
	return true
}

func (h *Holder) returnIdleLeases(ctx context.Context, idle time.Duration) error {
	if len(h.idleLeases(idle)) == 0 {
		// Stay out of exclusively, which a renewal may hold for the whole of an outage.
		return nil
	}
	return h.exclusively(ctx, func() error { return h.returnLeases(ctx, h.idleLeases(idle)) })
}

func (h *Holder) idleLeases(idle time.Duration) []namespace.Claim {
	now := h.cfg.Monotonic()
	return h.leasesWhere(func(l *lease) bool { return max(now-l.used, 0) >= idle })
}

// leasesWhere returns the leases that match, in the order of their directories.
func (h *Holder) leasesWhere(match func(*lease) bool) (claims []namespace.Claim) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for dir, l := range h.leases {
		if match(l) {
			claims = append(claims, namespace.Claim{Dir: dir, Parts: namespace.AllParts})
		}
	}
	slices.SortFunc(claims, byDir)
	return claims
}

func byDir(a, b namespace.Claim) int { return cmp.Compare(a.Dir, b.Dir) }

func (h *Holder) returnLeases(ctx context.Context, claims []namespace.Claim) error {
	for claims := range slices.Chunk(claims, namespace.MaxClaims) {
		if err := h.giveBack(ctx, namespace.Return{Leases: claims}); err != nil {
			return err
		}
	}
	return nil
}

// giveBack stops the use of the leases that a Return names, and only then submits the Return: the
// waiter goes on as soon as the namespace has applied it (LE2).
func (h *Holder) giveBack(ctx context.Context, op namespace.Return) error {
	op.Holder = h.cfg.Self
	if op.Delegation {
		if err := h.endDelegation(ctx); err != nil {
			return err
		}
	}
	h.stopUsing(op.Leases)
	if op.AllLeases {
		h.stopUsing(h.idleLeases(0))
	}
	_, err := recall.Do(ctx, h.router.Leases(), op, recall.Optional)
	// The namespace accepts a late answer only if the mount gives up all of its leases.
	if errs.KindOf(err) == errs.Busy && !op.AllLeases {
		h.cfg.Logger.Warn("this mount has answered recalls slowly, and gets no leases for a while", "for", namespace.LeaseBan)
		return h.giveBack(ctx, namespace.Return{AllLeases: true, Delegation: true})
	}
	return err
}

// stopUsing returns once neither the mount nor its Observer relies on the claims.
func (h *Holder) stopUsing(claims []namespace.Claim) {
	if len(claims) == 0 {
		return
	}
	h.mu.Lock()
	for _, c := range claims {
		if l := h.leases[c.Dir]; l != nil {
			l.parts &^= c.Parts
			if l.parts == 0 {
				delete(h.leases, c.Dir)
			}
		}
	}
	recalled := h.observer.Recalled
	h.mu.Unlock()
	h.prefetch.Forget(claims)
	recalled(claims)
}
