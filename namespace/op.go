package namespace

import (
	"encoding/binary"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/footprint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/opcode"
	"dfs/namespace/internal/table"
)

// Size limits of operations.
const (
	MaxName      = table.MaxName // bytes in a name
	MaxTarget    = 4095          // bytes in the target of a symbolic link
	MaxLinks     = 65000         // hard links to a non-directory
	MaxXattrName = 255           // bytes in the name of an extended attribute
	MaxXattr     = 64 << 10      // bytes in an xattr value, and in an inode's list of xattr names
	MaxBatch     = 4096          // inodes in one list of a Waive, Reap, Dropped or Touch
	MaxMembers   = 4096          // mounts in one list of a Reap
)

// Op is an operation of this package, of package locks or of package retain. Encode returns the
// input for Apply and Decode. Each operation's comment names its result type and any notable error
// kinds from package errs.
type Op interface {
	Encode() []byte
	// Footprint returns what the operation may read and change.
	Footprint() footprint.Set
}

// Init creates the root directory with mode 0755, unless it exists. Result: the root's InodeResult.
type Init struct {
	UID uint32 `cbor:"1,keyasint,omitempty"`
	GID uint32 `cbor:"2,keyasint,omitempty"`
}

// Create creates an inode of any type and links it into Parent. Result: CreateResult.
type Create struct {
	Parent ids.Ino
	Name   string
	// Mode holds the requested type and permissions. Umask is applied unless the parent has a
	// default ACL; it is 0 if the kernel has already applied it.
	Mode, Umask uint32
	UID, GID    uint32 // the caller's IDs; a setgid parent overrides GID
	Rdev        uint32 // device number of a CharDev or BlockDev
	Target      string // target of a Symlink
	// Exclusive makes an existing name an error, like O_EXCL. Otherwise, creating a regular file
	// that already exists returns that file unchanged.
	Exclusive bool
	Shards    ShardSet // where the contents of a regular file should go
	// Sharer is 0, or the Holder.Incarnation of the author's mount, which then may get the rights to
	// a new regular file; see CreateResult.Rights.
	Sharer uint32
}

// Tmpfile creates an unlinked regular file, which starts as an orphan. Result: CreateResult.
type Tmpfile struct {
	Parent      ids.Ino // directory to inherit the group and default ACL from
	Mode, Umask uint32  // permissions, as in Create
	UID, GID    uint32
	Linkable    bool     // Link may give it a name later (O_TMPFILE without O_EXCL)
	Shards      ShardSet // where the contents should go
}

// Link adds a hard link to a non-directory. Result: InodeResult.
type Link struct {
	Ino    ids.Ino
	Parent ids.Ino
	Name   string
}

// Unlink removes a link to a non-directory. Result: UnlinkResult.
type Unlink struct {
	Parent ids.Ino
	Name   string
}

// Rmdir removes an empty directory. Result: UnlinkResult.
type Rmdir struct {
	Parent ids.Ino
	Name   string
}

// RenameFlags are the flags of renameat2(2), with the same values.
type RenameFlags uint32

// The flags of a Rename.
const (
	RenameNoReplace RenameFlags = 1 // the new name must not exist
	RenameExchange  RenameFlags = 2 // swap two existing names
	RenameWhiteout  RenameFlags = 4 // leave a whiteout (a character device 0:0) at the old name

	// RenameAdmitted lets a directory with a quota of its own move into other quotas. Only the data
	// shards count bytes, so the namespace cannot tell whether the tree fits. With this flag, the
	// caller says that it has checked. Without the flag, such a move fails with CrossDevice.
	RenameAdmitted RenameFlags = 64

	// RenamedFiles appears only in a result of Report, and says that the rename has moved no
	// directory. A Rename that is submitted with this flag fails with Invalid.
	RenamedFiles RenameFlags = 128
)

// Rename moves a directory entry, replacing any entry at the new name. Result: RenameResult.
type Rename struct {
	OldParent ids.Ino
	OldName   string
	NewParent ids.Ino
	NewName   string
	Flags     RenameFlags
	UID, GID  uint32 // owner of the whiteout
}

// AttrMask selects the fields that a SetAttr changes.
type AttrMask uint32

// The fields of a SetAttr.
const (
	AttrMode     AttrMask = 1 << iota // permission bits; the type bits of Mode are ignored
	AttrUID                           // owner
	AttrGID                           // group
	AttrAtime                         // set to Atime; not for regular files
	AttrAtimeNow                      // the operation's timestamp; not for regular files
	AttrMtime                         // set to Mtime; not for regular files
	AttrMtimeNow                      // the operation's timestamp; not for regular files
	AttrCtime                         // set to Ctime instead of the operation's timestamp
	AttrKillPriv                      // clear setuid, setgid and capabilities, as an unprivileged write does
	// AttrKillSetgid makes AttrKillPriv clear setgid even if the file is not group-executable. It
	// is set when the writer is not in the file's group.
	AttrKillSetgid
	// AttrKillCaps clears only the capabilities, as a write by root does.
	AttrKillCaps
	attrAll AttrMask = 1<<iota - 1

	attrTimes = AttrAtime | AttrAtimeNow | AttrMtime | AttrMtimeNow
)

