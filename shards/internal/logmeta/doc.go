// Package logmeta keeps what an index records about its log: how far the log is applied, its running
// hash, and where the copies of metadata-only records are. These are meta rows of the index, so they
// commit atomically with the state that they describe, and follow it in a state transfer.
package logmeta
