// Package hint attaches hints to errors. A hint tells the user what to do next, usually as a
// command that can be pasted into a shell. The command line prints it below the error:
//
//	dfs: error: mount point /mnt/dfs does not exist
//	dfs: hint: mkdir -p /mnt/dfs
//
// The error describes the problem in terms of the user's input. Add a hint only if the next step is
// obvious: a misleading hint is worse than none. A hint never proposes to delete what may be the last
// copy of something; it says to keep or to move it.
//
// # Guarantees
//
//   - The outermost hint wins, because outer callers know more about the user's intent.
//   - A hint does not change an error's text, kind or chain.
package hint
