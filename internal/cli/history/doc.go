// Package history implements the commands that work with the history of a mount, for the command
// line and for the web page. It has the rights of the calling process: it asks the mount through
// package mountcall, and reads file contents through the mount's historical names.
//
// Functions take a mountcall.Target from mountcall.Resolve, and timestamps from
// mountcall.ResolveTime. The paths in their results are relative to the target's Mount.Dir.
//
// A result names nothing that the caller could not find through the mount's historical names.
//
// # Guarantees
//
//   - A comparison by lines takes only text, and reads at most MaxText bytes of each file.
package history
