package fusefs

import (
	"context"
	"encoding/binary"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/internal/api/mountcall"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// The flags of chattr(1) come in two forms, see ioctl_iflags(2) and ioctl_fsgetxattr(2).
const (
	iocGetFlags   = 0x80086601 // FS_IOC_GETFLAGS: a uint32
	iocSetFlags   = 0x40086602
	iocGetXFlags  = 0x801c581f // FS_IOC_FSGETXATTR: a struct fsxattr, which starts with FS_XFLAG bits
	iocSetXFlags  = 0x401c5820
	fsxattrSize   = 28
	xflagNoAtime  = 0x40
	xflagNoDump   = 0x80
	xflagsShifted = uint32(namespace.Immutable|namespace.AppendOnly) >> 1
)

// Ioctl is ioctl(2). It carries calls (call.go), and gets and sets inode flags, for which the
// kernel has already checked the caller's permission.
func (f *filesystem) Ioctl(
	cancel <-chan struct{}, in *fuse.IoctlIn, arg []byte, out *fuse.IoctlOut, reply []byte,
) fuse.Status {
	ctx := f.caller(cancel, &in.InHeader)
	defer ctx.End()
	switch {
	case in.Cmd == mountcall.IoctlSend:
		return fuse.Status(f.sendCall(in, arg))
	case in.Cmd == mountcall.IoctlReceive:
		n, errno := f.receiveCall(in, reply)
		*out = fuse.IoctlOut{Result: int32(n)}
		return fuse.Status(errno)
	case in.Cmd == iocGetFlags && len(reply) >= 4, in.Cmd == iocGetXFlags && len(reply) >= fsxattrSize:
		n, err := f.node(in.NodeId)
		if err != nil {
			return f.toStatus("ioctl", err)
		}
		var a fuse.Attr
		inode, err := f.attr(ctx, n, &a)
		flags := uint32(inode.Flags)
		if in.Cmd == iocGetXFlags {
			flags = toXFlags(inode.Flags)
		}
		clear(reply)
		binary.NativeEndian.PutUint32(reply, flags)
		return f.toStatus("ioctl", err)
	case in.Cmd == iocSetFlags && len(arg) >= 4:
		return f.toStatus("ioctl", f.setFlags(cancel, in, binary.NativeEndian.Uint32(arg)))
	case in.Cmd == iocSetXFlags && len(arg) >= fsxattrSize:
		flags, known := fromXFlags(binary.NativeEndian.Uint32(arg))
		for _, b := range arg[4:fsxattrSize] { // extent size hints and project ID
			known = known && b == 0
		}
		if !known {
			return f.toStatus("ioctl", errs.NotSupported)
		}
		return f.toStatus("ioctl", f.setFlags(cancel, in, uint32(flags)))
	}
	return fuse.Status(syscall.ENOTTY)
}

func (f *filesystem) setFlags(cancel <-chan struct{}, in *fuse.IoctlIn, flags uint32) error {
	if flags&^uint32(namespace.KnownFlags) != 0 {
		return errs.NotSupported
	}
	return f.changeInode(cancel, &in.InHeader, func(ino ids.Ino) []byte {
		return namespace.SetFlags{Ino: ino, Flags: namespace.FileFlags(flags)}.Encode()
	})
}

func toXFlags(flags namespace.FileFlags) uint32 {
	x := uint32(flags) >> 1 & xflagsShifted
	if flags&namespace.NoAtime != 0 {
		x |= xflagNoAtime
	}
	if flags&namespace.NoDump != 0 {
		x |= xflagNoDump
	}
	return x
}

func fromXFlags(x uint32) (flags namespace.FileFlags, known bool) {
	flags = namespace.FileFlags(x & xflagsShifted << 1)
	if x&xflagNoAtime != 0 {
		flags |= namespace.NoAtime
	}
	if x&xflagNoDump != 0 {
		flags |= namespace.NoDump
	}
	return flags, toXFlags(flags) == x
}

// mayOpen fails if a file's inode flags forbid opening it with the open(2) flags how.
func mayOpen(inode *namespace.Inode, how uint32) error {
	truncates := how&syscall.O_TRUNC != 0
	switch {
	case !isWritable(how) && !truncates:
	case inode.Flags&namespace.Immutable != 0:
		return errs.New(errs.NotPermitted, "the file is immutable")
	case inode.Flags&namespace.AppendOnly != 0 && (truncates || how&syscall.O_APPEND == 0):
		return errs.New(errs.NotPermitted, "the file is append-only")
	}
	return nil
}

// maySet fails if a file's inode flags forbid the requested change of size or times. The namespace
// checks the other attributes itself.
func maySet(inode *namespace.Inode, valid uint32) error {
	const now = fuse.FATTR_ATIME_NOW | fuse.FATTR_MTIME_NOW
	times := valid & (fuse.FATTR_ATIME | fuse.FATTR_MTIME | now)
	given := valid&fuse.FATTR_ATIME != 0 && valid&fuse.FATTR_ATIME_NOW == 0 ||
		valid&fuse.FATTR_MTIME != 0 && valid&fuse.FATTR_MTIME_NOW == 0
	switch {
	case inode.Flags&namespace.Immutable != 0 && (times != 0 || valid&fuse.FATTR_SIZE != 0):
		return errs.New(errs.NotPermitted, "the file is immutable")
	case inode.Flags&namespace.AppendOnly != 0 && (given || valid&fuse.FATTR_SIZE != 0):
		return errs.New(errs.NotPermitted, "the file is append-only")
	}
	return nil
}

// mayOverwrite fails if the file is append-only. The kernel does not know that flag, so it lets a
// process that opened the file for appending clear O_APPEND or punch holes.
func (f *filesystem) mayOverwrite(ctx context.Context, h *handle) error {
	if h.flags&syscall.O_APPEND == 0 {
		return nil // opened before the flag was set, if it is
	}
	r, err := f.reads.Latest(ctx, ids.Namespace)
	if err != nil {
		return err
	}
	inode, err := f.reads.Stat(ctx, r, h.n.ino)
	if err != nil {
		return staleIfMissing(h.n, err)
	}
	if inode.Flags&namespace.AppendOnly != 0 {
		return errs.New(errs.NotPermitted, "the file is append-only")
	}
	return nil
}

// mayChange fails if the file became immutable after it was opened, or if its producer has exceeded
// a history budget. It also refreshes the file's quota ID. Success is cached until flags or quotas
// change.
func (f *filesystem) mayChange(ctx context.Context, h *handle) error {
	changes := f.ruleChanges.Load()
	if h.ruleChanges.Load() == changes {
		return nil
	}
	r, err := f.reads.Newest(ctx)
	if err != nil {
		return err
	}
	inode, err := f.reads.Stat(ctx, r, h.n.ino)
	if err != nil {
		return staleIfMissing(h.n, err)
	}
	h.n.quota.Store(uint64(inode.Quota))
	if inode.Flags&namespace.Immutable != 0 {
		return errs.New(errs.NotPermitted, "the file is immutable")
	}
	if err := f.reads.checkBudget(ctx, r, inode); err != nil {
		return err
	}
	h.ruleChanges.Store(changes)
	return nil
}

// checkBudget fails with errs.OverQuota if the producer of a file has exceeded its history budget.
func (sr *stateReader) checkBudget(ctx context.Context, r index.Reader, inode namespace.Inode) error {
	return sr.Check(ctx, func() error {
		if namespace.Refused(r, &inode) {
			return errs.New(errs.OverQuota, "the history budget is exceeded")
		}
		return nil
	})
}

// precheckRules spares a new handle's first write the read in mayChange, which may be a round trip.
// changes is the value of f.ruleChanges from before inode was read.
func (f *filesystem) precheckRules(ctx context.Context, h *handle, changes uint64, inode *namespace.Inode) {
	if inode.Flags&namespace.Immutable == 0 && f.reads.checkBudget(ctx, f.store.Applied(ids.Namespace), *inode) == nil {
		h.ruleChanges.Store(changes)
	}
}

// loadRefusals makes mayChange check each handle if a producer was refused before the mount began.
// A remote namespace reports a refusal only after such a check.
func (f *filesystem) loadRefusals() {
	if !f.store.Local() {
		f.ruleChanges.Add(1)
		return
	}
	namespace.Producers(f.store.Applied(ids.Namespace), func(_ namespace.Producer, s namespace.ProducerState) {
		if s.Refused {
			f.ruleChanges.Add(1)
		}
	})
}
