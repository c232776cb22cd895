// Package testenv gives tests random seeds and free ports, hides threads from mounts, and checks
// prerequisites. It reads two environment variables:
//
//	DFS_SEED     a decimal uint64 that replaces the seeds of a test; make sets it from SEED
//	DFS_NO_SKIP  if not empty, a missing prerequisite fails the test; .ci/run sets it
//
// A seed replays a simulated test exactly. In a test of real processes it repeats the choice of
// faults and operations, but not their timing. A test whose only seed is a constant does not need
// this package: every run is a replay.
//
// # Guarantees
//
//   - a failing test prints its seed, and makes the same choices when DFS_SEED has that value.
//   - with DFS_NO_SKIP, no test is skipped for lack of a program, privilege or kernel feature.
package testenv
