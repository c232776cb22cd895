// Package mount says what a node needs of a mount, without depending on FUSE. Package fusemount has the
// implementation, so that a program which embeds a node without a mount links no FUSE code.
//
// A mount can outlive the incarnation of its node, in a live upgrade or a repair:
//
//	Mounter.Mount --> Mount.Pause --> Mount.HandOver --> Mounter.Hold --> Held.Resume
//
// Between HandOver and Hold, the process may execute another binary.
package mount
