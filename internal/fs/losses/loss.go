package losses

import (
	"cmp"
	"math"
	"slices"
	"time"

	"dfs/internal/leaf/ids"
)

// A loss says which jobs must get an error, and which have got it.
type loss struct {
	Noticed time.Duration // when the mount learned of the loss
	Since   time.Duration // no lost call has returned before this time

	Sessions  set[uint32] // of the makers of the lost calls, and of their ancestors
	Everybody bool        // the makers are not all known
	// After a page over a quota, Sessions lacks those of the ancestors; see affects. Release 0.2.0 ignores these fields.
	Starters   set[uint32] `cbor:",omitempty"` // the sessions of the writer's ancestors
	LoginUsers set[uint32] `cbor:",omitempty"` // the writer's Process.LoginUser

	// StopsRemovals says that other jobs get an error too, for their next Removal. Release 0.2.0 does not set it.
	StopsRemovals bool `cbor:",omitempty"`
	// OnlyRemovals says that the loss affects no job, and only stops removals; see retractFailedWrite and mappings.go.
	OnlyRemovals bool `cbor:",omitempty"`

	// FailedWrites is 0 for a crash. Otherwise the loss is one of buffered writes, and this counts the files that
	// have not returned the error yet.
	FailedWrites int

	Told map[jobKey]telling // the jobs that have got the error

	mapped ids.Ino // the file of Ledger.PageOutFailed, or 0; it is not saved
}

// A jobKey names the callers that share one error for a loss.
type jobKey struct {
	_ struct{} `cbor:",toarray"`

	// Process and Started identify the nearest process in the caller's lineage that is older than the loss. They
	// are 0 if the lineage is not known.
	Process uint32
	Started time.Duration
	// Detached is set if the caller has left the session of that process. A daemon that a script has started does
	// not use up the error of the script.
	Detached bool
	User     uint32
}

// affects reports whether a caller may belong to a job that has made a lost call.
//
// The caller's own session is not enough. In "tar x && sudo rm", the loss may strike while sudo is starting. So affects
// also looks at the ancestors, up to the first one that is older than all lost calls.
//
// A session that any ancestor of the maker has begun since then is affected, whatever its user. The two sessions of
// "setsid cp a b && setsid sudo -u bob rm a" cannot be told from two logins or two services.
//
// There is one exception. Any user can lose pages at will, by storing through a mapping beyond a quota. That must not
// make the new logins of all others fail, so such a loss spares the sessions with another login user. sudo(8), su(1)
// and setsid(1) keep the login user.
func (lost *loss) affects(lineage []Process) bool {
	if lost.OnlyRemovals {
		return false
	}
	if lost.Everybody || lineage == nil || lost.Starters[lineage[0].Session] {
		return true
	}
	for _, p := range lineage {
		switch {
		case lost.Sessions[p.Session]:
			return true
		case lost.Starters[p.Session] && lost.LoginUsers[lineage[0].LoginUser]:
			return true
		case p.Started+StartedPrecision < lost.Since:
			return false
		}
	}
	return false
}

// stopsRemovalBy reports whether a caller must get an error for a Removal, although the loss does not affect its job.
//
// The mount sees which process has started which, but not who talks to whom. In "su alice -c convert | su bob -c 'xargs
// rm'", the remover is older than the lost write and has a session of its own, exactly as an unrelated login does. A
// daemon may even be told over a socket. So any removal may be that of the only copy, whoever makes it.
//
// A page over a quota spares other login users here too.
func (lost *loss) stopsRemovalBy(lineage []Process) bool {
	return lost.StopsRemovals && (len(lost.LoginUsers) == 0 || lineage == nil || lost.LoginUsers[lineage[0].LoginUser])
}

// A commandKey identifies a child of a job's process. The zero value stands for that process itself.
type commandKey struct {
	_ struct{} `cbor:",toarray"`

	Started time.Duration
	Process uint32
}

func (c commandKey) isBefore(other commandKey) bool {
	return cmp.Or(cmp.Compare(c.Started, other.Started), cmp.Compare(c.Process, other.Process)) < 0
}

// A telling says how a job has got its error.
type telling struct {
	_ struct{} `cbor:",toarray"`

	Command commandKey // that has got the error
	Next    commandKey // comes after the commands that had started by then, and before all later ones
	InDoubt bool       // the job may not have noticed the error; see doubt
}

// tell records that a job has got its error, perhaps again. The command that got the error earlier may still run, and
// now counts as a job of its own, but needs no second error.
func (lost *loss) tell(job jobKey, now telling) {
	if earlier := lost.Told[job].Command; earlier.Process != 0 {
		tell(&lost.Told, jobKey{Process: earlier.Process, Started: earlier.Started, User: job.User}, telling{})
	}
	delete(lost.Told, job)
	tell(&lost.Told, job, now)
}

