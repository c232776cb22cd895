// Package groups is a deterministic simulator for clusters of several groups. It runs the real
// engines, logs, indexes, state machines, multiplexers, routers, registry, supervisors (package
// replicas) and movers (package rebalance) of all nodes and clients on one goroutine at a time, with
// a simulated network, simulated disks and virtual time. Code that blocks runs in coroutines. The
// parent package tests one engine in more depth.
//
// # Scenarios
//
// A seed determines a run of 3 to 5 nodes and 1 or 2 clients:
//
//   - Mounts: pipelined operations on the namespace and on files in both lanes, current and
//     historical reads of rows, directories and file contents, and syncs. In a third of the runs
//     the nodes also defragment files.
//   - Layout: groups of 1 to 3 replicas are created and deleted and change their replicas. Subgroups
//     move out of the first group, onward and back, and some moves are canceled or reverted.
//   - Faults: clock skew, pauses, partitions, broken links, late routes, killed processes,
//     and power failures of one node, of one group and of all nodes. They are aimed at operations in
//     flight and at the hand-over of a move. Garbage collection runs between the rounds of a move.
//   - Storms: arbitrary sets of links fail, in one direction or both. The set changes at the steps of
//     view changes, takeovers and moves (storm.go).
//   - Clock steps: the system clocks of any machines go forward or back, by milliseconds, seconds or a
//     day, also across a power failure, and the operator may accept a wrong time (clock.go).
//   - Fences: a node fences a mount that goes on writing. It may be unable to reach a group, which
//     Fence then skips, and another mount takes over from the fenced one (fence.go).
//   - Losses: at some step of a move, its source, its destination or both go down for seconds, or for
//     good and are removed. The real planner then has to settle the layout (loss.go).
//
// The state machine is extended by one row that names the last operation of each subgroup, so that
// every result and every state says which history it belongs to (history.go). After the faults, the
// cluster must settle, and the checkers compare all that the mounts have seen with the final state.
//
//	go test ./tests/sim/groups -run TestSim -args -seeds=2000
//	DFS_SEED=7 go test ./tests/sim/groups -run TestSim -args -trace
//
// # Objects
//
// TestObjects adds 2 to 4 programs to such a run (program.go). They use persistent and volatile
// objects of up to 3 shards, as hosts or as clients, through the real packages object, client and hub.
// A program is a process of its own behind a model of the socket, and may outlive its node. Programs
// are killed and paused, lose their sessions and close their objects, often just after a view. Some
// updates panic, and snapshots and trims are frequent. The state of a shard names its last update, so
// every reply says which history it belongs to (object_history.go).
//
//	go test ./tests/sim/groups -run TestObjects -args -seeds=2000
//
// # Leases
//
// TestLeases gives each mount the real lease.Holder (tenant.go). The mounts read from their caches and recall each
// other's leases, during the same faults and moves. In addition their monotonic clocks run at different rates, they
// are slow to answer recalls, and clients hear nothing for longer than a term. These runs check GS22 and GS23 instead
// of the history of operations. In TestWriteBack the mounts create files in bursts instead, and check GS24 and GS25.
// In TestRights they create, buffer and cache the same files, some answer recalls late or never, and they check GS26 to GS28.
// In TestJobs, programs that outlive their mounts create the files, and check GS40 and GS41 (script.go).
//
//	go test ./tests/sim/groups -run TestLeases -args -seeds=2000
//
// In TestWalks the mounts resolve paths with the real vfs.FileReader, while others change the owners, ACLs,
// capabilities and subdirectories along those paths (walker.go). These runs check GS42. In TestConfinement the
// real guard.Guard filters the changes that the clients hear of, and nodes move directories out of the
// clients' reach (confinement.go). These runs search every message to a client for a breach of GD5.
//
// # Orphans
//
// TestOrphans gives each mount the real orphans.Mount, and programs that open files, also with O_TMPFILE, and link and
// remove them (reaper.go). A mount is a member while its process runs. The files have no contents, and no kernel
// references them.
//
// # Striping
//
// TestStriping gives each mount the real outbox.Outbox and package stripe with tiny chunks, and each node a
// reclaim.Collector for all shards (striping.go). The mounts write, append, truncate, punch, copy, delete and read six
// files, between their operations on the namespace. Further faults are aimed at the steps of a chunk: the home
// group or the chunk's group loses power, the writer is killed, fenced or paused, or the chunk expires. Groups fill
// up. One run in eight has a disaster, and another rewinds a group. So that a chunk can expire in a short run,
// the clocks of all machines skip ahead together.
//
// The model of a data shard is then the bytes of its files after each operation (striping_check.go). GS2 checks
// the order of the operations that pass through an Outbox (OX1). An eighth of the runs of TestUpgrades stripe too.
//
//	go test ./tests/sim/groups -run TestStriping -args -seeds=2000
//
// # Whole mounts
//
// TestMounts gives each machine the real vfs.FS on the real fsstore.Store, with rights, write-back, tiny chunks and the
// losses.Ledger, and each client the real guard.Guard (mounting.go). A model of the kernel makes the calls that package
// fusefs makes (kernel.go). Shells run commands there, and outlive their mounts (shell.go). The commands download files and
// then remove the source or create a marker, resume a download after an error, unpack many small files, overwrite and append
// to shared files, sync, take snapshots, and read what the other machines have written. One directory has a quota.
// In most runs, some machine also reads a file as soon as a call has changed it. Other processes of a job may close or
// write the descriptor of a command, and a download may write its lost bytes again. In a third of the runs, most commands have
// a session of their own and one of three users.
// In a third of the runs they also purge files, and the namespace's group erases the data (shell_purge.go). A third of the
// runs begin in the format before dataformat.Conditions, and most of those finalize the upgrade while the shells run.
// In a quarter of the runs they also copy through mappings, and remove the sources (shell_mapping.go).
//
// Further faults are aimed at the time in which a write has returned and is still on its way: disks fill and get space
// again, the chunks expire, a group loses power, or the mount is killed or hangs, also while all clocks are set back. The
// model knows only the results of system calls, and checks GS52 to GS59 (shell_check.go). GS52 to GS54 are the three rules
// at the top of docs/consistency.md.
//
//	go test ./tests/sim/groups -run TestMounts -args -seeds=5000
//
// # Histories
//
// TestHistories gives 1 to 3 nodes the real maintenance.Tasks and purge.Service (maintenance.go), and each machine a whole
// mount with the commands that restore, purge, measure space, and set rules and quotas (chronicle_calls.go). Package
// histories makes a random history there, and checks GS60 to GS64. Meanwhile shards move, replicas change and logs are
// compressed. Machines crash, lose power and pause, disks fill, and all clocks step (chronicle.go). A fifth of the runs begin
// in the format of release 0.2.0, and finalize the upgrade midway. A long pause is mostly a skip of all clocks.
//
//	go test ./tests/sim/groups -run TestHistories -args -seeds=5000
//
// # Disks
//
// TestDisks puts the replicas on three disks of each node, and changes those (disks.go). The disk of one
// replica or of all hangs, may lose what it has not synced, and returns before or after its replicas have been
// replaced. In the end each replica must be on its wanted disk, without leftovers.
//
// # Formation
//
// In TestFormation one node starts alone, and the others join it on busy machines (formation.go). Nodes have one to
// three disks, and the real planner is in charge from the beginning (planner.go).
//
// # Disasters
//
// TestDisasters adds one disaster to the faults of TestDisks (disaster.go). In two thirds of the runs it strikes
// each replica of a group: the node is lost, the disk dies, or the disk only hangs. The operator gives up what is
// lost, and the real planner has to restore all copies. In the other runs it takes a majority of the nodes, which
// may have gone on without the survivors, and the operator recovers those by force (recovery.go). In most runs the
// real rotation.Rotator of each node also rotates the keys meanwhile, and links need matching keys (keys.go).
// Unless a current replica or a part of the registry is lost, the checkers still require all that was synced.
//
//	go test ./tests/sim/groups -run TestDisasters -args -seeds=2000
//
// In TestMissedMoves the survivors first drop out of the root group alone, and stay in their other groups while shards
// move. The tests in recovery_test.go play the worst such courses step by step.
//
// # Incarnations
//
// In TestIncarnations a node loses its replica of the root group just after it has started and written, and starts
// again with the same incarnation or an earlier one (incarnations.go).
//
// # Rollbacks
//
// TestImages restores all nodes, or a majority, from images of running or of stopped machines (rollback.go). The
// clients and the other nodes return at once, or after the cluster has passed the versions that they know.
//
// # Upgrades
//
// In TestUpgrades the machines run one of two releases, and the operator upgrades, downgrades and finalizes during
// the faults, with the real upgrade.Finalizer (upgrade.go). Some clients keep the old release to the end.
//
// # Limits
//
// The simulator has its own code for what package node does to start a node, for the data directory, and
// for the handshakes and the links of clients. Only TestHistories runs the maintenance of a node. In the
// other runs, only the namespace's group discards history. Of a forced recovery it runs the check, the change
// of the view state and the repair of the registry, but neither records the gap in history nor reserves IDs. Clients have no keys. Only
// TestStriping, TestMounts and TestHistories have full groups and optional operations. Their kernel caches
// no page, and its programs use no locks, mappings or signals. The purges of TestMounts do not run the
// purge.Service. Corruption, timeouts of calls, and races between goroutines are not covered. Neither are
// the deletion of objects, snapshots of several sections, and the limits of the hub's memory. Runs with
// objects have no losses, and their clocks stay within the allowed skew.
//
// # Costs
//
// A testbed (load.go) is the same cluster without faults and checkers, in which work takes virtual
// time on each node's processor, disk and link. docs/scaling.md has the results.
//
//	go test -v ./tests/sim/groups -run TestScaling -args -plots=$PWD/docs/scaling
//
// Invariants
//
//	GS1  An operation takes effect at most once, and its caller gets the result of that execution.
//	GS2  An operation survives only with the earlier ones of its lane and, in the foreground
//	     lane, with all that its mount had read. It has a later timestamp than all of these.
//	GS3  A current read shows a state of the subgroup's order. That includes every operation which
//	     had completed or had been read anywhere before the read began, and its causes in all groups.
//	GS4  A read at a timestamp shows the final state at that timestamp. With GS2, the reads of all
//	     subgroups at one timestamp are a causal cut that never changes. The exception is a
//	     crash after the read while a clock is off by more than the allowed skew.
//	GS5  After any moves, each replica has every retained version of every row.
//	GS6  An operation is lost only in a crash, and not after a Sync that covers it has succeeded.
//	GS7  No call fails, and after the faults all calls, moves and replica changes finish.
//	GS8  No operation of a mount takes effect after Fence or, in a group that Fence has skipped, after
//	     a mount that knows of the fence has used the subgroup. A router stops only if it was fenced,
//	     or after a crash or the deletion of a group.
//	GS9  The observer hears of a change to a key that was read, before a current read shows it.
//	GS10 The same seed gives the same run.
//	GS11 Throughput grows with the nodes, within the default memory limit for each. A slow node or
//	     link slows only its own groups.
//	GS12 An update takes effect at most once, where its sender is told, and in that sender's order.
//	GS13 All replicas of a shard have the same state and the same reply at each version. They skip no
//	     update, and one that panics leaves no trace.
//	GS14 A query is linearizable, and one of the past shows the final history. An update survives only
//	     with what its node's programs had seen. It has a later timestamp than that and than the mount's
//	     earlier operations, and the reverse holds too. So shards and files at one time are a causal cut.
//	GS15 An update is lost only in a crash, and not once it is durable. While the nodes are healthy, a
//	     volatile shard loses its state only if its last ready member is killed or closes the object.
//	GS16 All programs see the same views. Triggers see each update of a member once, and in order.
//	     So do watchers, unless they report a gap.
//	GS17 No call on an open object fails without a reason, and after the faults all calls finish.
//	GS18 A Defragment that takes effect carries exactly the bytes that it replaces.
//	GS19 All replicas of a group end with the same record at each version, and with the same rows.
//	GS20 No replica discards its log or stops as diverged, since no disk is damaged.
//	GS21 In the end each subgroup is owned by one group, which the layout names, and no other has a
//	     copy. A subgroup starts empty only if all replicas of its owner are lost for good. If an
//	     out-of-date replica takes over instead, the run still settles, and its replicas agree.
//	GS22 A read under a lease shows every change that had completed or had been read anywhere before. That
//	     includes a read of a small file that the mount has fetched ahead.
//	GS23 No other mount changes what a mount caches under a lease, and no lease refuses an operation
//	     that has its intents.
//	GS24 A lookup on any mount, and a snapshot, have each queued change that had returned, unless it is lost, or
//	     a crash undoes the revocation that the look has waited for.
//	GS25 A queued operation fails only after a revocation or a crash. What remains of a mount's changes is a
//	     prefix, which has all that it has synced.
//	GS26 A read, a write or a snapshot follows every write that had returned on any mount. The exceptions are
//	     writes up to a term after a crash, and those that a mount had buffered when it lost its rights.
//	GS27 So does a page that a kernel has cached, unless its mount hangs or the term ends just after
//	     the read. So does a cached size, unless the mount has lost its rights.
//	GS28 A write that a mount had buffered when it lost its rights does not replace a later write.
//	GS29 In the end each node knows the space on all disks, and all files have the wanted number of copies.
//	GS30 A replica that is out of date takes over only if all current ones are lost for good.
//	GS31 Every rotation of the keys finishes, and locks no remaining node out. All nodes then have the same
//	     authority, and keys that they have not used under an earlier one.
//	GS32 No node or client reports a rollback unless there was one.
//	GS33 A client never reads an older state than it has synced, even after a rollback and its own restart.
//	GS34 A node that was not rolled back keeps every operation that it knows to have been durable.
//	GS35 A group that was rolled back does not serve under a registry that knows of its later state.
//	GS36 No inode is deleted while a mount has it open.
//	GS37 After the faults, and once all files are closed, all orphans are deleted.
//	GS40 The files that a script creates between two errors are a prefix, however often its mount restarts.
//	GS41 A mount that ends just after a sync causes no error.
//	GS42 Each subdirectory, owner, mode, ACL and capability that a walk finds is from a state that has
//	     every change which had completed before, whichever leases answer the walk.
//	GS43 No replica applies the rules of a format before every node has durably promised that format.
//	     No mount opens a chunk before then.
//	GS44 An operation is applied by rules that are no older than those of its mount, and than those of the
//	     previous operation of its subgroup, also across a move.
//	GS45 A mount hears only of operations that its release can decode.
//	GS46 Once all nodes run the next release, a finalization succeeds.
//	GS47 A read of a striped file, current or at a timestamp, has the bytes of the model. It fails only if replicas
//	     are lost for good or its state is no longer retained, and has no wrong bytes after such a loss.
//	GS48 Unless replicas are lost for good, the chunks have the bytes of every retained state (SP1), and the home
//	     shards know of all bytes in chunks (SP2).
//	GS49 No Writer uses a byte of a chunk twice (SP3), and each data shard passes contents.Check.
//	GS50 After the deletion of all files and the expiry of their chunks, no extent, unattached range or
//	     reservation is left, even after a rewind.
//	GS51 A range of a chunk is written, attached, deleted or forgotten only when the previous step is durable. It is
//	     not attached after its chunk has expired.
//	GS52 A read or a snapshot on any mount shows every change that had returned, unless a fault has lost the change for
//	     good. Other mounts may also miss a write to a file that is still open, if its mount has ended or has lost its
//	     rights since. They may miss any write just after a crash has made the namespace forget rights.
//	GS53 A change is never lost once its job has synced without an error in between.
//	GS54 If a change is lost, no later change of its job takes effect, unless the job has got an error in between.
//	GS55 No system call fails without a fault that explains the error. After the faults, each job's sync succeeds.
//	GS56 A file with one writer is a prefix of that writer's changes, also after an error. A shared file has whole
//	     writes only, and has each append at most once and in order.
//	GS57 A write never replaces a later one that was synced, whatever the clocks do.
//	GS58 A mount that has heard of a purge reads nothing of a removed file that the purge names. A purge takes nothing from
//	     other files, nor the current contents of a file that still has a name.
//	GS59 No removal takes effect while earlier stores through a mapping are lost, if the pages had been written out before
//	     the removal, or exceed a quota, or their mount had ended.
package groups
