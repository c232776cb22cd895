// Package bench implements the benchmarks of the program dfs-bench, which make bench builds. It
// returns results; the program prints them. They are:
//
//   - Multicast measures atomic multicast without a log or a state machine. Each member runs in a
//     worker process (RunWorker), or all run in this process over shared memory.
//   - Replication measures complete engines of package shards, with log and index.
//   - Objects and Puts measure package replicated, with a node embedded in each worker.
//   - FS runs application workloads on one or more mounts of a filesystem, or compares several
//     filesystems (FS.Compare).
//   - Failover measures how long a writer waits when one of three nodes is killed.
//   - Idle measures the CPU time of an idle node, and Scrub how much a scrub slows a client.
//   - Disks compares nodes with four disks and with one, or two binaries on four disks, and
//     it measures how much a rebuild slows a client.
//   - Transfer measures the state transfer to a node that has been absent.
//   - Scale deploys clusters of two sizes, and compares the cost of an operation.
//   - Removal compares the cost of removing a file with many idle clients and with one.
//   - History compares dfs diff and dfs restore with diff -rq and cp -a.
//   - Backup compares dfs backup with restic, and measures what it costs a writer and a node.
//   - Compression compares the space and the reads of a cold tree with those of a fresh one.
//   - Ageing compares a mounted filesystem with many files, versions and extents with a young one.
//
// Absolute numbers vary from day to day even on one machine, so each benchmark alternates with a
// baseline in the same run: plain TCP between the same processes, multicast, a FUSE loopback mount,
// or a cluster of three nodes.
//
// # Guarantees
//
//   - A reported rate is that of the slowest member, measured by its own clock.
//   - Each round runs every case and its baseline. The reported rate is the median of the rounds.
//   - Measurement starts after all members are running and ends before any of them stops.
//   - A Histogram drops no samples, and its quantiles have an error below two percent.
//   - A filesystem benchmark leaves no files in the directories that it was given.
package bench
