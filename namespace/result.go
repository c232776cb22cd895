package namespace

import (
	"encoding/binary"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// InodeResult is the result of Init, Link, SetAttr, SetFlags, SetXattr and RemoveXattr: the updated
// inode.
type InodeResult struct {
	Ino   ids.Ino
	Inode Inode
}

// CreateResult is the result of Create and Tmpfile.
type CreateResult struct {
	Ino     ids.Ino
	Inode   Inode
	Existed bool // the regular file already existed

	// Rights is what Create.Sharer has got for the new file, often nothing. Seq is then the Sharing.Seq
	// of that mount, which tells the mount whether one of its Share operations has followed the grant.
	Rights Rights
	Seq    uint64
}

// UnlinkResult is the result of Unlink and Rmdir.
type UnlinkResult struct {
	Ino    ids.Ino // the unlinked inode
	Type   Type
	Orphan bool // the inode lost its last link
}

// RenameResult is the result of Rename.
type RenameResult struct {
	Ino      ids.Ino // the moved inode
	Replaced ids.Ino // the inode previously at the new name, or 0
	Orphan   bool    // Replaced lost its last link
	Type     Type    // file type of Replaced
}

// ReapResult is the result of Reap.
type ReapResult struct {
	Files []ids.Ino // the regular files that were deleted; the caller must drop their contents, and submit Dropped
}

func (r InodeResult) encode() []byte {
	return append(binary.AppendUvarint(nil, uint64(r.Ino)), r.Inode.Encode()...)
}

func (r CreateResult) encode() []byte {
	b := codec.AppendBool(make([]byte, 0, 64), r.Existed)
	b = codec.AppendUvarints(append(b, byte(r.Rights)), r.Seq, uint64(r.Ino))
	return append(b, r.Inode.Encode()...)
}

func (r UnlinkResult) encode() []byte {
	return codec.AppendBool(append(binary.AppendUvarint(nil, uint64(r.Ino)), byte(r.Type)), r.Orphan)
}

func (r RenameResult) encode() []byte {
	b := codec.AppendUvarints(nil, uint64(r.Ino), uint64(r.Replaced))
	return codec.AppendBool(append(b, byte(r.Type)), r.Orphan)
}

func (r ReapResult) encode() []byte { return codec.AppendList(nil, r.Files) }

// DecodeInodeResult parses an InodeResult. Like all result decoders, it fails with errs.Corrupt.
func DecodeInodeResult(b []byte) (InodeResult, error) {
	d := decoder{codec.NewDecoder(b)}
	r := InodeResult{Ino: d.ino(), Inode: d.inode()}
	return r, d.resultErr("inode", b)
}

// DecodeCreateResult parses the result of Create and Tmpfile.
func DecodeCreateResult(b []byte) (CreateResult, error) {
	d := decoder{codec.NewDecoder(b)}
	r := CreateResult{Existed: d.Bool(), Rights: Rights(d.Byte()), Seq: d.Uvarint(), Ino: d.ino(), Inode: d.inode()}
	return r, d.resultErr("create", b)
}

// DecodeUnlinkResult parses the result of Unlink and Rmdir.
func DecodeUnlinkResult(b []byte) (UnlinkResult, error) {
	d := decoder{codec.NewDecoder(b)}
	r := UnlinkResult{Ino: d.ino(), Type: Type(d.Byte()), Orphan: d.Bool()}
	return r, d.resultErr("unlink", b)
}

// DecodeRenameResult parses the result of Rename.
func DecodeRenameResult(b []byte) (RenameResult, error) {
	d := decoder{codec.NewDecoder(b)}
	r := RenameResult{Ino: d.ino(), Replaced: d.ino(), Type: Type(d.Byte()), Orphan: d.Bool()}
	return r, d.resultErr("rename", b)
}

// DecodeReapResult parses the result of Reap.
func DecodeReapResult(b []byte) (ReapResult, error) {
	d := decoder{codec.NewDecoder(b)}
	r := ReapResult{Files: d.inos()}
	return r, d.resultErr("reap", b)
}

func (d *decoder) resultErr(what string, b []byte) error {
	if d.Done() {
		return nil
	}
	return errs.New(errs.Corrupt, "malformed %s result of %d bytes", what, len(b))
}
