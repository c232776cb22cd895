// Package mountpoint manages the directories on which dfs is mounted. It checks whether a directory
// is suitable, lists mounts, detects stale mounts whose process has died, and unmounts them.
//
//	free ---- mount ----> live ---- process dies ----> stale (ENOTCONN)
//	  ^                    |                              |
//	  +---- Unmount -------+------------ Detach ----------+
//	                       ^                              |
//	                       +----------- Attach -----------+
//
// A call to a live mount can block for as long as its cluster is unavailable, so every access has a
// timeout. The package uses system calls when running as root, and fusermount3 otherwise.
//
// # Guarantees
//
//   - Check has no side effects, and every error that it returns has a hint.
//   - No call blocks beyond its timeout on an unresponsive filesystem.
//   - Only mounts of dfs are ever unmounted.
//   - The mount of a killed process stays until a new mount of the same source replaces it. In
//     between, writes fail instead of creating files in the underlying directory. Without root
//     that cannot be ensured, so Check refuses to replace a writable mount, unless a process
//     stands by with its connection (standby.go).
package mountpoint
