// Package posix tests the filesystem as applications see it: with real nodes, three mounts, and
// processes that make system calls as root and as ordinary users. Expected results follow the Linux
// man pages and POSIX.1-2024.
//
// # Structure
//
// An agent is a child process of the test binary that makes system calls on request, as one user
// and on one mount (agent_test.go). Most tests run twice: first on a single mount, then rotating
// through all three, so that each change is immediately observed through another node. Calls on a
// file descriptor always go to the agent that opened it.
//
// By default the cluster has three nodes, which all store everything. With -nodes=5, two of the three
// mounts are on nodes outside the namespace's group, and with -clients all three are on clients.
//
// The package also has a fuzzer that checks random programs against an in-memory model, cache
// coherence stress tests, and drivers for third-party suites, which `make suites` runs; see
// docs/posix.md.
//
// TestDifferential makes the same random calls on the mounts and in a local directory, one at a time,
// and compares the results. TestConcurrentHistories lets such calls race, and checks that they are
// linearizable. TestDifferentialFailures makes writes fail in each way, and TestDifferentialRaces
// reads files that are shrinking, on the same mount or on another.
//
// # Known deviations
//
// exclusions.txt lists each deviation from the man pages with its reason. A test keeps the list
// from growing.
//
// # Guarantees (of the tests)
//
//   - A test leaves no process or mount behind, however it exits.
//   - A fuzzer program is determined by its seed, and is minimized before a failure is reported.
//   - Every exclusion has a reason, and the list does not grow.
package posix
