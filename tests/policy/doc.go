// Package policy enforces project conventions that the compiler cannot. Its tests inspect the
// import graph from `go list`, the syntax trees of all files, and the tables in ARCHITECTURE.md and
// docs/dependencies.md.
//
// # Guarantees
//
//   - A package imports only what the row of its directory in ARCHITECTURE.md allows, and follows no
//     forbidden edge. A new edge is a design decision: change the table and explain it in the commit.
//     Do not add one just to make a build pass.
//   - Every third-party module has a reason in docs/dependencies.md.
//   - The pure cores use no I/O, goroutines, clocks, shared memory or randomness. All inputs are
//     arguments and all outputs are values.
//   - Every package has a doc.go. If that numbers invariants, as protocols do, a test cites each of
//     them.
//   - No code branches on the text of an error, only commands exit the process, and only designated
//     packages import unsafe and syscall.
//   - No type has more than 100 methods, with those that it embeds, except for a list that only shrinks.
//   - No two fields of a struct have the same CBOR key.
//   - No file refers to a developer's machine.
//   - Each entry in docs/pitfalls.md names existing tests that would detect it.
package policy
