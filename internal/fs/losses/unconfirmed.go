package losses

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// A Job stands for the callers in one session, as the makers of changes.
type Job struct {
	lineage []Process // of the first caller
	// sessions has the callers' session and then those of their ancestors. It is empty if they are not known.
	sessions []uint32
	found    time.Duration // a time before all its changes
	reach    loss          // says whom the loss of one of its changes affects; it never changes
}

func newJob(lineage []Process, found time.Duration) *Job {
	job := &Job{lineage: lineage, found: found}
	for _, p := range lineage {
		job.sessions = append(job.sessions, p.Session)
	}
	job.sessions = slices.Compact(job.sessions)
	// The job may begin another session between a write and its failure, so the time of the failure would be too late.
	job.reach = loss{Since: found, Sessions: setOf(job.sessions...)}
	return job
}

func (j *Job) isKnown() bool { return j != nil && len(j.sessions) > 0 }

// Session returns the ID of the job's session, or 0 if that is not known or has begun in another PID namespace.
// j may be nil.
func (j *Job) Session() uint32 {
	if !j.isKnown() {
		return 0
	}
	return j.sessions[0]
}

// SharesSession reports whether two jobs are known to have the same session. Either may be nil.
func (j *Job) SharesSession(other *Job) bool {
	return j.isKnown() && other.isKnown() && j.Session() == other.Session()
}

// FollowsQuotaOf reports whether a job's Removal fails if a page of a writer exceeds a quota. Either job may be nil.
func (j *Job) FollowsQuotaOf(writer *Job) bool {
	if !j.isKnown() || !writer.isKnown() {
		return true
	}
	return j.lineage[0].LoginUser == writer.lineage[0].LoginUser || slices.Contains(writer.sessions, j.Session())
}

// Follows reports whether the changes of a job may rely on the writes of another. That is so if the failure of such
// a write may give the job an error for any change. A Removal relies on the writes of all jobs.
func (j *Job) Follows(earlier *Job) bool {
	return j == earlier || !j.isKnown() || !earlier.isKnown() || earlier.reach.affects(j.lineage)
}

// lossOfWrite returns a new loss for a write of the job.
func (j *Job) lossOfWrite(noticed time.Duration) *loss {
	lost := loss{Everybody: true}
	if j.isKnown() {
		lost = j.reach
	}
	lost.Noticed = noticed
	lost.StopsRemovals = true
	lost.FailedWrites = 1
	return &lost
}

// lossOfPage is lossOfWrite for a page of a mapping, which has failed with an error of some kind.
func (j *Job) lossOfPage(noticed time.Duration, kind errs.Kind) *loss {
	lost := j.lossOfWrite(noticed)
	if kind == errs.OverQuota && j.isKnown() {
		lost.Sessions = setOf(j.sessions[0])
		lost.Starters = setOf(j.sessions[1:]...)
		lost.LoginUsers = setOf(j.lineage[0].LoginUser)
	}
	return lost
}

// note returns the note for changes of the job that have begun at a time.
func (j *Job) note(began time.Duration) note {
	return note{Since: began, Sessions: j.sessions, Everybody: len(j.sessions) == 0}
}

// UnknownJob is the Job of the callers that the mount cannot see. The loss of their changes affects everybody.
var UnknownJob = new(Job)

const (
	// cacheTime is how long the Ledger relies on what it has found out about a session or a thread. The kernel takes
	// far longer to reuse an ID.
	cacheTime = time.Second
	// maxCached limits the entries of each such cache.
	maxCached = 1024
)

// JobOf returns the Job of a caller. It reads the caller's lineage at most once a second for each session.
func (l *Ledger) JobOf(c Caller) *Job {
	session, ok := c.Session()
	if !ok {
		return UnknownJob
	}
	now := l.cfg.SinceBoot()
	l.mu.Lock()
	job := l.jobs[session]
	l.mu.Unlock()
	if job != nil && now-job.found < cacheTime {
		return job
	}

	lineage := c.Lineage()
	if lineage == nil {
		return UnknownJob
	}
	job = newJob(lineage, now)

	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.jobs) >= maxCached {
		clear(l.jobs)
	}
	l.jobs[session] = job
	return job
}

// DirtyTime is how long before its page-out a store through a mapping is taken to have happened. A mount writes the
// pages out once a second.
const DirtyTime = 3 * time.Second

// Renew returns a Job for the pages that an earlier Job's callers have changed through a mapping, and that are being
// written out now. Their loss then spares the sessions that have begun between the opening of the file and the stores.
// Renew returns a job that is nil or not known as it is.
func (l *Ledger) Renew(job *Job) *Job {
	stored := l.cfg.SinceBoot() - DirtyTime
	if !job.isKnown() || stored-job.found < cacheTime {
		return job
	}
	return newJob(job.lineage, stored)
}

// unconfirmed has the jobs and the inodes of the changes that are not known to be durable.
type unconfirmed struct {
	jobs   map[*Job]*entry
	inodes map[ids.Ino]*entry

	marks    Mark // the latest
	sweeping bool // Ledger.sweepUntilEmpty is running
}

// An entry says until when a job or an inode stays unconfirmed.
type entry struct {
	began   time.Duration // of the first change
	changes int           // between Begin and End
	ended   Mark          // the latest when a change last ended
}

