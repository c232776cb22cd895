// Package filelocks is a mount's side of the cluster's file locks: those of fcntl(2) and flock(2),
// and those that mark running programs. The locks and their wait queues are rows of the namespace
// (package locks). A Table wakes the local waiters, and releases locks when files are closed.
//
// A classic fcntl(2) lock belongs to a process. The kernel names that owner in the FLUSH that it
// sends for every close. flock(2) and open file description (OFD) locks belong to the handle and
// end at RELEASE, without an unlock request. FUSE does not identify OFD locks, so RELEASE frees all
// locks of the owners whose latest request used that handle.
//
//	requests.go   the calls of programs
//	table.go      waits for locks, and releases at close
//	questions.go  asks a holder's mount whether the holder has closed the file
//	exec.go       ETXTBSY across machines
//	set.go        the locks of a command that opens no files
//
// # Invariants
//
// The numbers are shared with packages vfs and fusefs.
//
//	U10   A granted lock is released when POSIX requires, at the latest when the handle that
//	      requested the lock is closed or the node restarts. Until then no conflicting lock is
//	      granted, unless the holder has long been unreachable (Store.Silent). In that case the
//	      holder's mount is aborted before it makes another change. No call that starts after the
//	      close is refused because of the lock, unless the holder's mount does not answer
//	      (questions.go).
//	U27   A file that another node executes cannot be opened for writing or truncated (ETXTBSY).
package filelocks
