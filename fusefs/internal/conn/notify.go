package conn

import (
	"encoding/binary"

	"golang.org/x/sys/unix"
)

// notify sends a notification, which may block. After Close it fails with ENODEV, as after an unmount.
func (c *Conn) notify(msg []byte) error {
	if !c.acquire() {
		return unix.ENODEV
	}
	defer c.release()
	_, err := unix.Write(c.fd, msg)
	return err
}

// ExtendSize raises the kernel's cached size of a file to at least size.
//
// Only FUSE_NOTIFY_STORE can do that, but it also stores data in the page cache, which could
// replace the bytes of a write in flight. So the one byte of data is in unreadable memory: the
// kernel updates the size first, then faults and leaves the page alone (fuse_notify_store in
// Linux's fs/fuse/dev.c).
func (c *Conn) ExtendSize(node uint64, size int64) error {
	return c.lockingPages(func() error { return c.storeNothing(node, size) })
}

func (c *Conn) storeNothing(node uint64, size int64) error {
	if !c.acquire() {
		return unix.ENODEV
	}
	defer c.release()
	var msg [outHeaderSize + 24]byte
	binary.NativeEndian.PutUint32(msg[0:], uint32(len(msg)+1))
	binary.NativeEndian.PutUint32(msg[4:], notifyStore)
	binary.NativeEndian.PutUint64(msg[outHeaderSize:], node)
	binary.NativeEndian.PutUint64(msg[outHeaderSize+8:], uint64(size-1))
	binary.NativeEndian.PutUint32(msg[outHeaderSize+16:], 1)
	_, err := unix.Writev(c.fd, [][]byte{msg[:], c.unreadable[:1]})
	if err == unix.EFAULT {
		return nil
	}
	return err
}

// InvalidatePages invalidates a file's attributes and length bytes of its pages from an offset on, or all
// of them if length is 0. The caller must not hold a reader slot, because the kernel may wait for an
// outstanding READ. The stores to those pages have been written out when InvalidatePages returns.
func (c *Conn) InvalidatePages(node uint64, from, length int64) error {
	msg := invalidation(node, from)
	binary.NativeEndian.PutUint64(msg[outHeaderSize+16:], uint64(length))
	err := c.lockingPages(func() error { return c.notify(msg[:]) })
	if err == unix.ENOENT || err == unix.ENODEV { // the inode is not cached, or the mount is gone
		return nil
	}
	if err == nil && c.copiesPages.Load() {
		c.awaitCopiedPages(node, from, length)
	}
	return err
}

// InvalidateAttr invalidates an inode's attributes and ACL without blocking. It reports whether the
// kernel has the inode.
func (c *Conn) InvalidateAttr(node uint64) bool {
	if !c.acquire() {
		return false
	}
	defer c.release()
	msg := invalidation(node, -1)
	return writeDevice(c.fd, msg[:]) != unix.ENOENT
}

// InvalidateEntry makes the kernel look up a name again. If moved is set, the kernel also drops
// everything below the name, including mounts. The call takes the directory's lock, so it can block
// for as long as any operation there.
func (c *Conn) InvalidateEntry(parent uint64, name string, moved bool) {
	msg := make([]byte, outHeaderSize+16, outHeaderSize+16+len(name)+1)
	binary.NativeEndian.PutUint32(msg[0:], uint32(cap(msg)))
	binary.NativeEndian.PutUint32(msg[4:], notifyInvalEntry)
	binary.NativeEndian.PutUint64(msg[outHeaderSize:], parent)
	binary.NativeEndian.PutUint32(msg[outHeaderSize+8:], uint32(len(name)))
	if !moved {
		binary.NativeEndian.PutUint32(msg[outHeaderSize+12:], expireOnly)
	}
	_ = c.notify(append(append(msg, name...), 0)) // ENOENT: the name is not cached
}

// invalidation encodes a FUSE_NOTIFY_INVAL_INODE message for an inode's attributes and, unless
// offset is negative, its pages from offset on.
func invalidation(node uint64, offset int64) (msg [outHeaderSize + 24]byte) {
	binary.NativeEndian.PutUint32(msg[0:], uint32(len(msg)))
	binary.NativeEndian.PutUint32(msg[4:], notifyInvalInode)
	binary.NativeEndian.PutUint64(msg[outHeaderSize:], node)
	binary.NativeEndian.PutUint64(msg[outHeaderSize+8:], uint64(offset))
	return msg
}

// Prune asks the kernel to evict the given inodes if they are unused. It has no effect and returns false
// before Linux 6.18.
func (c *Conn) Prune(nodes []uint64) bool {
	msg := make([]byte, outHeaderSize+16, outHeaderSize+16+8*len(nodes))
	binary.NativeEndian.PutUint32(msg[4:], notifyPrune)
	binary.NativeEndian.PutUint32(msg[outHeaderSize:], uint32(len(nodes)))
	for _, n := range nodes {
		msg = binary.NativeEndian.AppendUint64(msg, n)
	}
	binary.NativeEndian.PutUint32(msg[0:], uint32(len(msg)))
	return c.notify(msg) == nil
}

// InvalidateAllEntries makes the kernel look up every name again. It has no effect and returns false before Linux 6.16.
func (c *Conn) InvalidateAllEntries() bool {
	var msg [outHeaderSize]byte
	binary.NativeEndian.PutUint32(msg[0:], outHeaderSize)
	binary.NativeEndian.PutUint32(msg[4:], notifyIncEpoch)
	return c.notify(msg[:]) == nil
}
