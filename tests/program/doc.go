// Package program provides the dfs binary for end-to-end tests.
//
// # Guarantees
//
//   - The binary is built from the tree under test, unless the environment variable DFS_BINARY names
//     one.
package program
