// Package ids defines the identifiers of nodes, views, subgroups, inodes and versions. Each is a
// distinct type so that the compiler catches mix-ups.
//
// A cluster is a set of nodes (NodeID). A view (ViewID) lists the current members, and a member's
// index in that list is its Rank. Files and directories are inodes (Ino). Each inode belongs to a
// replicated state machine, a Subgroup. Subgroups with the same replicas share a Group, which is
// one total order of messages. A Version identifies a message in that order.
//
// # Guarantees
//
//   - Zero is not a valid node, view, inode or version; it means "none".
//   - The versions of a group compare in delivery order, across all views.
//   - A Version consists of a view and a sequence number that are both in range; MakeVersion panics
//     otherwise. Ring slots, LSNs and timestamps are separate types.
package ids
