// Package mount describes the host of a mount: the part of a process that keeps one mount alive while the
// incarnations of a node or a client come and go. Nodes, clients and the mounter for Kubernetes all use the same Host.
// Package fusemount implements Host, so that a program which embeds a node without a mount links no FUSE code.
//
// A mount is served by one incarnation, or held for the next incarnation. Calls on a held mount wait.
//
//	         Mount             Pause, HandOver, Hold; or Abandon
//	none ------------> served -----------------------------------> held
//	  |                   ^----------------- Resume -----------------^
//	  +-------------------------------- Reserve ---------------------+
//
// Between HandOver and Hold, the process may execute another binary.
//
// # What survives
//
// In all of these cases the kernel keeps the same mount, so bind mounts, containers and working directories keep
// working:
//
//	                                             open files and locks    calls meanwhile
//	a live upgrade, a remount or a repair        stay valid              wait
//	the incarnation is fenced                    fail                    wait
//	the process dies, and a keeper restarts it   fail                    wait
//	the process dies without a keeper            fail                    fail with ENOTCONN
//
// Calls fail in the last case because nobody knows whether the process will be started again. Package watchdog has the
// two processes that keep the connection open after a death.
package mount
