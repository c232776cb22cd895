package vfs

import (
	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/namespace"
)

// checkQuota calls submit if the file's quotas allow writing the given number of bytes within [off,
// off+length), and otherwise returns errs.OverQuota.
func (fs *FS) checkQuota(ctx index.Scope, f *File, bytes, off, length int64, submit func() error) error {
	overwritten := func() (int64, error) {
		size, err := fs.Reads.measure(ctx, f, off, length)
		return size.data, err
	}
	return fs.Quotas.Admit(ctx, f.quota(), bytes, overwritten, submit)
}

// checkCopyQuota is checkQuota for a range copied from another file.
func (fs *FS) checkCopyQuota(
	ctx index.Scope, src, dst *File, op *contents.Clone, submit func() error,
) error {
	if op.Quota == 0 {
		return submit()
	}
	copied, err := fs.Reads.measure(ctx, src, op.SrcOff, op.Len)
	if err != nil {
		return err
	}
	return fs.checkQuota(ctx, dst, copied.data, op.DstOff, copied.length, submit)
}

// RenameQuota continues a rename that has failed with errs.CrossDevice. The namespace refuses to
// move a directory with its own quota into other quotas, because the namespace cannot check their
// byte limits. RenameQuota checks the limits, and repeats the rename with namespace.RenameAdmitted.
// It fails with errs.OverQuota if the directory does not fit, and with errs.CrossDevice if the
// first failure had another reason.
func (fs *FS) RenameQuota(ctx *state.Caller, op namespace.Rename) (res namespace.RenameResult, _ error) {
	enters, err := fs.Quotas.AdmitMove(ctx, op.OldParent, op.OldName, op.NewParent)
	if err == nil && op.Flags&namespace.RenameExchange != 0 {
		var otherEnters bool
		otherEnters, err = fs.Quotas.AdmitMove(ctx, op.NewParent, op.NewName, op.OldParent)
		enters = enters || otherEnters
	}
	if err != nil {
		return res, err
	}
	if !enters {
		return res, errs.CrossDevice
	}
	op.Flags |= namespace.RenameAdmitted
	defer fs.Quotas.Reset()
	renamed := fs.Rename(ctx, op)
	return renamed.Wait(ctx)
}

// rangeSize is the size of a range of a file, in bytes: up to the end of the file, and without holes.
type rangeSize struct{ length, data int64 }

func (sr *FileReader) measure(ctx index.Scope, f *File, off, length int64) (rangeSize, error) {
	r, err := sr.Contents(ctx, f)
	if err != nil {
		return rangeSize{}, err
	}
	var size rangeSize
	size.length = contents.Map(r, f.Ino, off, length, func(p contents.Piece) bool {
		if !p.Hole {
			size.data += p.Len
		}
		return true
	})
	return size, r.Err()
}
