// Package mutants implements mutation testing: it injects known bugs, one at a time, and checks
// that a test fails for each. This shows that the simulator and the other tests can detect real
// bugs.
//
// A mutant is one or more text replacements inside function bodies. Each affected function is
// compiled with one mutated copy per mutant, and dispatches to the copy selected by DFS_MUTANT
// (weave.go). Each test package is therefore compiled only once, with -overlay, and the source tree
// is never modified. The table (table.go) names the tests that must catch each mutant, usually the
// simulator.
//
//	make mutants
//	go test ./tests/mutants -run 'TestMutantsAreCaught/trim' -v -args -all
//
// The simulator first tries the seed in testdata/seeds.json that last caught the mutant, and then
// searches from seed 1. A change to a protocol changes what each seed does, which costs only time.
// To record the seeds again:
//
//	go test ./tests/mutants -timeout 60m -args -all -update
//
// To add a mutant, pick a line that a guarantee depends on and a plausible mistake in it:
//
//	one("what the bug does", simulation, "path/file.go", "old text", "new text")
//
// The old text must occur exactly once in the file; extend it, across lines if necessary, until it
// does. The new text must compile, so write "_ = name" for a variable that becomes unused. If two
// safeguards cover the same case, disable both in one mutant. If the mutant survives 400 seeds,
// work out which history would expose it, and make the faults or the workload of tests/sim produce
// that history more often. If it needs input that no healthy cluster produces, assign it to a unit
// test, as in "./versionlog TestTornAtEveryWord".
//
// TestTableFitsTheCode runs in every `go test` and fails when an old text no longer matches.
// Rewrite the mutant for the new code. If it is no longer a bug, explain why in the commit that
// removes it.
//
// # Guarantees
//
//   - Every old text occurs exactly once in its file, and the mutant compiles.
//   - Every mutant causes a test failure. Timeouts, build failures and killed processes do not count.
//   - The test or the seed that has failed passes with no mutant active.
package mutants
