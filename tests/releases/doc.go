// Package releases builds the two binaries for a test of an upgrade.
//
// The older binary is the latest release, from the repository's history, and the newer binary is the
// source tree. As long as the tree has the number of that release, a stand-in plays the next release.
// Before the first release, the older binary is the source tree.
//
// The stand-in is the source tree with testdata/next.patch, which adds a data format. In that format,
// a new symlink has the mode 0755 instead of 0777, and the operation Init has a further field. The patch
// is also the example in CONTRIBUTING.md. It is applied with go build -overlay, so the tree is never modified.
//
// # Guarantees
//
//   - The two binaries have different releases.
//   - The patch fits the tree. TestPatchFits fails otherwise, and runs with every go test.
package releases