// SetAttr changes the attributes selected by Valid; an empty mask changes nothing. Changing the
// owner or group of a non-directory clears its capabilities. Unless Mode is also set, it clears
// setuid too, and setgid if the file is group-executable. Result: InodeResult.
type SetAttr struct {
	Ino                 ids.Ino
	Valid               AttrMask
	Mode, UID, GID      uint32
	Atime, Mtime, Ctime int64 // nanoseconds since the Unix epoch
}

// XattrFlags are the flags of setxattr(2), with the same values, plus one FUSE flag.
type XattrFlags uint32

// The flags of a SetXattr.
const (
	XattrCreate  XattrFlags = 1 // the attribute must not exist
	XattrReplace XattrFlags = 2 // the attribute must exist
	// XattrKillSetgid clears setgid when an access ACL is set (FUSE_SETXATTR_ACL_KILL_SGID).
	XattrKillSetgid XattrFlags = 4
	xattrAll        XattrFlags = 7
)

// SetXattr sets an extended attribute. An access ACL also sets the permission bits, and is not
// stored if they express it completely. Result: InodeResult.
type SetXattr struct {
	Ino   ids.Ino
	Name  string
	Value []byte
	Flags XattrFlags
}

// RemoveXattr removes an extended attribute. Result: InodeResult.
type RemoveXattr struct {
	Ino  ids.Ino
	Name string
}

// Touch records reads by updating atimes and nothing else. It skips inodes that were deleted or
// whose atime was set after the read. For a regular file, this atime applies only until package
// contents stores its own. Result: none.
type Touch struct{ Inodes []Access }

// Access describes a read of an inode.
type Access struct {
	Ino          ids.Ino
	OldAtime, At int64 // atime before the read, and time of the read, in Unix nanoseconds
}

// Applies reports whether the access should update an inode with the given current times.
//
// A Touch arrives some time after its read. Suppose that a program reads a file, and then sets the
// atime to last year with utimes(2). The Touch must not undo that call, although the read has the
// later time. Setting the atime also updates the ctime, so the update is safe if the atime is
// unchanged, or if both times precede the read.
func (a Access) Applies(atime, ctime int64) bool {
	return atime == a.OldAtime || atime < a.At && ctime < a.At
}

// Announce asks all mounts to waive the orphans that exist now; see Announcement. Result: none.
type Announce struct {
	Orphans uint64 // about how many orphan records there are, which tells a mount what a scan would cost
}

// Waive declares that Node does not use the orphans from before a timestamp, except for those that
// it keeps, and will not open them again. It skips inodes that are not orphans. Result: none.
type Waive struct {
	Node   ids.NodeID
	Before hlc.Timestamp // the new waiver time of Node, unless Node has a later one
	Keep   []ids.Ino     // new exceptions; skipped if an earlier Waive has waived them
	Free   []ids.Ino     // exceptions that end; skipped unless they are from before the waiver time
}

// Reap deletes the listed orphans that all awaited mounts have waived; see Waivers.Allow. It skips
// other inodes, and forgets the waiver times of the mounts that are in neither list. Result:
// ReapResult.
type Reap struct {
	Members []ids.NodeID // mounts that must have waived each orphan
	Absent  []ids.NodeID // mounts that must have waived the orphans that they have unlinked
	Inos    []ids.Ino
}

// Dropped removes the orphan records of Gone files after their contents have been deleted. Result:
// none.
type Dropped struct{ Inos []ids.Ino }

// Optional reports whether an encoded operation that creates nothing can be rejected on a full disk
// without blocking file deletion, lock release or cluster administration.
func Optional(op []byte) bool {
	switch opcode.Of(op) {
	case opcode.Rename, opcode.SetAttr, opcode.SetFlags, opcode.RemoveXattr, opcode.Touch, opcode.SetLock,
		opcode.TestLock, opcode.Snapshot, opcode.Lease, opcode.Acquire, opcode.LockNote:
		return true
	}
	return false
}

// Grows reports whether an encoded operation creates an inode, link or xattr. These operations are
// rejected first when space runs out, so that users can still delete, rename and repair files.
func Grows(op []byte) bool {
	switch opcode.Of(op) {
	case opcode.Create, opcode.Tmpfile, opcode.Link, opcode.SetXattr, opcode.Batch:
		return true
	}
	return false
}

// Encode implements Op.
func (o Init) Encode() []byte { return opcode.Encode(opcode.Init, o) }

