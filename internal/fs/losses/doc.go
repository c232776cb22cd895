// Package losses tells programs that calls which had returned may have been lost.
//
// A mount answers most calls before they are durable. If the mount's process is killed, or a group loses power, the
// last of those calls are gone, but the programs that made them still run. A script such as
//
//	cp -a a b && rm -r a
//
// would then delete the only copy. So one rule holds for every kind of loss: the job that made a lost call cannot
// change or sync anything more on the mount without first getting an error.
//
// # Knowing of a loss
//
// Before a change returns, the Ledger notes who has made it and where (unconfirmed.go). The Ledger removes the note
// once the change is durable. The notes are in a local file (journal.go), and the next Ledger takes the notes that it
// finds there for a loss. The file is never synced. It must outlast the process but not the kernel, because the
// programs that could be misled end with the kernel.
//
// The Ledger errs towards errors. If a mount is killed after the replicas have received a change, and before they have
// confirmed it, the next mount reports a loss although the change survives.
//
// A buffered write can also fail while the mount lives on. WriteFailed records that as a loss of the same kind.
// Only a mapped page over a quota reaches less far: it spares the new sessions of other login users.
//
// # Jobs
//
// The kernel has no name for a script together with its commands. A session comes close, but sudo(8), su(1) and
// setsid(1) start new ones. So the Ledger notes the sessions of the caller and of all its ancestors. A later caller is
// affected if it is in one of those sessions, or was started from one (loss.go).
//
// Each affected job gets one error. For that purpose, the job of a caller is the nearest process in its lineage that
// was running already when the mount noticed the loss. For a command of a script, that process is the script:
//
//	sshd --> bash --> import.sh --> tar     made the lost calls
//	           |          '-------> touch   fails, and uses up the error of import.sh
//	           '--> tail                    was running too, and has an error of its own
//
// A process such as sshd or systemd counts as a job as well, because "ssh host cp" and "ssh host rm" may be two lines
// of a script on another machine. So the first new login of each user gets an error, and later logins get none. A
// caller uses up only the error for its own user ID.
//
// One error would not stop a program that reports a failed call and goes on with the next, as rm -r does. So the
// errors continue briefly (refusal.go). Nor would it stop a script whose command ignores the error, as git status
// does. So only a command that fails uses the error up (doubt.go).
//
// # Removals
//
// A job can pass a name to any other job, through a pipe or a socket, and that job can remove the source. No rule on
// lineages finds such a job. So every job on the mount gets one error for its next Removal. The other changes of those
// jobs are not refused.
//
// # Syncs
//
// Whoever calls it, the sync of a directory also fails once if a lost call had changed anything below that
// directory (places.go).
//
// # Concurrency
//
// The package starts goroutines and waits only through Config.Scheduler, so a simulator can run it.
//
// # Invariants
//
//	LO1  If a call that has returned is lost, the next change or sync of its job fails, on this mount or a later one.
//	LO2  A call of another user, or of another process that was running at the time, does not use up that error.
//	     Nor does a command that exits with status 0, if Caller.Watch can tell. For the Removal of another job,
//	     that holds for up to maxDoubts commands.
//	LO3  The first sync of each directory above the lost change fails, for each user.
//	LO4  A job that keeps repeating a failed call succeeds in the end, without help from an operator.
//	LO5  No loss is reported if all calls were known to be durable, for example after a sync, and no file is open that
//	     may be mapped (mappings.go).
//	LO6  If a call that has returned is lost, the next Removal of every job fails. A series of failed pages counts as
//	     one loss for that purpose, and a page over a quota spares the jobs of other login users. The error that a
//	     writer takes from its file stands for those of the writer's ancestors. See Removal for the calls that pass.
package losses
