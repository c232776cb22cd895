package lease

import (
	"cmp"
	"context"
	"slices"
	"time"

	"dfs/internal/fs/recall"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/router"
)

// The mount records and returns intents in the router's foreground lane, which also carries the
// writes that the intents cover. A lane keeps its operations in order, even across groups. So no
// write is sent before its intent is durable, and no intent ends before its writes have been
// delivered. In another lane a Return could overtake a write, and a reader could get a lease and
// cache the size from before that write.

// An intent keeps other mounts from holding leases on parts of one directory.
type intent struct {
	parts     namespace.Parts                 // on which no other mount has a lease
	recorded  namespace.Parts                 // the parts that the namespace may have recorded; a superset of parts
	users     [namespace.AllIntents + 1]int32 // calls between Intend and Release, indexed by Claim.Parts
	used      time.Duration
	keepUntil time.Duration // the intent stays until this time, even if a reader asks
	returning bool
}

// unused returns the recorded parts that have no user.
func (i *intent) unused() namespace.Parts {
	left := i.recorded
	for parts, count := range i.users {
		if count > 0 {
			left &^= namespace.Parts(parts)
		}
	}
	return left
}

const (
	// The mount keeps an intent keepFactor times as long as the recall for the intent has taken.
	// Suppose that a reader takes 100 ms to answer each recall, and asks for its lease again at
	// once. The writer would pay 100 ms for every change. With this rule, the writer then works
	// undisturbed for a second.
	keepFactor = 10
	// A writer asks whether its recalls have been answered after these pauses.
	firstPoll, longestPoll = 250 * time.Microsecond, 50 * time.Millisecond
)

// TryIntend is like Intend, but returns false instead of blocking.
func (h *Holder) TryIntend(claims ...namespace.Claim) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, c := range claims {
		if i := h.intents[c.Dir]; i == nil || c.Parts&^i.parts != 0 {
			return false
		}
	}
	for _, c := range claims {
		h.intents[c.Dir].users[c.Parts]++
	}
	return true
}

// Intend returns once no other mount has a lease on the claims of one operation. No other mount
// gets such a lease until the caller calls Release (LE3). Intend blocks while the namespace is
// unavailable, and for about namespace.RevokeAfter if a holder does not answer (LE4). It fails like
// router.Lane.Submit.
func (h *Holder) Intend(ctx context.Context, claims ...namespace.Claim) error {
	if h.TryIntend(claims...) {
		return nil
	}
	return h.Recall(ctx, claims...)
}

// Recall is Intend for the claims of an operation that the namespace has refused with errs.Leased.
// Recall asks the namespace even if the mount believes that it has the intents. A mount that stalls
// for ten seconds loses its intents on names without being told, and would otherwise repeat the
// refused operation for ever.
func (h *Holder) Recall(ctx context.Context, claims ...namespace.Claim) error {
	// A client's gateway checks that the client may reach each inode (package guard). The gateway
	// cannot find an inode that exists only in the queue.
	for _, c := range claims {
		if err := cmp.Or(h.awaitCreated(ctx, c.For), h.awaitCreated(ctx, c.Dir)); err != nil {
			return err
		}
	}
	if err := h.addUser(ctx, claims); err != nil {
		return err
	}
	waited, err := h.announce(ctx, h.router.Foreground(), claims)
	if err != nil {
		h.Release(claims...)
		return err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, c := range claims {
		h.intents[c.Dir].parts |= c.Parts
		h.keepLocked(c, waited)
	}
	return nil
}

func (h *Holder) keepLocked(c namespace.Claim, waited time.Duration) {
	i := h.intents[c.Dir]
	i.keepUntil = max(i.keepUntil, h.cfg.Monotonic()+keepFactor*min(waited, namespace.LeaseTerm))
}

// recallToRead returns once the exclusive leases that conflict with a claim have ended.
//
// It records its intent in the lane for leases. In the foreground lane, a write may be waiting for
// a data group that is down, and ls must not wait behind that write. The price is that a Return in
// the foreground lane may undo the intent at any time. So recallToRead does not add to
// intent.parts, and no write relies on the intent.
func (h *Holder) recallToRead(ctx context.Context, c namespace.Claim) error {
	h.mu.Lock()
	h.addUserLocked(c)
	h.mu.Unlock()
	waited, err := h.announce(ctx, h.router.Leases(), []namespace.Claim{c})
	if err != nil {
		// The Intend may still be in flight. If the intent's Return overtook it in the other lane,
		// the intent would stay recorded. So an empty operation flushes this lane before the
		// release.
		h.tasks.Go(func() {
			_, _ = recall.Do(context.Background(), h.router.Leases(), namespace.Return{Holder: h.cfg.Self}, recall.Optional)
			h.Release(c)
		})
		return err
	}
	defer h.Release(c)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.keepLocked(c, waited)
	return nil
}

// Release undoes Intend. The operations that need the claims must have been submitted in the foreground lane, but
// need not have completed. Release does not block.
func (h *Holder) Release(claims ...namespace.Claim) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, c := range claims {
		i := h.intents[c.Dir]
		i.users[c.Parts]--
		i.used = h.cfg.Monotonic()
	}
}

