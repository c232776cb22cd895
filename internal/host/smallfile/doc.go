// Package smallfile writes the small files that the data directories of nodes and clients have in common:
// files that are replaced atomically, files with a checksum, and the files with landmarks.
package smallfile
