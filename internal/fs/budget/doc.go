// Package budget keeps history within its space budgets. It does no I/O of its own.
//
// The leader of the namespace's group takes a Census, to which the owners of the data shards
// contribute (Survey). Census.Plan turns the result into retain.Trim and retain.Refuse
// operations. A census is an estimate that only the leader acts on. The operations name inodes and
// timestamps, so every replica applies them alike. Each replica's garbage collector then asks a
// retain.Filter which index rows are still needed. A Throttle slows writers that replace data faster
// than these steps can return the space.
//
// A budget is divided by max-min fairness (Bertsekas and Gallager, Data Networks, section 6.5.2):
// among producers, then among the file owners of a producer, then among the sources of an owner. A
// source is an existing inode, or everything that was deleted from one existing directory. A source
// that exceeds its share loses its oldest versions. The budget of a quota is divided likewise among its own
// files and the quotas inside it.
//
// Invariants
//
//	BU1  a producer, owner or source that is within its share loses nothing.
//	BU2  no plan changes what a snapshot shows, or the result of a read that retain.Rules allows.
//	BU3  a producer is refused only while what cannot be thinned exceeds a budget.
//	BU4  a plan discards no version that was current after the cutoff of its census.
package budget
