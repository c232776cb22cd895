package kcache

import (
	"context"
	"sync"

	"dfs/namespace"
)

// KernelOwner tracks which user and group the kernel believes an inode has.
//
// The kernel checks chmod(2) and the like against its cached owner, even if the attributes have
// expired (setattr_prepare in Linux's fs/attr.c). So after a chown on another mount, this kernel
// would still let the former owner change the mode, and an invalidation does not help. The handler
// of a SETATTR asks Matches whether it can trust the kernel's check. A reply with the new owner is
// no proof, because the kernel may have ignored that reply.
type KernelOwner struct {
	mu       sync.Mutex
	uid, gid uint32 // in the latest reply
	sent     bool   // there has been a reply
	doubtful bool   // the kernel may still have an earlier owner
	changed  bool   // since the last call of Cache.GiveOwner
}

// Sent must be called for every reply with attributes.
func (o *KernelOwner) Sent(uid, gid uint32) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.sent && (o.uid != uid || o.gid != gid) {
		o.doubtful = true
		o.changed = true
	}
	o.uid = uid
	o.gid = gid
	o.sent = true
}

// Accepted records the reply to a SETATTR, which the kernel never ignores.
func (o *KernelOwner) Accepted(uid, gid uint32) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.uid = uid
	o.gid = gid
	o.sent = true
	o.doubtful = false
	o.changed = false
}

// Doubt records that the kernel may have any owner.
func (o *KernelOwner) Doubt() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.doubtful = true
}

// Matches reports whether the kernel has an inode's user and group.
func (o *KernelOwner) Matches(inode *namespace.Inode) (probably, certainly bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	same := o.sent && o.uid == inode.UID && o.gid == inode.GID
	return same || !o.sent, same && !o.doubtful
}

// GiveOwner must be called before the reply to a LOOKUP of a regular file, after KernelOwner.Sent.
// If the owner has changed, GiveOwner tells the kernel by a revalidation. While another mount
// writes to the file, the kernel often ignores the reply to the LOOKUP. The kernel would then
// refuse the new owner's chmod(2) without a request.
func (c *Cache) GiveOwner(ctx context.Context, n *Inode) {
	n.Owner.mu.Lock()
	changed := n.Owner.changed
	n.Owner.changed = false
	n.Owner.mu.Unlock()
	// Opening by name takes the lock of the root directory, which the caller may hold.
	if !changed || c.pages.revalidator.byName.Load() {
		return
	}
	n.mutableFile()
	// A revalidation that is already in progress may have read the old owner, so a second may be
	// needed.
	for range 2 {
		if r, started := c.pages.revalidator.join(n); !r.wait(ctx, revalidateTimeout) || started {
			return
		}
	}
}
