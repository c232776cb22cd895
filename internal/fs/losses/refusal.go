package losses

import (
	"maps"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
)

const (
	// RefusalTime is how long the calls of a process keep failing after its first error. Many programs answer a
	// failed call by trying another way: git renames a file if link(2) fails.
	RefusalTime = 2 * time.Second
	// MaxRemovalTime limits how long the removals of a job keep failing; see removalRun.
	MaxRemovalTime = 10 * time.Minute
)

// A Removal names what a call unlinks. The zero value stands for any other change or sync.
type Removal struct {
	Dir  ids.Ino
	Name string
}

// refusals has the errors that continue after the first.
type refusals struct {
	processes map[processKey]time.Duration // until when each is refused
	removals  map[runKey]*removalRun
	doubts    map[runKey]*doubt
	admitted  map[uint32]time.Duration // when each thread last passed the whole check
}

type processKey struct {
	id      uint32
	started time.Duration
	user    uint32
}

type runKey struct {
	loss *loss
	job  jobKey
}

// A removalRun is a job that has got its error for a removal, and goes on to remove other files.
//
// rm -r and "find | xargs rm" do that. After "cp -a a b", the lost files are the last that they reach, so no fixed time
// would protect those files. The removals therefore fail until the job pauses for RefusalTime, or shows that it has
// seen the error: it makes another kind of change, or starts again with the first file. Such a sign from one process does
// not count for the process that began the run.
type removalRun struct {
	process       processKey // that began the run
	alone         bool       // the run is over for all other processes
	first         Removal
	began, latest time.Duration
}

func (r *removalRun) isOver(now time.Duration) bool {
	return now-r.latest >= RefusalTime || now-r.began >= MaxRemovalTime
}

func (r *refusals) forgetAdmitted() { r.admitted = nil }

// expire removes the refusals that are over.
func (r *refusals) expire(now time.Duration) {
	maps.DeleteFunc(r.processes, func(_ processKey, until time.Duration) bool { return now >= until })
	maps.DeleteFunc(r.removals, func(_ runKey, run *removalRun) bool { return run.isOver(now) })
}

// Admit must be called before each change and each sync. It fails with errs.IO if the caller's job has to learn of a
// loss (LO1). The call must then change nothing.
func (l *Ledger) Admit(c Caller, removes Removal) error {
	thread := c.ThreadID()
	l.mu.Lock()
	admitted := len(l.state.Losses) == 0 || l.wasAdmittedLocked(thread)
	l.mu.Unlock()
	if admitted {
		return nil
	}

	lineage := c.Lineage()
	user := c.User()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.refusesLocked(c, lineage, user, removes) {
		err := errs.New(errs.IO, "earlier calls of this job may be lost, because %s", l.state.Summary.Cause)
		return hint.Add(err, advice)
	}
	if l.refusals.admitted == nil || len(l.refusals.admitted) >= maxCached {
		l.refusals.admitted = map[uint32]time.Duration{}
	}
	l.refusals.admitted[thread] = l.cfg.SinceBoot()
	return nil
}

// wasAdmittedLocked reports whether a thread has just been admitted, so that its lineage need not be read again.
func (l *Ledger) wasAdmittedLocked(thread uint32) bool {
	at, ok := l.refusals.admitted[thread]
	return ok && thread != 0 && l.cfg.SinceBoot()-at < cacheTime
}

// refusesLocked decides on a call, and records that its job has got the error.
func (l *Ledger) refusesLocked(c Caller, lineage []Process, user uint32, removes Removal) bool {
	r := &l.refusals
	now := l.cfg.SinceBoot()
	r.expire(now)
	process := processKey{user: user}
	if lineage != nil {
		process.id = lineage[0].ID
		process.started = lineage[0].Started
	}
	_, repeats := r.processes[process]

	first := false
	continues := false
	for _, lost := range l.state.Losses {
		if !lost.affects(lineage) {
			continue
		}
		job, command := lost.jobOf(lineage, user)
		key := runKey{lost, job}
		run := r.removals[key]
		switch {
		case l.owesErrorLocked(key, lineage):
			inDoubt := l.watchLocked(key, c, lineage)
			lost.tell(job, telling{Command: command, Next: l.nextCommand(now), InDoubt: inDoubt})
			first = true
			r.beginRun(key, process, removes, now)
		case run == nil, run.alone && process != run.process:
		case removes != Removal{} && (removes != run.first || repeats):
			run.latest = now
			continues = true
		case process != run.process:
			run.alone = true
		case !repeats:
			delete(r.removals, key)
		}
	}
	refused := first || repeats || continues
	if refused {
		l.state.Summary.Errors++
	}
	if first {
		if r.processes == nil {
			r.processes = map[processKey]time.Duration{}
		}
		r.processes[process] = now + RefusalTime
		l.saveLocked()
	}
	return refused
}

// nextCommand returns the lowest key that a process can have which starts after now.
func (l *Ledger) nextCommand(now time.Duration) commandKey {
	return commandKey{Started: now.Truncate(StartedPrecision), Process: l.cfg.LastProcess() + 1}
}

// beginRun starts a removalRun if the first call that a job is refused is a removal.
func (r *refusals) beginRun(key runKey, process processKey, removes Removal, now time.Duration) {
	if removes == (Removal{}) {
		return
	}
	if r.removals == nil {
		r.removals = map[runKey]*removalRun{}
	}
	r.removals[key] = &removalRun{process: process, first: removes, began: now, latest: now}
}
