// Package btree implements an in-memory copy-on-write B+ tree with byte-string keys.
//
// Snapshots take constant time and share nodes until one side writes to them. Underfull nodes are
// not merged, so a tree that shrinks retains some slack. Slot supports the index's most frequent
// write, a read-modify-write of one value, in a single descent.
//
// Replacing it with github.com/tidwall/btree made index commits 10 to 20% slower. That library
// breaks even only if keys are converted to strings with package unsafe.
//
// # Guarantees
//
//   - A tree modifies in place only the nodes that it created since its last Share or Snapshot.
//   - No node is empty.
package btree
