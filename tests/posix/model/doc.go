// Package model provides a deliberately naive in-memory filesystem and a generator of random
// programs. A real filesystem must return the same results as the model. Package posix runs the
// programs on three mounts, and package fusefs runs them without a kernel.
//
// A Step is one call, made as root on one of three nodes, on a short path or an open file. Its
// Answer is an errno or, for queries, a text. Minimize shrinks a failing program, and
// Program.String and Parse save and restore it as a regression test.
//
// Symbolic links always dangle, so the model never has to follow one.
//
// # Guarantees
//
//   - A program is determined by its seed and length.
//   - Parse is the inverse of Program.String.
//   - The result of Minimize fails, and passes if any one step is removed.
package model
