// Package prefetch guesses what the programs of a mount will read next, and gets the leases, rows and
// small files for that in a few round trips. No guess can affect correctness: package lease decides
// whether the mount may use what was fetched.
//
// # Leases
//
// A mount asks for the lease on a directory after four reads there within a second have had to go
// to a replica (demand.go). A survey then fetches the directory's rows into the router's cache, or
// those of a whole tree if a program seems to walk the tree (survey.go). The same guess at a walk
// chooses the directories in which the mount asks for rights (rights.go) and for exclusive leases
// (bursts.go).
//
// # Small files
//
// A program that reads many small files would wait for a round trip for each. So on the second such
// read in a directory with a lease on Contents, the mount fetches the files of up to 64 KiB that
// are likely to follow, with one request for each group (small_files.go). It fetches further ahead
// with each read, and keeps at most 8 MiB. Once programs have read in three directories within a
// second, the requests also cover the directories that a walk of the tree would reach next. The
// mount stops fetching ahead while programs leave too many of the files unread.
//
// Each file arrives with its attributes, which every change of the contents rewrites. The mount
// uses the bytes only if the lease shows that the file still has those attributes. So no change has
// to find the fetched bytes, not even a change through this mount.
package prefetch
