// Package landmark lets a node or a client notice that its cluster has been rolled back.
//
// Suppose that all machines are restored from snapshots. The cluster then looks as if it had only been
// switched off, and hands out the same versions, views and inode numbers a second time. A client that has
// stayed mounted still has the old inode numbers in its descriptors, and would use other files through them.
// No counter can reveal that, because the cluster soon passes any number that the client remembers.
//
// A Landmark therefore names one operation that all members of its group had persisted. No crash, view
// change or takeover removes such an operation. So if a group's history lacks a landmark, the group has been
// rolled back, however far it has advanced since. These parties keep landmarks and check them:
//
//	who keeps it              of which groups        checked when
//	a router                  those that it uses     it opens a session (package router, RT11)
//	a client or a program     the root group         it connects to a node (package clients, CN8)
//	a node                    its own replicas       it connects to a peer, or is to drop a part of a log
//	                                                 (package shards, G21)
//	the registry              all other groups       a view is to open (package arbiter, AR9)
//
// The operator can give up durable operations on purpose, by forcing a recovery. The registry records when
// that last happened (registry.GivenUp). The absence of an earlier landmark is then no sign of a rollback.
package landmark
