// Package reclaim deletes the rows of data that files no longer use. An overwrite deletes the extents that it
// replaces by itself. Three kinds of work are too large for one operation, or must wait for other machines:
//
//	what is left                      who deletes it         with
//	a file without a name             the Reaper             contents.Unlinked, then contents.Drop
//	the extents of an emptied file    the Collector, first   contents.Prune
//	the replaced ranges of chunks     the Collector, next    contents.PunchChunks, then contents.ForgetRanges
//
// Each leaves work for the next. The Drop of a large file leaves its extents to Prune, and Prune detaches the
// ranges that those extents refer to. The Reaper of one node works for the whole cluster, and the leader of each group
// runs a Collector for the group's shards.
//
// # End times
//
// All three deleters come late: usually by a second, but by days if a program keeps a removed file open, or a
// group is down. That delay must not matter to history. So each tells the shard that has the data when the file
// stopped using it, and contents.Lifetimes gives that end time to all who keep, charge or erase history.
//
// Until a row is deleted, it keeps its data on the disks whatever its end time. A purge therefore does not wait
// for the next round, but calls Collector.Free.
//
// # Concurrency
//
// The package starts no goroutine, and blocks only through the router and its scheduler, so a simulator can run it.
// The invariants whose names begin with SP are those of package stripe.
package reclaim
