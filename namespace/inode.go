package namespace

import (
	"cmp"
	"encoding/binary"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// Type is a file type: the S_IFMT bits of st_mode shifted right, equal to d_type in readdir(3).
type Type uint8

// File types.
const (
	Fifo      Type = 1
	CharDev   Type = 2
	Directory Type = 4
	BlockDev  Type = 6
	Regular   Type = 8
	Symlink   Type = 10
	Socket    Type = 12
)

// Mode bits, as in inode(7). They are defined here because they are part of the record format.
const (
	ModeType   = 0o170000 // the type; Type(mode >> 12)
	ModePerm   = 0o007777 // the bits that chmod can change
	ModeSetuid = 0o004000
	ModeSetgid = 0o002000
	ModeSticky = 0o001000

	modeGroupExec = 0o000010
	typeShift     = 12
)

// valid reports whether t is one of the types above.
func (t Type) valid() bool {
	switch t {
	case Fifo, CharDev, Directory, BlockDev, Regular, Symlink, Socket:
		return true
	}
	return false
}

// Mode returns the type bits of st_mode.
func (t Type) Mode() uint32 { return uint32(t) << typeShift }

// Inode holds the metadata of a file of any type. Times are nanoseconds since the Unix epoch.
//
// Package contents owns the size, atime and mtime of a regular file. The times stored here apply
// until package contents sets its own, and the effective ctime is the later of the two.
type Inode struct {
	Mode                       uint32
	UID, GID                   uint32
	Nlink                      uint32 // directories: 2 + subdirectories; 0 for an orphan
	Rdev                       uint32 // device number of a CharDev or BlockDev
	Atime, Mtime, Ctime, Btime int64
	XattrBytes                 uint32 // total length of the xattr names, each with a trailing NUL
	Flags                      FileFlags
	Quota                      ids.Quota // quota that the inode is charged to; see GetQuota
	Linkable                   bool      // created by Tmpfile and still eligible for its first Link
	// Parent is a directory's parent; the root is its own parent. For other types, Parent is the
	// directory into which a Rename last moved the inode, or 0.
	Parent ids.Ino
	// Home is the directory in which a non-directory was created. The leases on Home cover the
	// inode, wherever its links are. Home never changes, so a mount that caches a file as a/f and a
	// mount that writes the file as b/g always meet at the same lease.
	Home    ids.Ino
	Entries uint64     // number of entries in a Directory
	Target  string     // target of a Symlink
	Author  ids.Author // of the operation that last set Ctime

	Relinked bool // Link has added a name, so the names may be in neither Parent nor Home
	// CtimeCalled and BtimeCalled are the times of the system calls, if the operations that set
	// Ctime and Btime were queued, and otherwise 0. Ctime and Btime must remain the timestamps of
	// the operations, because history uses them to find versions.
	CtimeCalled, BtimeCalled int64
}

// ChangeTime returns the ctime for stat(2). For a queued operation, that is the time of the call.
// The mount has to show a ctime before the operation gets its timestamp. If the ctime changed once
// the batch was applied, programs such as git and tar would conclude that the file had changed.
func (n *Inode) ChangeTime() int64 { return cmp.Or(n.CtimeCalled, n.Ctime) }

// BirthTime is like ChangeTime for the btime.
func (n *Inode) BirthTime() int64 { return cmp.Or(n.BtimeCalled, n.Btime) }

// Type returns the file type.
func (n *Inode) Type() Type { return Type(n.Mode & ModeType >> typeShift) }

// IsDir reports whether the inode is a directory.
func (n *Inode) IsDir() bool { return n.Type() == Directory }

// The first byte of a record is inodeFormat, plus these flags.
const (
	inodeFormat    = 1
	formatRelinked = 0x20
	formatCtime    = 0x40 // CtimeCalled follows the other fields
	formatBtime    = 0x80 // BtimeCalled ends the record
)

// Record flags, which share a byte with the FileFlags.
const (
	flagLinkable = 1
	flagQuota    = 2 // a quota follows
	flagMoved    = 4 // not a directory, and Parent follows Home
	flagAuthor   = 8 // the author follows Home and Parent
)

// Encode returns the inode's record. See the package comment for the layout.
func (n *Inode) Encode() []byte {
	b := make([]byte, 0, 56+len(n.Target))
	b = append(b, inodeFormat)
	flags := byte(n.Flags)
	if n.Linkable {
		flags |= flagLinkable
	}
	if n.Author.Node != 0 {
		flags |= flagAuthor
	}
	moved := !n.IsDir() && n.Parent != 0
	if moved {
		flags |= flagMoved
	}
	if n.Quota != 0 {
		b = binary.AppendUvarint(append(b, flags|flagQuota), uint64(n.Quota))
	} else {
		b = append(b, flags)
	}
	for _, v := range [...]uint32{n.Mode, n.UID, n.GID, n.Nlink, n.XattrBytes} {
		b = binary.AppendUvarint(b, uint64(v))
	}
	b = binary.AppendVarint(b, n.Btime)
	for _, t := range [...]int64{n.Atime, n.Mtime, n.Ctime} {
		b = binary.AppendVarint(b, t-n.Btime)
	}
	switch n.Type() {
	case Directory:
		b = binary.AppendUvarint(b, uint64(n.Parent))
		b = binary.AppendUvarint(b, n.Entries)
	case CharDev, BlockDev:
		b = binary.AppendUvarint(b, uint64(n.Rdev))
	case Symlink:
		b = codec.AppendBytes(b, n.Target)
	}
	if !n.IsDir() {
		b = binary.AppendUvarint(b, uint64(n.Home))
	}
	if moved {
		b = binary.AppendUvarint(b, uint64(n.Parent))
	}
	if n.Author.Node != 0 {
		b = appendAuthor(b, n.Author)
	}
	return n.appendFormatFlags(b)
}

func (n *Inode) appendFormatFlags(b []byte) []byte {
	if n.Relinked {
		b[0] |= formatRelinked
	}
	if n.CtimeCalled != 0 {
		b[0] |= formatCtime
		b = binary.AppendVarint(b, n.CtimeCalled-n.Ctime)
	}
	if n.BtimeCalled != 0 {
		b[0] |= formatBtime
		b = binary.AppendVarint(b, n.BtimeCalled-n.Btime)
	}
	return b
}

// called decodes CtimeCalled or BtimeCalled, which is stored relative to timestamp. It returns 0
// unless the field is present.
func (d *decoder) called(present bool, timestamp int64) (t int64) {
	if present {
		t = timestamp + d.Varint()
		d.Require(t != 0)
	}
	return t
}

// DecodeInode parses an inode's record. It fails with errs.Corrupt.
func DecodeInode(b []byte) (Inode, error) {
	d := decoder{codec.NewDecoder(b)}
	n := d.inode()
	if !d.Done() {
		return Inode{}, errs.New(errs.Corrupt, "malformed inode record %x", b)
	}
	return n, nil
}

func (d *decoder) inode() Inode {
	var n Inode
	format := d.Byte()
	if format&^(formatRelinked|formatCtime|formatBtime) != inodeFormat {
		d.Require(false)
		return n
	}
	flags := d.Byte()
	n.Linkable = flags&flagLinkable != 0
	n.Flags = FileFlags(flags) & KnownFlags
	if flags&flagQuota != 0 {
		n.Quota = ids.Quota(d.Uvarint())
		d.Require(n.Quota != 0)
	}
	d.Require(flags&^(flagLinkable|flagQuota|flagMoved|flagAuthor|byte(KnownFlags)) == 0)
	n.Mode = d.Uint32()
	n.UID = d.Uint32()
	n.GID = d.Uint32()
	n.Nlink = d.Uint32()
	n.XattrBytes = d.Uint32()
	n.Btime = d.Varint()
	n.Atime = n.Btime + d.Varint()
	n.Mtime = n.Btime + d.Varint()
	n.Ctime = n.Btime + d.Varint()
	switch t := n.Type(); t {
	case Directory:
		n.Parent = d.ino()
		n.Entries = d.Uvarint()
	case CharDev, BlockDev:
		n.Rdev = d.Uint32()
	case Symlink:
		n.Target = d.String(MaxTarget)
	default:
		d.Require(t.valid())
	}
	if !n.IsDir() {
		n.Home = d.ino()
	}
	if flags&flagMoved != 0 {
		n.Parent = d.ino()
		d.Require(n.Parent != 0 && !n.IsDir())
	}
	if flags&flagAuthor != 0 {
		n.Author = d.author()
	}
	n.Relinked = format&formatRelinked != 0
	n.CtimeCalled = d.called(format&formatCtime != 0, n.Ctime)
	n.BtimeCalled = d.called(format&formatBtime != 0, n.Btime)
	d.Require(n.Mode&^(ModeType|ModePerm) == 0)
	return n
}

func encodeDirent(ino ids.Ino, t Type) []byte {
	return append(binary.AppendUvarint(make([]byte, 0, 10), uint64(ino)), byte(t))
}

// DecodeDirent returns the inode number and type in a directory entry's value. It fails with
// errs.Corrupt.
func DecodeDirent(b []byte) (ids.Ino, Type, error) {
	d := decoder{codec.NewDecoder(b)}
	ino := d.ino()
	t := Type(d.Byte())
	if !d.Done() || !t.valid() {
		return 0, 0, errs.New(errs.Corrupt, "malformed directory entry %x", b)
	}
	return ino, t, nil
}
