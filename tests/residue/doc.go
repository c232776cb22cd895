// Package residue searches data directories for bytes that should have been erased. It knows nothing
// of their formats but that they may hold zstd frames, so it also finds what dfs has lost track of.
package residue
