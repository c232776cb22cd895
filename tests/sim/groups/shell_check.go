package groups

import (
	"errors"
	"fmt"
	"time"

	"dfs/internal/fs/state"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// The model knows only what programs know: which calls have returned, and what later reads have found. It knows nothing
// of queues or operations. Each look at a file says of some changes that they are present, and of some that they are
// absent (shell_files.go). This file compares those verdicts with the three rules of docs/consistency.md.

// An attempt is the changes that a shell has made between two errors.
type attempt struct{ changes []*mutation }

func (sh *shell) beginAttempt() {
	sh.attempt = &attempt{}
	sh.attempts = append(sh.attempts, sh.attempt)
}

// A mutation is a system call that changes a file or a name.
type mutation struct {
	k    *kernel
	job  uint32
	what string
	time time.Duration // when the call began
	file *kernelInode  // that the call writes; nil for other calls

	began    moment
	returned moment // 0 unless the call has succeeded
	closed   moment // when a close of the file has succeeded in the same attempt, or 0
	synced   moment // when a sync has succeeded in the same attempt, or 0

	missedBy string  // a look that has missed the change, although the change could not be late
	final    verdict // of the last look
}

// A verdict is what a look shows of a change. A later change may hide both its presence and its absence.
type verdict int

const (
	unknown verdict = iota
	present
	absent
)

func (ch *mutation) String() string {
	return fmt.Sprintf("the %s by job %d of %s at %v", ch.what, ch.job, name(ch.k.id), ch.time)
}

func (c *child) beginChange(format string, args ...any) *mutation {
	y := c.y
	ch := &mutation{k: c.k, job: c.shell.self.ID, what: fmt.Sprintf(format, args...), time: y.now(), began: y.tick()}
	c.attempt.changes = append(c.attempt.changes, ch)
	y.note(c.k.id, "job %d begins the %s", ch.job, ch.what)
	return ch
}

// end records the result of the call, and returns it.
func (ch *mutation) end(err error) error {
	y := ch.k.y
	if err == nil {
		ch.returned = y.tick()
	}
	y.note(ch.k.id, "job %d ends the %s: %v", ch.job, ch.what, err)
	return err
}

// precedes reports whether a change had returned before another began.
func (ch *mutation) precedes(later *mutation) bool {
	return ch.returned != 0 && ch.returned < later.began
}

// syncWith makes a call that syncs. If the call succeeds, no change of the attempt may ever be lost.
func (c *child) syncWith(sync func() error) error {
	changes := c.attempt.changes
	followsChange := len(changes) > 0 && changes[len(changes)-1].time == c.y.now()
	err := sync()
	c.y.note(c.k.id, "job %d has synced: %v", c.shell.self.ID, err)
	if err != nil {
		return err
	}
	now := c.y.tick()
	for _, ch := range c.attempt.changes {
		if ch.synced == 0 {
			ch.synced = now
		}
	}
	c.y.afterSync(followsChange)
	return nil
}

// noteClosed records that a close has succeeded, so that the replicas have the job's writes to the file.
func (c *child) noteClosed(file *kernelInode) {
	now := c.y.tick()
	for _, ch := range c.attempt.changes {
		if ch.file == file && ch.closed == 0 {
			ch.closed = now
		}
	}
}

// troubles are the latest events for which docs/consistency.md makes an exception. A time of 0 means never.
type troubles struct {
	forgotAt     time.Duration                // the namespace may have lost its last operations; see noteKill
	filledUntil  time.Duration                // a disk was full
	seemedLateAt time.Duration                // a shard has taken a write for a late one
	refusedAt    map[ids.NodeID]time.Duration // a refusingGuard has refused a write of a client
	revoked      map[ids.NodeID]time.Duration // a mount has lost its rights or leases, or a snapshot has given up on it
}

// mayBeForgotten reports whether the namespace may have lost a change or a right that a mount had at a time.
func (t *troubles) mayBeForgotten(at time.Duration) bool {
	return t.forgotAt != 0 && t.forgotAt+namespace.RevokeAfter >= at
}

// mayBeLate reports whether other mounts may have gone on without a change, if its mount was buffering the change.
func (t *troubles) mayBeLate(ch *mutation) bool {
	return t.mayBeForgotten(ch.time) || ch.k.dead || t.revoked[ch.k.id] >= ch.time
}

// lossLag is how long it may take a mount to hear that a disk has space again, or that a group has a new view.
const lossLag = time.Second

// mayBeLost reports whether there is a reason for the loss of a change that was not synced.
func (y *mounting) mayBeLost(ch *mutation) bool {
	latest := max(y.filledUntil, y.refusedAt[ch.k.id], y.doubtedAt())
	return y.mayBeLate(ch) || latest != 0 && latest+lossLag >= ch.time
}

// doubtedAt returns the latest time at which a mount may have had a refused write that it could not repeat, because
// the namespace had a new view (LE13). It returns 0 if there is none.
func (y *mounting) doubtedAt() time.Duration {
	if y.viewChangedAt <= y.readyAt {
		return 0
	}
	return min(y.seemedLateAt, y.viewChangedAt)
}

// A look is a read of a file, with the lookups that lead to the file.
type look struct {
	k     *kernel
	y     *mounting
	what  string
	time  time.Duration
	began moment
	final bool // all shells have synced or ended
	past  bool // the look reads a snapshot
}

func (c *child) beginLook(what string) look {
	c.y.looks++
	what = fmt.Sprintf("%s on %s at %v", what, name(c.k.id), c.y.now())
	return look{k: c.k, y: c.y, what: what, time: c.y.now(), began: c.y.tick()}
}

// mayMiss reports whether a look may miss a change that has returned, and that can still take effect.
//
// Only a write can be late, and only for other mounts. A queued change that a look has missed must be lost. After a
// close, only a reader whose own rights are forgotten can miss the write.
func (l look) mayMiss(ch *mutation) bool {
	if ch.file == nil || ch.k == l.k {
		return false
	}
	if ch.closed != 0 && ch.closed < l.began {
		return l.y.mayBeForgotten(l.time)
	}
	return l.y.mayBeLate(ch)
}

// judge records a verdict.
//
// A look may miss a change because the change is lost, and the job then gets an error. Whether the change is lost
// or was only late shows in the final state.
func (l look) judge(ch *mutation, v verdict, found string) {
	if l.final {
		ch.final = v
	}
	if v != absent || ch.returned == 0 || ch.returned > l.began {
		return
	}
	if ch.synced != 0 && ch.synced < l.began {
		fail("GS53: %v was synced, but %s finds %s", ch, l.what, found)
	}
	if !l.mayMiss(ch) && ch.missedBy == "" {
		ch.missedBy = fmt.Sprintf("%s finds %s", l.what, found)
	}
}

// checkFinalState reads all files, and checks what has become of each attempt.
func (c *child) checkFinalState() {
	y := c.y
	l := c.beginLook("the last read")
	l.final = true
	err := c.lookAtShared(l, c.cat, slotsName)
	if err == nil {
		err = c.lookAtShared(l, c.cat, logName)
	}
	for i := 0; i < len(y.files) && err == nil; i++ {
		err = c.lookAtPrivate(l, c.cat, y.files[i], y.files[i].names)
	}
	for i := 0; i < len(y.copies) && err == nil; i++ {
		err = c.checkCopy(y.copies[i])
	}
	if err != nil {
		c.k.await(func() bool { return c.k.router.Err() == nil }) // the next mount starts again
		fail("GS55: %s fails: %v", l.what, err)
	}
	for _, sh := range y.shells {
		for _, a := range sh.attempts {
			y.checkAttempt(a)
		}
	}
}

func (y *mounting) checkAttempt(a *attempt) {
	var lost *mutation
	for _, ch := range a.changes {
		switch {
		case ch.final == present && lost != nil:
			fail("GS54: %v is lost, but %v has taken effect, and the job got no error in between", lost, ch)
		case ch.returned == 0:
		case ch.missedBy != "" && (ch.final == present || ch.synced != 0):
			fail("GS52: %v had returned, but %s", ch, ch.missedBy)
		case ch.missedBy != "" && !y.mayBeLost(ch):
			fail("GS52: %v had returned, and nothing has failed, but %s", ch, ch.missedBy)
		case ch.final == absent:
			y.lostChanges++
			if lost == nil {
				lost = ch
			}
		}
	}
}

// checkError checks that the run has had a fault which explains the error of a command.
func (c *child) checkError(err error) {
	y := c.y
	y.note(c.k.id, "job %d gets an error: %v", c.shell.self.ID, err)
	if errors.Is(err, retain.ErrPurged) { // lookAtPrivate and leak handle this error for the files that are purged
		fail("GS58: job %d of %s is refused a file that is not purged", c.shell.self.ID, name(c.k.id))
	}
	fenced := c.k.router.Err() != nil
	disturbed := fenced || len(y.crashes) > 0 || len(y.revoked) > 0 || y.doubtedAt() != 0
	lackedSpace := y.filledUntil != 0 || y.refusedAt[c.k.id] != 0
	explained := false
	switch state.KindOf(err) {
	case errs.Fenced:
		explained = fenced
	case errs.OverQuota:
		y.overQuota++
		explained = c.limited || c.k.host.lostPages
	case errs.NoSpace:
		y.noSpace++
		explained = lackedSpace
	case errs.Stale:
		y.overtaken++
		explained = disturbed
	case errs.IO:
		y.toldOfLoss++
		explained = disturbed || lackedSpace || c.k.host.lostPages
	}
	if !explained {
		fail("GS55: job %d of %s gets an error without a reason: %v", c.shell.self.ID, name(c.k.id), err)
	}
}
