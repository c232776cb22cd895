// Package histories checks that history stores exactly what it shows, and that a purge erases exactly
// what it names. Run makes a random history on a Cluster, which is simulated or real, and compares the
// cluster with a model.
//
// # The history
//
// A history is a sequence of steps on any mounts (steps.go). Some steps change files: they overwrite,
// truncate, punch, copy, link, rename and remove them, also while the files are open, or in a burst. The
// other steps are commands: snapshots, keep rules, quotas, purges and restores. Before some purges, a budget
// discards the entries of the directory. The pause between two steps lasts from nothing to a minute. Each
// step ends with a sync, whose time is a moment. Some steps also note the time before their sync.
//
// A fault or a refusal may leave a step half done. The model then reads which part has happened, and
// requires only that the step has changed no other file.
//
// # The model
//
// Files consist of cells, each of which is written once and names itself (cell.go). So the model can
// tell for the bytes on a disk which versions have had them. The model has the names and the contents of
// all files at each moment (model.go). It takes the rules of retention from the manual, and knows nothing
// of rows, chunks and their deleters. The manual leaves some cases open, such as a file that has moved
// between two rules. So the model has two bounds: what the cluster must retain, and what it may retain.
//
// # The allowance
//
// The disks have no allowance. Once each replica has erased its dead data, no disk may have a single
// cell beyond what the cluster may retain. The same holds for the current data in dfs du, and for the
// bytes of a quota. The history in dfs du may be larger than the model's by:
//
//   - for the rows of the index, 512 bytes for each step and each write, and another 2 KiB for each write
//     whose moment may be retained, or which a snapshot follows;
//   - the bytes that the defragmenter has rewritten;
//   - the writes of the steps that met a fault, which a mount may have stored a second time.
//
// Some histories begin in the data format of release 0.2.0. A snapshot may hold the versions that had ended in that
// format before the snapshot, and GS63 does not cover them. The purge of a file with such versions may
// take the later history that its plan names, or be refused for the sake of a snapshot.
//
// # Invariants
//
// The numbers continue those of the simulator in tests/sim/groups.
//
//	GS60 A moment or a snapshot shows exactly the names and the bytes that it had, or refuses the read. It
//	     refuses only what a policy, a rule, a budget or a purge may have discarded.
//	GS61 Once a purge is reported as erased, no disk has a cell that only the purged versions had,
//	     compressed or not. No read returns such a version. That holds for what a file has had only at the path even
//	     if history has lost the entry, unless the purge says that it may be incomplete.
//	GS62 A quiet cluster stores only what it may retain, and dfs du and the quotas agree with the model.
//	GS63 Without faults, GS62 holds for the replaced bytes of a file within promptly after their retention.
//	GS64 A step fails only for a reason, and a restore brings back exactly the bytes of its moment.
//	GS65 A time that is noted after some calls has those calls, or the commands name a moment that has them.
package histories
