// Package model holds models of the protocols in Promela, and a test that checks them with Spin
// (Holzmann, The Model Checker SPIN, 1997):
//
//	viewchange.pml   Paxos decides the end of a view (package views)
//	takeover.pml     a view ends while a member takes its group over (package arbiter)
//	handover.pml     a subgroup moves between two groups (packages group, router and rebalance)
//
// The simulators run the real code through random histories. A model leaves most of the code out, but
// Spin visits every history of what remains: here, of three replicas or two groups, with a bounded
// number of ballots, restarts and writes. Nothing ties a model to the code, so a change to one of these
// protocols must change its model too.
//
// A model's opening comment lists its mutants. Each is a preprocessor symbol that breaks one rule. The
// symbol REACH adds an assertion that denies a late and unusual state, so its failure shows that the
// search gets that far.
//
//	make model
//	spin -DLOG_BEFORE_REGISTRY -run takeover.pml && spin -DLOG_BEFORE_REGISTRY -t -p takeover.pml
//
// The second line prints a counterexample. Run it in a copy of this directory, since Spin leaves files.
//
// # Guarantees
//
//   - A complete search of each model finds no error.
//   - Every mutant, and REACH, violates an assertion.
package model
