package fusefs

import (
	"encoding/binary"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/state"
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

// Ioctl is ioctl(2). It carries calls (call.go), lists lost ranges, and gets and sets inode flags, for
// which the kernel has already checked the caller's permission.
func (f *filesystem) Ioctl(
	cancel <-chan struct{}, in *fuse.IoctlIn, arg []byte, out *fuse.IoctlOut, reply []byte,
) (code fuse.Status) {
	ctx := f.caller(cancel, &in.InHeader)
	defer f.end(ctx, &code)
	state.WillWait(ctx) // a call reads /proc, and waits for its handler
	switch {
	case in.Cmd == mountcall.IoctlChallenge:
		n, errno := f.calls.challenge(ctx, in, f.handles.get(in.Fh), reply)
		*out = fuse.IoctlOut{Result: int32(n)}
		return fuse.Status(errno)
	case in.Cmd == mountcall.IoctlSend:
		return fuse.Status(f.calls.sendCall(ctx, in, f.handles.get(in.Fh), arg))
	case in.Cmd == mountcall.IoctlReceive:
		n, errno := f.calls.receiveCall(in, reply)
		*out = fuse.IoctlOut{Result: int32(n)}
		return fuse.Status(errno)
	case in.Cmd == mountcall.IoctlLostRanges && len(arg) == mountcall.PageSize && len(reply) == mountcall.PageSize:
		h := f.handles.file(in.Fh)
		if h == nil {
			return fuse.Status(syscall.ENOTTY)
		}
		count, err := f.lostRanges(ctx, h, int64(binary.LittleEndian.Uint64(arg)), reply)
		*out = fuse.IoctlOut{Result: int32(count)}
		return f.toStatus("ioctl", err)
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
		return f.toStatus("ioctl", f.setFlags(ctx, in.NodeId, binary.NativeEndian.Uint32(arg)))
	case in.Cmd == iocSetXFlags && len(arg) >= fsxattrSize:
		flags, known := fromXFlags(binary.NativeEndian.Uint32(arg))
		for _, b := range arg[4:fsxattrSize] { // extent size hints and project ID
			known = known && b == 0
		}
		if !known {
			return f.toStatus("ioctl", errs.NotSupported)
		}
		return f.toStatus("ioctl", f.setFlags(ctx, in.NodeId, uint32(flags)))
	}
	return fuse.Status(syscall.ENOTTY)
}

// lostRanges serves mountcall.IoctlLostRanges, and returns the number of ranges in page.
func (f *filesystem) lostRanges(ctx *state.Caller, h *handle, off int64, page []byte) (int, error) {
	lost, next, err := f.fs.Reads.LostRanges(ctx, h.n.file(), off)
	if err := f.history.CheckContentsRetained(ctx, h.n.Node, err); err != nil {
		return 0, err
	}
	var ranges []mountcall.Range
	for _, part := range lost {
		if len(ranges) == mountcall.MaxLostRanges {
			next = part.Off
			break
		}
		ranges = append(ranges, mountcall.Range(part))
	}
	mountcall.PutLostRanges(page, ranges, next)
	return len(ranges), nil
}

func (f *filesystem) setFlags(ctx *state.Caller, id uint64, flags uint32) error {
	if flags&^uint32(namespace.KnownFlags) != 0 {
		return errs.NotSupported
	}
	if _, err := f.recheckAsChmod(ctx, id); err != nil {
		return err
	}
	p := f.changeInode(ctx, id, func(ino ids.Ino) namespace.Op {
		return namespace.SetFlags{Ino: ino, Flags: namespace.FileFlags(flags)}
	})
	_, err := p.Wait(ctx)
	return err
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
