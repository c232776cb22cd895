// Package changefeed reports changes to the filesystem in order, for dfs watch. Clients long-poll
// with the last version that they have seen.
//
// The feed stores nothing. The log supplies every operation in order, including those that failed.
// The versioned index shows what each one did, since it can be read just before and just after the
// operation's timestamp. If that history was thinned, the feed reports only the affected inodes.
//
// # Invariants
//
//	CF1  While its history is intact, a namespace operation is reported only if it had an effect.
package changefeed
