package namespace

import (
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/opcode"
)

// FileFlags are the inode flags that chattr(1) sets. The values match ioctl_iflags(2).
type FileFlags uint8

// The supported flags. The writing node enforces their restrictions on file contents.
const (
	Immutable  FileFlags = 0x10 // contents, attributes, links and entries cannot change
	AppendOnly FileFlags = 0x20 // only appends (file) or new entries (directory) are allowed
	NoDump     FileFlags = 0x40 // a hint for backup tools
	NoAtime    FileFlags = 0x80 // reads do not update the atime
	KnownFlags           = Immutable | AppendOnly | NoDump | NoAtime
)

// SetFlags sets the flags of a file or directory. Result: InodeResult.
type SetFlags struct {
	Ino   ids.Ino
	Flags FileFlags
}

// Encode implements Op.
func (o SetFlags) Encode() []byte {
	return append(codec.AppendUvarints([]byte{byte(opcode.SetFlags)}, uint64(o.Ino)), byte(o.Flags))
}

// ChangesFlags reports whether an encoded operation may change a file's flags.
func ChangesFlags(op []byte) bool { return opcode.Of(op) == opcode.SetFlags }

func (o SetFlags) apply(c *change) (errs.Kind, []byte) {
	n := c.inode(o.Ino)
	switch {
	case n == nil:
		return errs.NotFound, nil
	case n.Type() != Regular && !n.IsDir(), o.Flags&^KnownFlags != 0:
		return errs.NotSupported, nil
	}
	n.Flags = o.Flags
	c.touch(n)
	return c.inodeResult(n)
}

// protected reports whether the inode's flags forbid changing its links and attributes (T10).
func (n *Inode) protected() bool { return n.Flags&(Immutable|AppendOnly) != 0 }
