// Package releases builds the two binaries for a test of an upgrade.
//
// The older binary is the previous release, from the repository's history, and the newer binary is the
// source tree. The first release has no predecessor. Until there is a second release, the older binary is
// therefore the source tree, and a stand-in plays the next release.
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
