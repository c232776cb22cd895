package vfs

import (
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// The kernel has checked the permissions for these changes, and the namespace checks the rest.

// Create creates a named inode, or fails with errs.Exists. It sets op.Exclusive and op.Shards.
func (fs *FS) Create(ctx *Caller, op namespace.Create) Pending[namespace.CreateResult] {
	op.Exclusive = true
	if op.Mode&namespace.ModeType == namespace.Regular.Mode() {
		op.Shards = fs.shardsFor(ctx.Thread)
	}
	return start(ctx, fs, ids.Namespace, op.Encode(), decodeCreated)
}

// Tmpfile creates a regular file without a name. It sets op.Shards.
func (fs *FS) Tmpfile(ctx *Caller, op namespace.Tmpfile) Pending[namespace.CreateResult] {
	op.Shards = fs.preferredShards()
	return start(ctx, fs, ids.Namespace, op.Encode(), decodeCreated)
}

// Link is link(2).
func (fs *FS) Link(ctx *Caller, op namespace.Link) Pending[namespace.InodeResult] {
	return start(ctx, fs, ids.Namespace, op.Encode(), decodeLinked)
}

// Remove applies a namespace.Unlink or namespace.Rmdir.
func (fs *FS) Remove(ctx *Caller, op namespace.Op) Pending[struct{}] {
	fs.closes.flush(ctx) // watchers must see the close under the old name
	return start(ctx, fs, ids.Namespace, op.Encode(), func(_ Result, err error) (none struct{}, _ error) {
		return none, err
	})
}

// Rename is renameat2(2).
func (fs *FS) Rename(ctx *Caller, op namespace.Rename) Pending[namespace.RenameResult] {
	fs.closes.flush(ctx) // as in Remove
	return start(ctx, fs, ids.Namespace, op.Encode(), decodeRenamed)
}

// ChangeInode applies a namespace.SetXattr, namespace.RemoveXattr or namespace.SetFlags to a live file.
func (fs *FS) ChangeInode(ctx *Caller, f *File, op namespace.Op) Pending[struct{}] {
	encoded := op.Encode()
	return start(ctx, fs, ids.Namespace, encoded, func(_ Result, err error) (none struct{}, _ error) {
		fs.onOwnInodeChange(encoded)
		return none, f.StaleIfMissing(err)
	})
}

var (
	decodeCreated = decoder(namespace.DecodeCreateResult)
	decodeLinked  = decoder(namespace.DecodeInodeResult)
	decodeRenamed = decoder(namespace.DecodeRenameResult)
)

// decoder returns the last step of a change whose outcome is its decoded result.
func decoder[T any](decode func(body []byte) (T, error)) func(Result, error) (T, error) {
	return func(res Result, err error) (none T, _ error) {
		if err != nil {
			return none, err
		}
		return decode(res.Body)
	}
}
