package namespace

import (
	"dfs/internal/codec"
	"dfs/internal/errs"
	"dfs/internal/ids"
)

// FileFlags are what chattr(1) sets, with the numbers of ioctl_iflags(2).
type FileFlags uint8

// The flags that are kept. Who writes to a file sees to what they say of its contents.
const (
	Immutable  FileFlags = 0x10 // neither its contents change nor its attributes, names and entries
	AppendOnly FileFlags = 0x20 // a file is only appended to, a directory only gets new entries
	NoDump     FileFlags = 0x40 // means something to backups only
	NoAtime    FileFlags = 0x80 // reading leaves the atime alone
	KnownFlags           = Immutable | AppendOnly | NoDump | NoAtime
)

// SetFlags sets the flags of a file or directory. Result: InodeResult.
type SetFlags struct {
	Ino   ids.Ino
	Flags FileFlags
}

// Encode returns the operation's bytes.
func (o SetFlags) Encode() []byte {
	return append(codec.AppendUvarints([]byte{byte(codeSetFlags)}, uint64(o.Ino)), byte(o.Flags))
}

// ChangesFlags says of an encoded operation whether it may change the flags of a file.
func ChangesFlags(op []byte) bool { return len(op) > 0 && code(op[0]) == codeSetFlags }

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

// fixed says that an inode keeps its names and attributes (T10).
func (n *Inode) fixed() bool { return n.Flags&(Immutable|AppendOnly) != 0 }
