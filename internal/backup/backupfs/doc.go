// Package backupfs presents a backup as a vfs.Store, so that the layers which mount a cluster can mount a backup too,
// read-only and with all of its history.
//
// The mount takes the Store for a single node whose files never change. Names and attributes come from the index of an
// archive.View, and data from the target. The Store adds what a mount keeps in the namespace for itself, such as
// locks (local.go).
//
// Package backup defines the terms, such as chain, round and cut, and has the invariants.
package backupfs