func (u *unconfirmed) init() {
	u.jobs = map[*Job]*entry{}
	u.inodes = map[ids.Ino]*entry{}
}

func (u *unconfirmed) isEmpty() bool { return len(u.jobs) == 0 && len(u.inodes) == 0 }

// note describes all of u.
func (u *unconfirmed) note() note {
	var n note
	for job, e := range u.jobs {
		n.merge(job.note(e.began))
	}
	n.Inodes = slices.Sorted(maps.Keys(u.inodes))
	slices.Sort(n.Sessions)
	n.Sessions = slices.Compact(n.Sessions)
	return n
}

// A Change is a call between Ledger.Begin and End.
type Change struct {
	ledger     *Ledger
	job, inode *entry
}

// Begin notes that a job is about to change a file or the entries of a directory. It must be called before the change
// returns. The note stays until End has been called, and all that the mount had accepted by then is durable.
// job may be nil if it is not known.
func (l *Ledger) Begin(job *Job, ino ids.Ino) Change {
	job = cmp.Or(job, UnknownJob)
	l.mu.Lock()
	defer l.mu.Unlock()
	u := &l.unconfirmed
	var added note
	if u.jobs[job] == nil {
		now := l.cfg.SinceBoot()
		u.jobs[job] = &entry{began: now}
		added = job.note(now)
	}
	if u.inodes[ino] == nil {
		u.inodes[ino] = new(entry)
		added.Since = u.jobs[job].began
		added.Inodes = []ids.Ino{ino}
	}
	if !added.isEmpty() {
		l.appendLocked(added)
	}
	l.startSweepingLocked()
	c := Change{ledger: l, job: u.jobs[job], inode: u.inodes[ino]}
	c.job.changes++
	c.inode.changes++
	return c
}

// End says that the change has been submitted, has its place in the outbox, or has failed. Call End once.
func (c Change) End() {
	c.ledger.mu.Lock()
	defer c.ledger.mu.Unlock()
	for _, e := range [...]*entry{c.job, c.inode} {
		e.changes--
		e.ended = c.ledger.unconfirmed.marks
	}
}

// A Mark is a point in the sequence of changes.
type Mark uint64

// Mark returns the present point, for Synced.
func (l *Ledger) Mark() Mark {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.unconfirmed.marks++
	return l.unconfirmed.marks
}

// Synced says that every change which had returned at a mark is durable. A mount calls Mark when a sync begins, and
// Synced before it answers that the sync has succeeded (LO5).
func (l *Ledger) Synced(mark Mark) {
	l.sweepMu.Lock()
	defer l.sweepMu.Unlock()
	l.confirm(func(e *entry) bool { return e.ended < mark })
}

// A checkpoint says when the changes are durable that had been submitted at a mark.
type checkpoint struct {
	mark      Mark
	isDurable func() bool
}

func (c *checkpoint) covers(e *entry) bool { return e.ended < c.mark }

// sweepInterval is the time between sweeps while any change is unconfirmed.
const sweepInterval = 50 * time.Millisecond

func (l *Ledger) startSweepingLocked() {
	if !l.unconfirmed.sweeping {
		l.unconfirmed.sweeping = true
		l.cfg.Scheduler.Go(l.sweepUntilEmpty)
	}
}

func (l *Ledger) sweepUntilEmpty() {
	for sweeping := true; sweeping; {
		_ = l.cfg.Scheduler.Sleep(context.Background(), sweepInterval) // the context does not end
		l.Sweep()
		l.mu.Lock()
		l.sweepMappingsLocked()
		sweeping = !l.closed && !l.unconfirmed.isEmpty()
		l.unconfirmed.sweeping = sweeping
		l.mu.Unlock()
	}
}

// Sweep removes the notes of the changes that are durable, and notices the writes that have failed. It sends no request.
// The Ledger sweeps by itself until it is closed.
func (l *Ledger) Sweep() {
	l.sweepMu.Lock()
	defer l.sweepMu.Unlock()

	l.mu.Lock()
	idle := l.closed || l.unconfirmed.isEmpty()
	l.mu.Unlock()
	if idle {
		return
	}
	now := &checkpoint{mark: l.Mark()}
	now.isDurable = l.cfg.Checkpoint()

	switch {
	case now.isDurable():
		l.confirm(now.covers)
		l.waiting = nil
	case l.waiting == nil:
		l.waiting = now
	case l.waiting.isDurable(): // under a steady load, the newest checkpoint is never durable
		l.confirm(l.waiting.covers)
		l.waiting = now
	}
}

// confirm removes the notes of the changes that have ended and are durable.
func (l *Ledger) confirm(isDurable func(*entry) bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sweepMappingsLocked()
	u := &l.unconfirmed
	before := len(u.jobs) + len(u.inodes)
	covers := func(e *entry) bool { return e.changes == 0 && isDurable(e) }
	maps.DeleteFunc(u.jobs, func(_ *Job, e *entry) bool { return covers(e) })
	maps.DeleteFunc(u.inodes, func(_ ids.Ino, e *entry) bool { return covers(e) })
	if len(u.jobs)+len(u.inodes) == before {
		return
	}
	if l.journal.broken {
		l.saveLocked()
	} else {
		l.journal.replaceNotes(u.note())
	}
}
