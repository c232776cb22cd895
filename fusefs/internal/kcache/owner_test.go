package kcache

import (
	"testing"

	"dfs/namespace"
)

// After a change of the owner, only the reply to a SETATTR makes the kernel's owner certain. The kernel
// may ignore other replies, and the mount would then trust a chmod(2) by the former owner.
func TestOwnerIsDoubtfulUntilAccepted(t *testing.T) {
	var owner KernelOwner
	expect := func(when string, uid uint32, want bool) {
		t.Helper()
		if _, certainly := owner.Matches(&namespace.Inode{UID: uid}); certainly != want {
			t.Errorf("%s: the kernel certainly has the owner %d: %v", when, uid, certainly)
		}
	}
	owner.Sent(1, 0)
	expect("after the first reply", 1, true)
	expect("after a remote chown", 2, false)
	owner.Sent(2, 0)
	owner.Sent(2, 0)
	expect("after two replies with the new owner", 2, false)
	owner.Accepted(2, 0)
	expect("after a SETATTR", 2, true)
}
