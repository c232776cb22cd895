// Package policy enforces project conventions that the compiler cannot. Its tests inspect the
// import graph from `go list`, the syntax trees of all files, and the two tables in ARCHITECTURE.md
// that define P1 and P2.
//
// Invariants
//
//	P1  A package imports only what its row in the floor plan of ARCHITECTURE.md allows, and imports
//	    point to lower layers. A new edge is a design decision: change the table and explain it in
//	    the commit. Do not add one just to make a build pass.
//	P2  A third-party module is imported only by the packages listed for it in the dependency table
//	    of ARCHITECTURE.md.
//	P3  The pure cores use no I/O, goroutines, clocks, shared memory or randomness. All inputs are
//	    arguments and all outputs are values.
//	P4  Every package has a doc.go with numbered invariants, and a test cites each of them.
//	P5  No code branches on the text of an error, only commands exit the process, and only
//	    designated packages import unsafe and syscall.
//	P6  No file refers to a developer's machine.
//	P7  Each entry in docs/pitfalls.md names existing tests that would detect it.
package policy
