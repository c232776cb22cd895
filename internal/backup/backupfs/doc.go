// Package backupfs presents a backup as a vfs.Store, so that the layers which mount a cluster can mount a backup too,
// read-only and with all of its history.
//
// The mount takes the Store for a single node whose files never change. Names and attributes come from the index of an
// archive.View, and data from the target. The Store adds what a mount keeps in the namespace for itself, such as
// locks (local.go).
//
// The target is the bucket or directory with the backup. A chain is a full backup and the
// increments after it, the rounds. A moment is the filesystem at one timestamp, and a subgroup is
// the namespace or a data shard. Package backup has the other terms, and the invariants.
package backupfs
