package vfs

import (
	"errors"
	"math"

	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// A store through a mapping sends no request. A local filesystem that has no room for the page kills the
// program with SIGBUS, but a mount learns of the page only up to a second later. By then, the program
// may have removed the file from which it has copied the data.
//
// So a removal first has the kernel write out the pages that may find no room. It cannot do so for all
// pages. Any file that is open with O_RDWR may be mapped, and the only page-out that is safe under the
// locks of a removal also empties the file's cache. SQLite, which removes its journal at each commit,
// would never have a cached page.

// pageOutBeforeRemoval returns once the Ledger knows of the dirty pages for which there is no room.
// locked is the inode that the kernel has locked for the request.
func (fs *FS) pageOutBeforeRemoval(ctx *state.Caller, locked ids.Ino) error {
	handles := fs.kernel.MayMap()
	if len(handles) == 0 {
		return nil
	}
	remover := fs.losses.JobOf(lossCaller{ctx})
	var atRisk, limited []*File
	for _, h := range handles {
		switch f := h.File; {
		case state.IsDown(fs.store, fs.store.DataShard(f.Ino)): // its pages wait, and the removal must not
		case !fs.outbox.MayBuffer(f.Ino, math.MaxInt): // the disks are nearly full
			atRisk = append(atRisk, f)
		case !remover.SharesLoginUser(h.pageJob()): // a page over a quota would not stop the removal
		case state.KindOf(fs.rules.mayChange(index.NewScope(ctx), h)) == errs.OverQuota: // the history budget
			atRisk = append(atRisk, f)
		case f.quota() != 0:
			limited = append(limited, f)
		}
	}
	return fs.kernel.PageOutUnderLock(ctx, append(atRisk, fs.nearQuota(ctx, limited)...), locked)
}

// nearQuota returns those of some files whose holes might not fit into their quotas. files may repeat.
func (fs *FS) nearQuota(ctx *state.Caller, files []*File) (near []*File) {
	sparse := map[ids.Quota][]*File{}
	var allHoles int64 // the quotas may share an outer one
	for _, f := range files {
		if holes := fs.mappableHoles(ctx, f); holes > 0 {
			sparse[f.quota()] = append(sparse[f.quota()], f)
			allHoles += min(holes, math.MaxInt64-allHoles)
		}
	}
	for quota, files := range sparse {
		if !fs.Quotas.HasAmpleRoom(index.NewScope(ctx), quota, allHoles) {
			near = append(near, files...)
		}
	}
	return near
}

// mappableHoles returns at least the bytes that stores through a mapping can have added to a file. Those
// are in its holes, because a mapping cannot extend a file.
//
// The kernel reads a hole before it maps the page. So if a file had no holes, mappableHoles need not look
// again until the next read. Otherwise each removal would read the attributes of all files of a database.
func (fs *FS) mappableHoles(ctx *state.Caller, f *File) (holes int64) {
	s := f.mutableState()
	reads := s.reads.Load()
	if s.denseAt.Load() == reads+1 {
		return 0
	}
	err := state.UnlessDown(ctx, fs.store, fs.store.DataShard(f.Ino), func(ctx index.Scope) error {
		a, err := fs.Reads.FileAttr(ctx, f)
		holes = a.Size - a.Bytes
		return err
	})
	if err != nil && !errors.Is(err, state.ErrGroupDown) {
		return math.MaxInt64
	}
	if err == nil && holes == 0 {
		s.denseAt.Store(reads + 1)
	}
	return holes
}
