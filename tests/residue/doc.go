// Package residue searches data directories for bytes that should have been erased. It knows nothing
// of their formats but that they may hold zstd frames, so it also finds what dfs has lost track of.
//
// # Guarantees
//
//   - Find sees text that is compressed as well as text that is not.
package residue
