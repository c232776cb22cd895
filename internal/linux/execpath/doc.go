// Package execpath finds the path by which this process was started.
//
// A restart executes whatever that path leads to by then, so a live upgrade must execute the same. os.Executable
// names the running file instead. It follows that file when the operator renames it to keep the old release, and
// it ignores a symbolic link that the operator has pointed at the new release. A reload would then report success
// and stay on the old release, and nobody would notice an installed binary that cannot start.
package execpath
