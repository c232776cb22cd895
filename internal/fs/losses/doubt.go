package losses

import "slices"

// A doubt is an error that a command has got in place of its job, and may not pass on.
//
// Some programs ignore a failed call. git status then leaves its index as it is, sqlite3 opens the database read-only,
// and both exit with status 0. In
//
//	cp -a a b && git status && rm -r a
//
// the script would never learn of the loss. So the error of a job is used up only once a process that got it has
// failed. Until then, each further program of the job gets the error too. The same program gets it only once, or a job
// that always exits with status 0 could never go on (LO4).
type doubt struct {
	programs set[string] // that have got the error
	process  Process     // the last that has got it
	failed   func() bool // see Caller.Watch
	otherJob bool        // the loss does not affect the job, and has only stopped its Removal
}

// maxDoubts limits the processes that a Ledger watches, each of which takes a file descriptor. It also limits the
// programs of one doubt.
const maxDoubts = 256

// owesErrorLocked reports whether a caller must get the error of its job. lineage may be nil.
func (l *Ledger) owesErrorLocked(key runKey, lineage []Process) bool {
	if l.settleLocked(key) {
		l.saveLocked()
	}
	told, isTold := key.loss.Told[key.job]
	if !isTold || !told.InDoubt {
		return !isTold
	}
	d := l.refusals.doubts[key]
	if d == nil || lineage == nil || lineage[0].ID == key.job.Process { // d is gone after a restart
		return true
	}
	// A shell that has got the error itself decides on its own whether to start further commands.
	return !d.programs[lineage[0].Program] && !slices.ContainsFunc(lineage, d.process.is)
}

// settleLocked ends a doubt if its process has failed, and reports whether it has.
func (l *Ledger) settleLocked(key runKey) bool {
	d := l.refusals.doubts[key]
	if d == nil || !d.failed() {
		return false
	}
	l.refusals.endDoubt(key)
	return true
}

// endDoubt counts the error of a job as passed on.
func (r *refusals) endDoubt(key runKey) {
	delete(r.doubts, key)
	if told, ok := key.loss.Told[key.job]; ok {
		told.InDoubt = false
		key.loss.Told[key.job] = told
	}
}

// makeRoomForDoubtLocked gives up doubts if there are too many.
//
// Those of other jobs go first, and count as passed on. Each daemon on a mount may have one for each loss, and never
// ends. If the daemons got another error instead, they would fill the table again, and fail for ever (LO4).
func (l *Ledger) makeRoomForDoubtLocked() {
	r := &l.refusals
	if len(r.doubts) < maxDoubts || l.settleAllLocked() {
		return
	}
	for key, d := range r.doubts {
		if d.otherJob {
			r.endDoubt(key)
		}
	}
	if len(r.doubts) >= maxDoubts {
		r.doubts = nil // their jobs get another error
	}
}

// settleAllLocked is settleLocked for all doubts.
func (l *Ledger) settleAllLocked() (changed bool) {
	for key := range l.refusals.doubts {
		changed = l.settleLocked(key) || changed
	}
	return changed
}

// watchLocked starts or continues a doubt, for a caller that gets the error of its job. It returns false if the error
// counts as passed on: the caller is the job's own process, or the kernel will not tell how the caller ends.
func (l *Ledger) watchLocked(key runKey, c Caller, lineage []Process) bool {
	r := &l.refusals
	programs := set[string]{}
	if d := r.doubts[key]; d != nil {
		programs = d.programs
		delete(r.doubts, key)
	}
	if lineage == nil || lineage[0].ID == key.job.Process || len(programs) >= maxDoubts {
		return false
	}
	failed := c.Watch(lineage[0].ID)
	if failed == nil {
		return false
	}
	l.makeRoomForDoubtLocked()
	if r.doubts == nil {
		r.doubts = map[runKey]*doubt{}
	}
	programs[lineage[0].Program] = true
	r.doubts[key] = &doubt{programs: programs, process: lineage[0], failed: failed, otherJob: !key.loss.affects(lineage)}
	return true
}