// addUser keeps the intents for the claims from being returned. It first waits for any Return of
// those intents that is under way, which might otherwise be ordered after the caller's Intend and
// cancel it.
func (h *Holder) addUser(ctx context.Context, claims []namespace.Claim) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	returning := func(c namespace.Claim) bool { return h.intents[c.Dir] != nil && h.intents[c.Dir].returning }
	err := h.tasks.Until(ctx, &h.mu, &h.changed, func() bool { return !slices.ContainsFunc(claims, returning) })
	if err != nil {
		return err
	}
	h.addUserLocked(claims...)
	return nil
}

func (h *Holder) addUserLocked(claims ...namespace.Claim) {
	for _, c := range claims {
		if h.intents[c.Dir] == nil {
			h.intents[c.Dir] = &intent{}
		}
		h.intents[c.Dir].users[c.Parts]++
		h.intents[c.Dir].recorded |= c.Parts
	}
	h.jobs.StartLocked(&h.sweeper)
}

// announce records intents, and waits until the conflicting leases are returned or revoked. It
// returns how long it has waited for their holders.
//
// announce repeats the Intend until the result names no blocker. Once this mount has known of a
// blocker for namespace.RevokeAfter, the next Intend marks the blocker as overdue, and the
// namespace revokes the blocker's leases. The time counts from the arrival of the result, which is
// surely after the recall, and so after the start of the holder's last term.
func (h *Holder) announce(ctx context.Context, lane *router.Lane, claims []namespace.Claim) (waited time.Duration, _ error) {
	op := namespace.Intend{Holder: h.cfg.Self, Claims: claims}
	learned := map[namespace.Blocker]time.Duration{}
	w := wait{first: h.cfg.Monotonic()}
	for pause := firstPoll; ; pause = min(2*pause, longestPoll) {
		w.latest = h.cfg.Monotonic()
		res, err := recall.Do(ctx, lane, op, router.SubmitOptions{})
		last := op.Waited
		if err == nil {
			op.Waited, err = namespace.DecodeBlockers(res.Body)
		}
		if err != nil || len(op.Waited) == 0 {
			h.reportOverdue(last)
			return waited, err
		}
		if slices.ContainsFunc(op.Waited, func(b namespace.Blocker) bool { return b.Node == h.cfg.Self.Node }) {
			// The Intend has recalled the mount's own delegation, and OnApply ignores the mount's
			// own operations.
			h.OnApply(ids.Namespace, 0, 0, nil)
		}
		answered := h.cfg.Monotonic()
		if err := h.tasks.Sleep(ctx, pause); err != nil {
			return 0, err
		}
		if held, err := h.heldUp(ctx, &w, op.Waited, res.Timestamp); err != nil {
			return 0, err
		} else if held {
			clear(learned)
			answered = h.cfg.Monotonic()
		}
		for i, b := range op.Waited {
			if _, known := learned[b]; !known {
				learned[b] = answered
			}
			age := h.cfg.Monotonic() - learned[b]
			op.Waited[i].Overdue = age >= namespace.RevokeAfter
			waited = max(waited, age)
		}
	}
}

// A wait is the progress of one call of announce, in the times of Config.Monotonic.
type wait struct {
	first, latest time.Duration // when announce began its first and its latest Intend
	patience      recall.Patience
	spent         time.Duration // the part of the wait that counts towards MaxStall
}

