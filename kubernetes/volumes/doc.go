// Package volumes keeps volumes and their snapshots in a directory of dfs. It works through a mount of that directory,
// with the calls that the dfs commands use, and knows nothing of CSI.
//
// All state is in the directory:
//
//	volumes/ID/data       the root of a volume, which has its snapshots
//	volumes/ID            has the quota, the retention rule and, in an extended attribute, the Spec
//	creating/ID           a volume that is not complete yet
//	deleted/ID            a volume that is being removed; it stays, empty, while it has snapshots
//	attached/ID/MACHINE   a directory for each machine that has the volume
//
// A volume's client is confined to data, so a pod reaches neither the limits nor the Spec. A rename completes a
// creation and begins a deletion. So a crash leaves unfinished work only in creating and deleted, where the repeated
// call or a sweep finds it.
//
// The snapshots of this package are protected, which is what keeps a pod from deleting them. Those that a pod takes
// itself go with its volume.
//
// The caller must not run two calls for one volume at the same time. The source of a clone does not count.
package volumes
