package vfs

import (
	"dfs/internal/fs/outbox"
	"dfs/internal/fs/state"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// The kernel has checked the permissions for these changes, and the namespace checks the rest.

// Create creates a named inode, or fails with errs.Exists. It sets op.Exclusive, op.Shards and op.Sharer.
func (fs *FS) Create(ctx *state.Caller, op namespace.Create) Pending[namespace.CreateResult] {
	op.Exclusive = true
	if op.Mode&namespace.ModeType != namespace.Regular.Mode() {
		return change(ctx, fs, op, decodeCreated)
	}
	shards, isCopy := fs.Placer.shardsFor(ctx)
	op.Shards = shards
	if res, ok, err := fs.queue(ctx, outbox.Step{Op: op, Opens: true}); ok {
		return finished(decodeCreated(res, err))
	}
	if !isCopy {
		op.Shards = fs.Placer.singleShards(shards)
	}
	op.Sharer = fs.rights.Creator()
	return fs.createFile(ctx, op, namespace.Claim{Dir: op.Parent, Parts: namespace.Listing | namespace.Contents})
}

// createFile starts the creation of a regular file. It first takes the intent for the writes that
// usually follow, because OpenCreated cannot wait for an intent.
func (fs *FS) createFile(ctx *state.Caller, op namespace.Op, claim namespace.Claim) Pending[namespace.CreateResult] {
	if err := fs.ops.intend(ctx, claim); err != nil {
		return Failed[namespace.CreateResult](err)
	}
	return start(ctx, fs, ids.Namespace, op.Encode(), func(res state.Result, err error) (namespace.CreateResult, error) {
		defer fs.ops.release(claim)
		made, err := decodeCreated(res, err)
		if err == nil {
			fs.rights.Created(&made)
		}
		return made, err
	})
}

// Tmpfile creates a regular file without a name. It sets op.Shards.
func (fs *FS) Tmpfile(ctx *state.Caller, op namespace.Tmpfile) Pending[namespace.CreateResult] {
	op.Shards = fs.Placer.singleShards(namespace.NewShardSet(fs.store.DataShards(), fs.store.PreferredShards()))
	return fs.createFile(ctx, op, namespace.Claim{Dir: op.Parent, Parts: namespace.Contents})
}

// Link is link(2).
func (fs *FS) Link(ctx *state.Caller, op namespace.Link) Pending[namespace.InodeResult] {
	return change(ctx, fs, op, decodeLinked)
}

// Remove applies a namespace.Unlink or namespace.Rmdir.
func (fs *FS) Remove(ctx *state.Caller, op namespace.Op) Pending[struct{}] {
	fs.outbox.SendCloses(ctx) // watchers must see the close under the old name
	if unlink, ok := op.(namespace.Unlink); ok {
		fs.scratch.forgetName(unlink.Parent, unlink.Name)
	}
	return change(ctx, fs, op, func(_ state.Result, err error) (none struct{}, _ error) {
		return none, err
	})
}

// Rename is renameat2(2). After errs.CrossDevice, continue with RenameQuota.
func (fs *FS) Rename(ctx *state.Caller, op namespace.Rename) Pending[namespace.RenameResult] {
	fs.outbox.SendCloses(ctx) // as in Remove
	fs.scratch.forgetName(op.OldParent, op.OldName)
	return change(ctx, fs, op, decodeRenamed)
}

// ChangeInode applies a namespace.SetXattr, namespace.RemoveXattr or namespace.SetFlags to a live file.
func (fs *FS) ChangeInode(ctx *state.Caller, f *File, op namespace.Op) Pending[struct{}] {
	encoded := op.Encode()
	return change(ctx, fs, op, func(_ state.Result, err error) (none struct{}, _ error) {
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
func decoder[T any](decode func(body []byte) (T, error)) func(state.Result, error) (T, error) {
	return func(res state.Result, err error) (none T, _ error) {
		if err != nil {
			return none, err
		}
		return decode(res.Body)
	}
}