// heldUp reports whether a waiter must start its 1.2 s (RevokeAfter) again. at is the timestamp of
// the latest Intend. The durations below are constants of package namespace.
//
// A holder whose queue is late says that it is draining. The waiter then starts again for as long as
// its recall.Patience lasts. Time during which a group is down does not count towards MaxStall.
//
// If the namespace itself stalls, the holder cannot even say that it is draining. Such a stall
// excuses a silent holder during the first 5 s of the wait (SilencePatience).
func (h *Holder) heldUp(ctx context.Context, w *wait, blockers []namespace.Blocker, at hlc.Timestamp) (bool, error) {
	if h.cfg.Monotonic()-w.first < namespace.StallTime {
		return false, nil
	}
	delegates, err := index.ReadValue(ctx, func(ctx index.Scope) namespace.Delegates {
		return namespace.GetDelegates(h.router.Applied(ctx, ids.Namespace))
	})
	var queues, draining bool
	for _, b := range blockers {
		queues = queues || delegates.Has(b.Node)
		draining = draining || delegates.IsDraining(b.Node, at)
	}
	if !queues || !draining && w.latest-w.first > namespace.SilencePatience {
		return false, err
	}
	slow := h.cfg.Monotonic()-w.latest > namespace.StallTime // the namespace has stalled
	var stall recall.Stall
	if draining {
		stall = recall.FindStall(ctx, h.router, h.tasks)
	}
	stall.Seen = stall.Seen || slow
	now := h.cfg.Monotonic()
	// An Intend that took longer than a term has probably waited out an outage of the namespace, so
	// at most a term of it counts.
	if !stall.Down {
		w.spent += min(now-w.latest, namespace.LeaseTerm)
	}
	excused := w.patience.Note(stall, w.spent, now)
	return excused || draining && w.patience.Lasts(now), cmp.Or(err, stall.Err)
}

// reportOverdue tells the operator which holder has made a call wait.
func (h *Holder) reportOverdue(blockers []namespace.Blocker) {
	i := slices.IndexFunc(blockers, func(b namespace.Blocker) bool { return b.Overdue })
	if i < 0 {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	recall.ReportSilent(h.cfg.Logger, blockers[i].Node)
	h.stats.Revocations++
}

// answerAsk returns the intents that are not in use, because another mount wants a lease.
func (h *Holder) answerAsk(ctx context.Context) error {
	now := h.cfg.Monotonic()
	return h.returnIntents(ctx, true, func(i *intent) bool { return now >= i.keepUntil })
}

// returnIntents returns the intents that have no user and match. If answers is set, the last Return
// tells the namespace that the mount has heard the reader, even if the mount has nothing to return.
func (h *Holder) returnIntents(ctx context.Context, answers bool, match func(*intent) bool) error {
	for {
		claims := h.beginReturn(match)
		last := len(claims) < namespace.MaxClaims
		if len(claims) == 0 && !answers {
			return nil
		}
		op := namespace.Return{Holder: h.cfg.Self, Intents: claims, Answers: answers && last}
		_, err := recall.Do(ctx, h.router.Foreground(), op, recall.Optional)
		h.endReturn(claims, err)
		if err != nil || last {
			return err
		}
	}
}

// beginReturn stops the use of up to namespace.MaxClaims intents.
func (h *Holder) beginReturn(match func(*intent) bool) (claims []namespace.Claim) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for dir, i := range h.intents {
		if i.unused() != 0 && !i.returning && match(i) {
			claims = append(claims, namespace.Claim{Dir: dir, Parts: i.unused()})
		}
	}
	slices.SortFunc(claims, byDir)
	claims = claims[:min(len(claims), namespace.MaxClaims)]
	for _, c := range claims {
		i := h.intents[c.Dir]
		i.parts = i.parts &^ c.Parts
		i.recorded = i.recorded &^ c.Parts
		i.returning = true
	}
	return claims
}

// endReturn forgets the returned intents. After an error the namespace may still have the intents,
// so they count as recorded, and the next sweep returns them again.
func (h *Holder) endReturn(claims []namespace.Claim, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, c := range claims {
		i := h.intents[c.Dir]
		i.returning = false
		if err != nil {
			i.recorded |= c.Parts
		}
		if i.recorded == 0 {
			delete(h.intents, c.Dir)
		}
	}
	h.changed.Broadcast()
}
