// Package placement decides which groups exist, on which disks of which nodes their replicas are, and
// which group serves each subgroup.
//
// Plan is a pure function from a Layout and the state of the cluster to the next Layout. It uses
// few replica sets (Cidon et al., Copysets, ATC 2013), so that a disk is in a handful of groups
// however large the cluster is. A Map is the result as a mount needs it: routes and free space.
// Site.Fit assigns all shards at once, for the restore of a backup.
//
// Invariants
//
//	PL3  A cluster with no more nodes than replicas has one group, if each node has one disk. It keeps
//	     that group when it grows, so only the share of a new node moves.
//	PL4  With unchanged inputs, planning reaches a layout that it no longer changes. There each
//	     group has the wanted replicas, spread over the zones and machines. A node with one disk
//	     among others like it is in at most four data groups.
//	PL5  A subgroup is in at most one active move, and never moves into a group that still has to
//	     drop a copy of it. A group that owns a subgroup is never deleted.
//	PL6  The destination of a move becomes the owner only with a complete copy. A move that may have
//	     sealed its source ends only when one of its groups serves the subgroups, or their owner is
//	     gone.
//	PL7  Data is assigned only to disks that have room for it.
//	PL8  A group whose replicas are all lost keeps them, because only they have its data. Its
//	     shards start empty elsewhere only once all of them have been removed from the cluster or
//	     abandoned with their disks, and so have its former replicas.
//	PL9  No move waits for a group that has been removed, and no sealed source waits for a destination
//	     that is down. A move is not reverted to a source that is down as well, unless the destination
//	     has been removed.
//	PL10 In a cluster of twelve nodes or more, the namespace has a group without data shards. It keeps
//	     that group down to nine nodes, including lost ones. The group takes no disk away from the
//	     data groups.
package placement