// jobOf returns the key under which a caller gets its error, and the command of that job to which the caller belongs.
//
// A command counts as a job of its own if it had started already when another command got the error, because the
// script can no longer hold it back. In "find a | tee log | xargs rm", the error for tee must not stand for that of rm.
func (lost *loss) jobOf(lineage []Process, user uint32) (jobKey, commandKey) {
	var command commandKey
	for _, p := range lineage {
		if p.Started+StartedPrecision > lost.Noticed {
			command = commandKey{Started: p.Started, Process: p.ID}
			continue
		}
		job := jobKey{Process: p.ID, Started: p.Started, Detached: p.Session != lineage[0].Session, User: user}
		told := lost.Told[job]
		if command.Process != 0 && command != told.Command && command.isBefore(told.Next) {
			return jobKey{Process: command.Process, Started: command.Started, User: user}, commandKey{}
		}
		return job, command
	}
	return jobKey{User: user}, commandKey{}
}

// absorb makes a loss stand for an earlier one too. The jobs that had got the error of the earlier loss get another.
func (lost *loss) absorb(earlier *loss) {
	lost.Since = min(lost.Since, earlier.Since)
	lost.Everybody = lost.Everybody || earlier.Everybody
	lost.StopsRemovals = lost.StopsRemovals || earlier.StopsRemovals
	lost.FailedWrites += earlier.FailedWrites
	lost.Told = nil
	lost.Sessions = union(lost.Sessions, earlier.Sessions)
	lost.Starters = union(lost.Starters, earlier.Starters)
	lost.LoginUsers = union(lost.LoginUsers, earlier.LoginUsers)
	if len(lost.Sessions)+len(lost.Starters)+len(lost.LoginUsers) > maxSessions {
		lost.Sessions = nil
		lost.Starters = nil
		lost.LoginUsers = nil
		lost.Everybody = true
	}
}

// A loss stays until the machine restarts, because a script may pause for any time. These constants limit the memory.
const (
	maxLosses   = 32 // of each class
	maxSessions = 4096
)

// A class has the losses that may be merged. So failed writes give no job another error for a crash, and pages over a
// quota none for a failed write.
type class struct{ failedWrite, overQuota, onlyRemovals bool }

func (lost *loss) class() class {
	return class{lost.FailedWrites > 0, len(lost.LoginUsers) > 0, lost.OnlyRemovals}
}

// retractFailedWrite records that a caller has got the error of a loss from the file. The caller's ancestors learn of
// that from its exit status. next is for telling.Next. It leaves a loss alone that has been merged with another.
//
// Of too many such losses, the oldest goes. Merging two would give errors to writers that clean up after their own, and
// the later losses stop the same removals, except those of their writers.
func (s *state) retractFailedWrite(lost *loss, lineage []Process, user uint32, next commandKey) {
	if lost.FailedWrites > 1 || !slices.Contains(s.Losses, lost) {
		return
	}
	lost.OnlyRemovals = true
	lost.Everybody = false
	lost.Sessions = nil
	for i := range max(len(lineage), 1) {
		job, command := lost.jobOf(lineage[i:], user)
		lost.tell(job, telling{Command: command, Next: next})
	}
	if same := s.inClassOf(lost); len(same) > maxLosses {
		s.remove(same[0])
	}
}

func (s *state) inClassOf(lost *loss) []*loss {
	return slices.DeleteFunc(slices.Clone(s.Losses), func(other *loss) bool { return other.class() != lost.class() })
}

func (s *state) remove(lost *loss) {
	s.Losses = slices.DeleteFunc(s.Losses, func(other *loss) bool { return other == lost })
}

// add adds a loss. If its class has too many, add merges two neighbors.
func (s *state) add(lost *loss) {
	s.Losses = append(s.Losses, lost)
	same := s.inClassOf(lost)
	if len(same) <= maxLosses {
		return
	}
	earlier, later := pairToMerge(same[:maxLosses]) // the new loss may yet be retracted
	later.absorb(earlier)
	s.remove(earlier)
}

// pairToMerge returns the two neighbors that stand for the fewest failed writes, relative to the failed writes after
// them. Of crashes, it returns the oldest two.
//
// A merged loss gives another error to each session that has begun since its earlier part. Suppose that the pages of a
// program keep failing, and that an operator logs in to make space. If each further loss went into one that is older
// than the login, all commands of the operator would fail. With this choice, a loss is merged the less often the older it is.
func pairToMerge(losses []*loss) (earlier, later *loss) {
	least := math.Inf(1)
	after := 1
	for i := len(losses) - 1; i > 0; i-- {
		if share := float64(losses[i-1].FailedWrites+losses[i].FailedWrites) / float64(after); share <= least {
			least = share
			earlier = losses[i-1]
			later = losses[i]
		}
		after += losses[i].FailedWrites
	}
	return earlier, later
}