// Encode implements Op.
func (o Create) Encode() []byte {
	b := make([]byte, 0, 48+len(o.Name)+len(o.Target)+len(o.Shards.bits))
	b = o.Shards.append(append(b, byte(opcode.Create)))
	b = codec.AppendBytes(binary.AppendUvarint(b, uint64(o.Parent)), o.Name)
	b = codec.AppendUvarints(b, uint64(o.Mode), uint64(o.Umask), uint64(o.UID), uint64(o.GID), uint64(o.Rdev))
	b = codec.AppendBool(codec.AppendBytes(b, o.Target), o.Exclusive)
	return codec.AppendUvarints(b, uint64(o.Sharer))
}

// Encode implements Op.
func (o Tmpfile) Encode() []byte {
	b := codec.AppendUvarints(o.Shards.append([]byte{byte(opcode.Tmpfile)}), uint64(o.Parent),
		uint64(o.Mode), uint64(o.Umask), uint64(o.UID), uint64(o.GID))
	return codec.AppendBool(b, o.Linkable)
}

// Encode implements Op.
func (o Link) Encode() []byte {
	return codec.AppendBytes(codec.AppendUvarints([]byte{byte(opcode.Link)}, uint64(o.Ino), uint64(o.Parent)), o.Name)
}

// Encode implements Op.
func (o Unlink) Encode() []byte {
	return codec.AppendBytes(codec.AppendUvarints([]byte{byte(opcode.Unlink)}, uint64(o.Parent)), o.Name)
}

// Encode implements Op.
func (o Rmdir) Encode() []byte {
	return codec.AppendBytes(codec.AppendUvarints([]byte{byte(opcode.Rmdir)}, uint64(o.Parent)), o.Name)
}

// Encode implements Op.
func (o Rename) Encode() []byte {
	b := codec.AppendBytes(codec.AppendUvarints([]byte{byte(opcode.Rename)}, uint64(o.OldParent)), o.OldName)
	b = codec.AppendBytes(codec.AppendUvarints(b, uint64(o.NewParent)), o.NewName)
	return codec.AppendUvarints(b, uint64(o.Flags), uint64(o.UID), uint64(o.GID))
}

// Encode implements Op.
func (o SetAttr) Encode() []byte {
	b := codec.AppendUvarints([]byte{byte(opcode.SetAttr)}, uint64(o.Ino), uint64(o.Valid),
		uint64(o.Mode), uint64(o.UID), uint64(o.GID))
	for _, t := range [...]int64{o.Atime, o.Mtime, o.Ctime} {
		b = binary.AppendVarint(b, t)
	}
	return b
}

// Encode implements Op.
func (o SetXattr) Encode() []byte {
	b := append(make([]byte, 0, 32+len(o.Name)+len(o.Value)), byte(opcode.SetXattr))
	b = codec.AppendBytes(codec.AppendUvarints(b, uint64(o.Ino)), o.Name)
	return codec.AppendUvarints(codec.AppendBytes(b, o.Value), uint64(o.Flags))
}

// Encode implements Op.
func (o RemoveXattr) Encode() []byte {
	return codec.AppendBytes(codec.AppendUvarints([]byte{byte(opcode.RemoveXattr)}, uint64(o.Ino)), o.Name)
}

// Encode implements Op.
func (o Touch) Encode() []byte {
	b := binary.AppendUvarint([]byte{byte(opcode.Touch)}, uint64(len(o.Inodes)))
	for _, a := range o.Inodes {
		b = binary.AppendVarint(binary.AppendUvarint(b, uint64(a.Ino)), a.OldAtime)
		b = binary.AppendVarint(b, a.At-a.OldAtime)
	}
	return b
}

// Encode implements Op.
func (o Announce) Encode() []byte {
	return codec.AppendUvarints([]byte{byte(opcode.Announce)}, o.Orphans)
}

// Encode implements Op.
func (o Waive) Encode() []byte {
	b := codec.AppendUvarints([]byte{byte(opcode.Waive)}, uint64(o.Node), uint64(o.Before))
	return codec.AppendList(codec.AppendList(b, o.Keep), o.Free)
}

// Encode implements Op.
func (o Reap) Encode() []byte {
	b := codec.AppendList([]byte{byte(opcode.Reap)}, o.Members)
	return codec.AppendList(codec.AppendList(b, o.Absent), o.Inos)
}

// Encode implements Op.
func (o Dropped) Encode() []byte { return codec.AppendList([]byte{byte(opcode.Dropped)}, o.Inos) }

// IsAnnounce reports whether an encoded operation is an Announce, without decoding it.
func IsAnnounce(op []byte) bool { return opcode.Of(op) == opcode.Announce }

// IsRename reports whether an encoded operation is a Rename, without decoding it.
func IsRename(op []byte) bool { return len(op) > 0 && op[0] == byte(opcode.Rename) }

// DirNamesRemoved returns the names that an encoded operation may take from directories.
func DirNamesRemoved(encoded []byte) []footprint.Name {
	if IsRename(encoded) || opcode.Of(encoded) == opcode.Rmdir {
		if op, err := Decode(encoded); err == nil {
			return op.Footprint().Removed
		}
	}
	return nil
}
