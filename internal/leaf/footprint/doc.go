// Package footprint describes which inodes and names an operation reads and changes. The state machines of
// the namespace and of file contents give each of their operations a footprint, so that caches, access
// checks and the change feed need not know the operations.
package footprint
