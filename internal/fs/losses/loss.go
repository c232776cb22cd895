package losses

import (
	"cmp"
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
	// These fields describe a process whose write has failed; see affects. Release 0.2.0 ignores them.
	Starters set[uint32]       `cbor:",omitempty"` // the sessions of its ancestors
	Programs map[uint32]string `cbor:",omitempty"` // see programsOf
	Accounts set[account]      `cbor:",omitempty"`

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

// An account says on whose behalf a process runs: the user who has logged in, or without a login the effective user.
type account struct {
	_ struct{} `cbor:",toarray"`

	User     uint32
	HasLogin bool
}

func accountOf(p Process, user uint32) account {
	if p.HasLogin {
		user = p.LoginUser
	}
	return account{User: user, HasLogin: p.HasLogin}
}

// affects reports whether a caller may belong to a job that has made a lost call.
//
// The caller's own session is not enough. In "tar x && sudo rm", the loss may strike while sudo is starting. So affects
// also looks at the ancestors, up to the first one that is older than all lost calls.
//
// A failed write must spare the new logins and services of other users. Otherwise any user could make those fail, by
// exceeding a quota. But "sudo cp a b && sudo rm a" also runs in two sessions with a common starter. So a session that
// a starter has begun since the write is affected in two cases:
//
//   - The session has the writer's account. sudo(8) and su(1) keep the account of a login.
//   - There is no login, and the session was begun by a command; see isCommand.
func (lost *loss) affects(lineage []Process, user uint32) bool {
	if lost.Everybody || lineage == nil || lost.Starters[lineage[0].Session] {
		return true
	}
	caller := accountOf(lineage[0], user)
	for i, p := range lineage {
		switch {
		case lost.Sessions[p.Session]:
			return true
		case lost.Starters[p.Session] && (lost.Accounts[caller] || !caller.HasLogin && lost.isCommand(lineage[i:])):
			return true
		case lost.follows(p):
			return false
		}
	}
	return false
}

// follows reports whether all lost calls have returned after a process started.
func (lost *loss) follows(p Process) bool { return p.Started+StartedPrecision < lost.Since }

// programsOf returns the programs of a writer's ancestors in other sessions, by their IDs. The program is empty for an
// ancestor that has proved to be a script. In the lineage writer, su, sh, that is sh: it has left it to su to begin the
// writer's session.
func programsOf(lineage []Process) map[uint32]string {
	programs := map[uint32]string{}
	starter := lineage[0]
	for _, p := range lineage {
		if p.Session != starter.Session {
			starter = p
		}
		switch {
		case p.Session == lineage[0].Session:
		case p.Program == starter.Program:
			programs[p.ID] = p.Program
		default:
			programs[p.ID] = ""
		}
	}
	return programs
}

// isCommand reports whether the first process of a lineage has begun a session for a script.
//
// A server such as sshd, cron or systemd begins each session while it still runs its own program. A script runs another
// program, such as sudo or su, in a child or, for its last command, in its own process.
func (lost *loss) isCommand(lineage []Process) bool {
	for _, p := range lineage {
		program, isAncestor := lost.Programs[p.ID]
		switch {
		case p.Session != lineage[0].Session: // it has adopted an orphan, such as the supervisor of a container
			return false
		case isAncestor && p.Started <= lost.Noticed: // the time rules out a later process with the same ID
			return program != lineage[0].Program
		case lost.follows(p):
			return p.Program != lineage[0].Program
		}
	}
	return false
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
	lost.Told = nil
	lost.Sessions = union(lost.Sessions, earlier.Sessions)
	lost.Starters = union(lost.Starters, earlier.Starters)
	programs := union(lost.Programs, earlier.Programs)
	for id, program := range lost.Programs {
		if program != programs[id] {
			programs[id] = "" // one of the two has proved to be a script
		}
	}
	lost.Programs = programs
	lost.Accounts = union(lost.Accounts, earlier.Accounts)
	if len(lost.Sessions)+len(lost.Starters)+len(lost.Programs)+len(lost.Accounts) > maxSessions {
		lost.Sessions = nil
		lost.Starters = nil
		lost.Programs = nil
		lost.Accounts = nil
		lost.Everybody = true
	}
}

// A loss stays until the machine restarts, because a script may pause for any time. These constants limit the memory.
const (
	maxLosses   = 32 // of each kind: crashes and failed writes
	maxSessions = 4096
)

// addCrash adds the loss of all that a mount had not confirmed.
func (s *state) addCrash(lost *loss) {
	s.add(lost, func(other *loss) bool { return other.FailedWrites == 0 })
}

// addFailedWrite adds the loss of a write.
func (s *state) addFailedWrite(job *Job, now time.Duration) *loss {
	lost := &loss{Since: now, Everybody: true}
	if job.isKnown() {
		*lost = job.failure
	}
	lost.Noticed = now
	lost.FailedWrites = 1
	s.add(lost, func(other *loss) bool { return other.FailedWrites > 0 })
	return lost
}

// retractFailedWrite removes a loss whose job has got the error from the file. It keeps a loss that has absorbed another.
func (s *state) retractFailedWrite(lost *loss) {
	if lost.FailedWrites == 1 {
		s.Losses = slices.DeleteFunc(s.Losses, func(other *loss) bool { return other == lost })
	}
}

// add adds a loss. If there are too many of its kind, add merges the oldest two.
func (s *state) add(lost *loss, isSameKind func(*loss) bool) {
	s.Losses = append(s.Losses, lost)
	var same []int
	for i, other := range s.Losses {
		if isSameKind(other) {
			same = append(same, i)
		}
	}
	if len(same) > maxLosses {
		oldest := s.Losses[same[0]]
		next := s.Losses[same[1]]
		next.absorb(oldest)
		next.FailedWrites += oldest.FailedWrites
		s.Losses = slices.Delete(s.Losses, same[0], same[0]+1)
	}
}
