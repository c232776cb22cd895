// Package proc describes the thread behind a FUSE request, from what proc(5) shows of it.
//
// A request carries only the thread's ID and, sometimes, its user and group. The mount also needs its
// other credentials, its ancestors, whether it is being killed, the mounts that it sees, and in a few places the system
// call that it waits in. This package is the only reader of those files.
//
// The thread may be hidden, as in another PID namespace, or closed to a mount that does not run as root.
// Each function says what it returns then. Nothing is granted because a file could not be read.
//
// # Guesses from the system call
//
// /proc/THREAD/syscall misleads for some callers. A worker of io_uring shows the call during which it was
// created, and a 32-bit program has other numbers for its calls. SyscallOf recognizes both, and reports
// their calls as unknown, like those of kernel threads and of threads that the mount may not trace.
//
// These are the guesses, and what happens without each. Neither access control nor the immutability of
// history depends on one.
//
//   - AccessMode and Climbs let access(2) fail for writing in history. Otherwise access(2) answers from
//     the mode, and the open(2) that follows fails.
//   - ReadsLink gives readlink(2) the stored text of a historical link that leaves its tree. Otherwise
//     the caller gets a longer text, which leads to the same file at the same time.
//   - EntersDirectory pins a relative time, as in "cd @t=-1h". Otherwise the directory still has the
//     same contents, but getcwd(3) fails once another process has used that name.
//   - WaitsForOFDLock exempts a wait from deadlock detection. Otherwise a cycle of waits fails with
//     EDEADLK, even if another thread would have ended the cycle. No lock is granted wrongly.
//   - WriteFlags and WritesPlainly find RWF_APPEND and RWF_NOAPPEND where the offset of a write does not
//     decide. The write fails if the candidates disagree. Without a candidate, the descriptor's O_APPEND
//     decides, which is right for every write without those flags; see tests/posix/exclusions.txt.
//     A write below the size that the kernel is known to have appends only if WritesPlainly says so.
//   - Chowns finds a chown(2) to the user and group -1 while the file is open for writing. Otherwise
//     that call leaves the ctime and the set-user-ID bit alone.
//   - HidesAttrs lets the kernel check permissions against attributes whose times may be out of date.
//     Otherwise the mount reads the current attributes, which may take a round trip.
//   - HoldsInodeLock saves a wait for a lock that the caller holds itself. Otherwise the wait times out.
//   - Faults saves a page fault on the last page of a file from SIGBUS, if the kernel's size is too large
//     and the mount cannot lower that size in time. Otherwise the fault fails, as a read does.
//   - Truncates and Writes tell ftruncate(2) from the kernel's truncation after a failed direct write.
//     Otherwise the size decides, and ftruncate(2) may have to be repeated; see fusefs/cleanup.go.
//   - WritesSynchronously shows that an append is not the next piece of one that has failed. Otherwise the
//     append may get the same error.
//   - IsHidden limits the work that makes such repetitions rare to the files that need it.
//   - MayRename lets a directory that another mount has renamed keep its node ID, if a call other than
//     rename(2) is the first to use the new name. Otherwise getcwd(3) there returns the old name or fails.
//   - DiscardsSyncResult keeps sync(2), which returns nothing, from using up an error that is reported once.
//     Otherwise sync(2) counts as syncfs(2).
//
// # Guesses from the scheduler
//
//   - AwaitProgress lets a preempted reader finish its copy before a file grows. Otherwise that read may
//     return zeros at the end of the file.
//   - RunDelay keeps a wait for a processor from ending a burst. Otherwise fewer changes are queued on a
//     busy machine.
//   - IsBlocked shows that a thread of the mount waits for a page that has no contents yet. If the thread
//     waits for memory instead, sendfile(2) can see that one page, or the old size, until the thread goes on.
package proc
