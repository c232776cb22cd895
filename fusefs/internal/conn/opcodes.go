package conn

// Opcodes, notification codes and flags from linux/fuse.h.
const (
	OpLookup         = 1
	OpForget         = 2
	OpGetattr        = 3
	OpSetattr        = 4
	OpReadlink       = 5
	OpMkdir          = 9
	OpUnlink         = 10
	OpRmdir          = 11
	OpRename         = 12
	OpOpen           = 14
	OpRead           = 15
	OpWrite          = 16
	OpStatfs         = 17
	OpRelease        = 18
	OpFsync          = 20
	OpGetxattr       = 22
	OpListxattr      = 23
	OpFlush          = 25
	OpInit           = 26
	OpOpendir        = 27
	OpReaddir        = 28
	OpReleasedir     = 29
	OpFsyncdir       = 30
	OpGetlk          = 31
	OpSetlk          = 32
	OpSetlkw         = 33
	OpInterrupt      = 36
	OpDestroy        = 38
	OpIoctl          = 39
	OpPoll           = 40
	OpCreate         = 35
	OpNotifyReply    = 41
	OpBatchForget    = 42
	OpFallocate      = 43
	OpReaddirplus    = 44
	OpLseek          = 46
	OpCopyFileRange  = 47
	OpSyncfs         = 50
	OpStatx          = 52
	notifyInvalInode = 2 // FUSE_NOTIFY_INVAL_INODE
	notifyInvalEntry = 3 // FUSE_NOTIFY_INVAL_ENTRY
	notifyStore      = 4 // FUSE_NOTIFY_STORE
	notifyRetrieve   = 5 // FUSE_NOTIFY_RETRIEVE
	notifyIncEpoch   = 8 // FUSE_NOTIFY_INC_EPOCH
	notifyPrune      = 9 // FUSE_NOTIFY_PRUNE

	interruptBit = 1 // FUSE_INT_REQ_BIT: an INTERRUPT's ID is its target's with this bit set

	expireOnly = 1 // FUSE_EXPIRE_ONLY, a flag of FUSE_NOTIFY_INVAL_ENTRY
)

// IsInterruptible reports whether a kind of request may fail with EINTR until it has submitted an operation.
// A READ that fills the page cache must not, because a page fault would turn the error into SIGBUS. Changes
// of names need not: they wait in the LOOKUP that precedes them.
func IsInterruptible(opcode uint32) bool {
	switch opcode {
	case OpLookup, OpGetattr, OpStatx, OpReadlink, OpGetxattr, OpListxattr, OpOpendir, OpReaddir, OpReaddirplus,
		OpOpen, OpLseek, OpWrite, OpSetattr, OpFallocate, OpCopyFileRange, OpFlush, OpFsync, OpFsyncdir,
		OpSyncfs, OpGetlk, OpSetlk, OpSetlkw:
		return true
	}
	return false
}
