// Package diagnostics makes the part of one node or client in the archive of dfs debug bundle.
//
// Users attach that archive to bug reports, so the archive must have no keys, tokens or file contents.
// Two rules keep those out. A process applies both rules before anything leaves the process.
//
// First, the process copies neither its memory, nor its environment, nor its command line, nor any file
// but its log. The settings are the parsed ones, and config.Config has no field for a secret. A profile
// of Go has only the names of functions, and counts.
//
// Second, all text passes through Redact. dfs puts no secret into its log or its status, but errors quote
// what they could not use: a token that was given in place of a name, or the bytes of a damaged record.
// Redact goes by the shape of the text, so it also covers messages that are added later.
//
// The names of files, machines and buckets stay, because few faults can be understood without them.
package diagnostics
