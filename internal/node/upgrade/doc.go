// Package upgrade activates a new data format in a cluster whose nodes all support that format.
//
// Installing a release changes no format. The new binary goes on writing and sending the active format,
// so the operator can upgrade one machine at a time, and can go back. Only dfs upgrade finalize ends that
// freedom. CockroachDB separates the versions of its binaries and of its cluster in the same way.
//
// One entry of the registry, the State, has the active format, and a record that each node keeps current.
// A finalization goes through these steps:
//
//  1. Begin checks that every node runs, and supports the new format. It sets State.Target.
//  2. Each node sees the target, and promises it: the node writes the format into its identity, and then
//     into its record. From then on, an older binary refuses the node's data directory.
//  3. Once all nodes have promised the target, one of them sets State.Active.
//  4. Each node tells its router. The routers put the format into their operations, and each group
//     switches to the new rules at the first such operation in its log (package group).
//
// Step 2 is the reason why finalize is more than one write. Suppose that the format became active at
// once, and that an older release was installed on node 3 a moment later. The identity of node 3 would
// not have the new format yet, so the older binary would start, and then halt in the middle of its log.
// With the promise, either the older binary refuses to start, or the finalization waits for node 3.
//
// The steps need no coordinator. After a crash of any or all nodes, the finalization continues by itself.
//
// Invariants
//
//	UP1  A format becomes active only after every node of the cluster has durably promised it.
//	UP2  A node promises only a format that its running binary supports, and only once Begin has
//	     chosen that format or another node has promised it.
//	UP3  Begin changes nothing if it fails.
//	UP4  The active format never decreases.
package upgrade
