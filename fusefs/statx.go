package fusefs

import (
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// Statx is statx(2). The kernel sends it only if the caller wants the birth time, and GETATTR
// otherwise.
func (f *filesystem) Statx(cancel <-chan struct{}, in *fuse.StatxIn, out *fuse.StatxOut) fuse.Status {
	n, err := f.node(in.NodeId)
	if err != nil {
		return f.toStatus("statx", err)
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer ctx.End()
	var a fuse.Attr
	inode, err := f.attr(ctx, n, &a)
	if err != nil {
		return f.toStatus("statx", err)
	}
	if !n.live() {
		valid, err := f.authorizeStat(ctx, n, &a)
		if err != nil {
			return f.toStatus("statx", err)
		}
		out.SetTimeout(valid)
	}
	fillStatx(&a, &out.Statx)
	if inode.Btime != 0 {
		out.Mask |= unix.STATX_BTIME
		out.Btime.Sec, out.Btime.Nsec = splitTime(inode.Btime)
	}
	return fuse.OK
}

// fillStatx converts attributes to the form of statx(2).
func fillStatx(a *fuse.Attr, out *fuse.Statx) {
	out.Mask = unix.STATX_BASIC_STATS
	out.Ino, out.Size, out.Blocks, out.Blksize = a.Ino, a.Size, a.Blocks, a.Blksize
	out.Mode, out.Nlink, out.Uid, out.Gid = uint16(a.Mode), a.Nlink, a.Uid, a.Gid
	out.RdevMajor, out.RdevMinor = unix.Major(uint64(a.Rdev)), unix.Minor(uint64(a.Rdev))
	out.Atime = fuse.SxTime{Sec: a.Atime, Nsec: a.Atimensec}
	out.Mtime = fuse.SxTime{Sec: a.Mtime, Nsec: a.Mtimensec}
	out.Ctime = fuse.SxTime{Sec: a.Ctime, Nsec: a.Ctimensec}
}
