// Package golden finds and writes the files that record a release, and checks encodings against them.
// Package fixtures describes those files.
//
// A package with a hand-written encoding lists samples of its values in a test named TestGolden...:
//
//	golden.Check(t, "mux-messages", samples, encode, decode)
//
// `make fixtures` records the bytes of the samples for the release of the tree. From that release on,
// the test needs a sample for each of those byte strings. So add samples, and never change one.
//
// # Guarantees
//
//   - Check passes only if each byte string of each release is the encoding of a sample, and decodes
//     to that sample.
//   - Record never changes the files of a final release.
package golden
