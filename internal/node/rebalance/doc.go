// Package rebalance carries out the plans of package placement on a running node.
//
// Every node publishes its NodeRecord in the registry and keeps its router's routes current. The
// leader of the root group plans. The first running member of a group performs that group's part of
// each move. All state is in the registry, so any node can take over at any point.
//
// The decisions are methods of State, which does no I/O. A Controller runs them on a
// tasks.Scheduler, also in tests/sim/groups.
//
// A forced recovery (dfs node recover) may turn the registry back further than the other groups, because a node
// can drop out of the root group and stay in those. The layout may then name an owner that has dropped a subgroup,
// and the planner would delete the group with the last copy as empty. The survivors therefore bring the registry
// up to date from their replicas, in this order:
//
//  1. Each survivor amends the records of the groups with the views that its replicas know, and then publishes
//     its NodeRecord. No replica starts until all have (Controller.AwaitRecords).
//  2. The groups form views, and say which subgroups they have. Each subgroup goes to the group with its latest
//     copy (Controller.Reconcile).
//  3. The node restores the IDs, incarnations and fences that the groups have seen. Only then does it serve
//     clients and admit nodes.
//
// Invariants
//
//	RB2  A node counts as lost only after it has been outside the root group's view for the
//	     configured delay.
//	RB3  The leader waits for the records and disk reports of all running nodes before it plans, but
//	     for none longer than PlanDeadline. A longer wait is in the log and in the verdict.
//	RB4  Each step of a move follows the phase in the registry that allows it. So the source seals only
//	     when someone will finish or revert the move, the destination serves only once the registry
//	     names it, and the source drops its copy only once the destination serves.
//	RB5  After a forced recovery, the groups' own record of a move outranks the layout. A survivor plans,
//	     moves and rewinds nothing until each subgroup belongs to the group with its latest complete copy.
package rebalance
