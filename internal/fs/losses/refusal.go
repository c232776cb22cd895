package losses

import (
	"maps"
	"slices"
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

	// Harmless says that the call takes no data away. The losses of other jobs let it pass.
	Harmless bool
	// Scratch says that the caller's session has created the file at the time Created, and that nobody has opened the file
	// for reading since. The losses of other jobs then let the call pass if they are older than the file, or if the
	// caller's job has had its error for them.
	Scratch bool
	Created time.Duration // see Ledger.Now
}

// MayTakeSource reports whether the call may take away the source of another job's write.
func (r Removal) MayTakeSource() bool { return r != Removal{} && !r.Harmless }

func (r Removal) is(other Removal) bool { return r.Ino == other.Ino && r.Name == other.Name }

func (r Removal) unlinks() bool { return r.Name != "" }

// refusals has the errors that continue after the first.
type refusals struct {
	processes map[refusedKey]refusal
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

// A refusal says until when the calls of a refusedKey fail.
type refusal struct {
	until  time.Duration
	causes []*loss
	call   Removal // that got the error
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

func processKeyOf(lineage []Process, user uint32) processKey {
	if lineage == nil {
		return processKey{user: user}
	}
	return processKey{id: lineage[0].ID, started: lineage[0].Started, user: user}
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
	maps.DeleteFunc(r.processes, func(_ refusedKey, refused refusal) bool { return now >= refused.until })
	maps.DeleteFunc(r.removals, func(_ runKey, run *removalRun) bool { return run.isOver(now) })
}

// refuse makes the calls of a process fail for RefusalTime.
func (r *refusals) refuse(key refusedKey, call Removal, causes []*loss, now time.Duration) {
	if r.processes == nil {
		r.processes = map[refusedKey]refusal{}
	}
	r.processes[key] = refusal{until: now + RefusalTime, causes: append(causes, r.processes[key].causes...), call: call}
	r.forgetAdmitted() // the job's next call may end its removalRun
}

// excuse ends the refusal of a process, unless that has other causes than a loss.
func (r *refusals) excuse(process processKey, lost *loss) {
	key := refusedKey{process: process}
	refused := r.processes[key]
	refused.causes = slices.DeleteFunc(refused.causes, func(cause *loss) bool { return cause == lost })
	delete(r.processes, key)
	if len(refused.causes) > 0 {
		r.processes[key] = refused
	}
}

// repeats reports whether a call fails because its process has just got an error.
func (r *refusals) repeats(process processKey, removes Removal) bool {
	_, all := r.processes[refusedKey{process: process}]
	refused, removals := r.processes[refusedKey{process: process, onlyRemovals: true}]
	// Go's os.RemoveAll drops the error of its first unlink, and tries again.
	return all || removals && removes.MayTakeSource() && (!removes.Scratch || removes.is(refused.call))
}

// Admit must be called before each change and each sync. It fails with errs.IO if the caller's job has to learn of a
// loss (LO1, LO6). The call must then change nothing.
func (l *Ledger) Admit(c Caller, removes Removal) error {
	thread := c.ThreadID()
	l.mu.Lock()
	key := admittedKey{thread: thread, removes: l.mayTakeSourceLocked(removes)}
	mayProlongRun := removes.unlinks() && len(l.refusals.removals) > 0
	admitted := len(l.state.Losses) == 0 || !mayProlongRun && l.wasAdmittedLocked(key)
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
	if removes.Scratch && len(l.refusals.processes) > 0 { // the next scratch file may be the one that was refused
		return nil
	}
	if mayProlongRun { // the thread's next write must be able to end the run
		return nil
	}
	if l.refusals.admitted == nil || len(l.refusals.admitted) >= maxCached {
		l.refusals.admitted = map[admittedKey]time.Duration{}
	}
	l.refusals.admitted[key] = l.cfg.SinceBoot()
	return nil
}

// mayTakeSourceLocked reports whether a call may take away the source of a write that another job has lost so far.
func (l *Ledger) mayTakeSourceLocked(removes Removal) bool {
	mayFollowCreation := func(lost *loss) bool { return !removes.Scratch || lost.Noticed >= removes.Created }
	return removes.MayTakeSource() && slices.ContainsFunc(l.state.Losses, mayFollowCreation)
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
	process := processKeyOf(lineage, user)
	repeats := r.repeats(process, removes)
	takesSource := l.mayTakeSourceLocked(removes)

	var owed []*loss     // for which the job gets its error now
	onlyRemovals := true // none of those affects the job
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
		case (affected || takesSource) && l.owesErrorLocked(key, lineage):
			inDoubt := l.watchLocked(key, c, lineage)
			lost.tell(job, telling{Command: command, Next: l.nextCommand(now), InDoubt: inDoubt})
			owed = append(owed, lost)
			onlyRemovals = onlyRemovals && !affected
			r.beginRun(key, process, removes, now)
		case run == nil, run.alone && process != run.process:
		case !affected && removes.unlinks() && !removes.is(run.first) && (removes.Harmless || removes.Scratch):
			run.latest = now // the job has not paused
		case removes.unlinks() && (!removes.is(run.first) || repeats):
			run.latest = now
			continues = true
		case process != run.process:
			run.alone = true
		case !r.repeats(process, Removal{Ino: run.first.Ino}): // until then, the process may only be logging its error
			delete(r.removals, key)
		}
	}
	refused := len(owed) > 0 || repeats || continues
	if refused {
		l.state.Summary.Errors++
	}
	if len(owed) > 0 {
		r.refuse(refusedKey{process, onlyRemovals}, removes, owed, now)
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
