package losses

import (
	"maps"
	"slices"
)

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
}

// maxDoubts limits the processes that a Ledger watches. Each takes a file descriptor.
const maxDoubts = 256

// isInDoubt reports whether a caller must get an error that an earlier command of its job has not passed on.
func (r *refusals) isInDoubt(key runKey, lineage []Process) bool {
	d := r.doubts[key]
	if d == nil {
		return false
	}
	if d.failed() {
		delete(r.doubts, key)
		return false
	}
	caller := lineage[0]
	if caller.ID == key.job.Process {
		return true
	}
	// A shell that has got the error itself decides on its own whether to start further commands.
	return !d.programs[caller.Program] && !slices.ContainsFunc(lineage, d.process.is)
}

// noteRefusal records that a caller gets the error of its job. lineage may be nil.
func (r *refusals) noteRefusal(key runKey, c Caller, lineage []Process) {
	programs := set[string]{}
	if d := r.doubts[key]; d != nil {
		programs = d.programs
		delete(r.doubts, key)
	}
	if lineage == nil || lineage[0].ID == key.job.Process {
		return
	}
	if len(r.doubts) >= maxDoubts {
		maps.DeleteFunc(r.doubts, func(_ runKey, d *doubt) bool { return d.failed() })
	}
	if len(r.doubts) >= maxDoubts || len(programs) >= maxDoubts {
		return
	}
	failed := c.Watch(lineage[0].ID)
	if failed == nil {
		return
	}
	if r.doubts == nil {
		r.doubts = map[runKey]*doubt{}
	}
	programs[lineage[0].Program] = true
	r.doubts[key] = &doubt{programs: programs, process: lineage[0], failed: failed}
}
