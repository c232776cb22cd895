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

// A Removal describes a call that takes data or a name away: it unlinks, renames, truncates or punches a hole. The zero
// value stands for any other change or sync.
type Removal struct {
	Ino  ids.Ino // the directory or the file
	Name string  // that the call unlinks, or ""
}

// IsZero reports whether the call is no removal.
func (r Removal) IsZero() bool { return r == Removal{} }

func (r Removal) unlinks() bool { return r.Name != "" }

// refusals has the errors that continue after the first.
type refusals struct {
	processes map[refusedKey]time.Duration // until when each is refused
	removals  map[runKey]*removalRun
	doubts    map[runKey]*doubt
	admitted  map[admittedKey]time.Duration // when each last passed the whole check
}

// A refusedKey stands for all calls of a process, or only for its removals if the loss was that of another job. A
// database that cannot remove an old log carries on, but it would shut down if its next fsync(2) failed too.
type refusedKey struct {
	process      processKey
	onlyRemovals bool
}

// An admittedKey stands for the removals of a thread, or for its other calls.
type admittedKey struct {
	thread  uint32
	removes bool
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

// A removalRun is a job that has got its error for unlinking a name, and goes on to unlink others.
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
	maps.DeleteFunc(r.processes, func(_ refusedKey, until time.Duration) bool { return now >= until })
	maps.DeleteFunc(r.removals, func(_ runKey, run *removalRun) bool { return run.isOver(now) })
}

// repeats reports whether a call fails because its process has just got an error.
func (r *refusals) repeats(process processKey, removes Removal) bool {
	_, all := r.processes[refusedKey{process: process}]
	_, removals := r.processes[refusedKey{process: process, onlyRemovals: true}]
	return all || removals && !removes.IsZero()
}

// Admit must be called before each change and each sync. It fails with errs.IO if the caller's job has to learn of a
// loss (LO1, LO6). The call must then change nothing.
func (l *Ledger) Admit(c Caller, removes Removal) error {
	key := admittedKey{thread: c.ThreadID(), removes: !removes.IsZero()}
	l.mu.Lock()
	admitted := len(l.state.Losses) == 0 || l.wasAdmittedLocked(key)
	l.mu.Unlock()
	if admitted {
		return nil
	}

	lineage := c.Lineage()
	user := c.User()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.refusesLocked(c, lineage, user, removes) {
		err := errs.New(errs.IO, "earlier calls on this mount may be lost, because %s", l.state.Summary.Cause)
		return hint.Add(err, advice)
	}
	if l.refusals.admitted == nil || len(l.refusals.admitted) >= maxCached {
		l.refusals.admitted = map[admittedKey]time.Duration{}
	}
	l.refusals.admitted[key] = l.cfg.SinceBoot()
	return nil
}

// wasAdmittedLocked reports whether a thread has just been admitted, so that its lineage need not be read again.
func (l *Ledger) wasAdmittedLocked(key admittedKey) bool {
	at, ok := l.refusals.admitted[key]
	return ok && key.thread != 0 && l.cfg.SinceBoot()-at < cacheTime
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
	repeats := r.repeats(process, removes)

	first := false
	onlyRemovals := true // all first errors are for the losses of other jobs
	continues := false
	for _, lost := range l.state.Losses {
		affected := lost.affects(lineage)
		if !affected && !lost.stopsRemovalBy(lineage) {
			continue
		}
		job, command := lost.jobOf(lineage, user)
		key := runKey{lost, job}
		run := r.removals[key]
		switch {
		case (affected || !removes.IsZero()) && l.owesErrorLocked(key, lineage):
			inDoubt := l.watchLocked(key, c, lineage)
			lost.tell(job, telling{Command: command, Next: l.nextCommand(now), InDoubt: inDoubt})
			first = true
			onlyRemovals = onlyRemovals && !affected
			r.beginRun(key, process, removes, now)
		case run == nil, run.alone && process != run.process:
		case removes.unlinks() && (removes != run.first || repeats):
			run.latest = now
			continues = true
		case process != run.process:
			run.alone = true
		case !r.repeats(process, run.first): // until then, the process may only be logging its error
			delete(r.removals, key)
		}
	}
	refused := first || repeats || continues
	if refused {
		l.state.Summary.Errors++
	}
	if first {
		if r.processes == nil {
			r.processes = map[refusedKey]time.Duration{}
		}
		r.processes[refusedKey{process, onlyRemovals}] = now + RefusalTime
		r.forgetAdmitted() // the job's next call may end its removalRun
		l.saveLocked()
	}
	return refused
}

// nextCommand returns the lowest key that a process can have which starts after now.
func (l *Ledger) nextCommand(now time.Duration) commandKey {
	return commandKey{Started: now.Truncate(StartedPrecision), Process: l.cfg.LastProcess() + 1}
}

// beginRun starts a removalRun if the first call that a job is refused unlinks a name.
func (r *refusals) beginRun(key runKey, process processKey, removes Removal, now time.Duration) {
	if !removes.unlinks() {
		return
	}
	if r.removals == nil {
		r.removals = map[runKey]*removalRun{}
	}
	r.removals[key] = &removalRun{process: process, first: removes, began: now, latest: now}
}
