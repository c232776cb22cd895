// Package memlimit applies the memory setting of a node or a client to the Go runtime, and reports what the
// process uses.
package memlimit
