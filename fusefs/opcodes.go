package fusefs

// Opcodes, notification codes and flags from linux/fuse.h.
const (
	opLookup         = 1
	opForget         = 2
	opGetattr        = 3
	opSetattr        = 4
	opReadlink       = 5
	opMkdir          = 9
	opUnlink         = 10
	opRmdir          = 11
	opRename         = 12
	opOpen           = 14
	opRead           = 15
	opWrite          = 16
	opStatfs         = 17
	opRelease        = 18
	opFsync          = 20
	opGetxattr       = 22
	opListxattr      = 23
	opFlush          = 25
	opInit           = 26
	opOpendir        = 27
	opReaddir        = 28
	opReleasedir     = 29
	opFsyncdir       = 30
	opGetlk          = 31
	opSetlk          = 32
	opSetlkw         = 33
	opInterrupt      = 36
	opDestroy        = 38
	opIoctl          = 39
	opPoll           = 40
	opCreate         = 35
	opBatchForget    = 42
	opFallocate      = 43
	opReaddirplus    = 44
	opLseek          = 46
	opCopyFileRange  = 47
	opStatx          = 52
	notifyInvalInode = 2 // FUSE_NOTIFY_INVAL_INODE
	notifyInvalEntry = 3 // FUSE_NOTIFY_INVAL_ENTRY
	notifyStore      = 4 // FUSE_NOTIFY_STORE
	notifyPrune      = 9 // FUSE_NOTIFY_PRUNE

	interruptBit = 1 // FUSE_INT_REQ_BIT: an INTERRUPT's ID is its target's with this bit set

	expireOnly = 1 // FUSE_EXPIRE_ONLY, a flag of FUSE_NOTIFY_INVAL_ENTRY
)
