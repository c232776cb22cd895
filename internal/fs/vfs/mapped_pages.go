package vfs

import (
	"errors"
	"math"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/state"
	"dfs/internal/index"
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

// MayMap reports whether a writable shared mapping can be made through the handle.
func (h *Handle) MayMap() bool { return h.Flags&unix.O_ACCMODE == unix.O_RDWR }

// pageOutBeforeRemoval returns once the Ledger knows of the dirty pages for which there is no room.
// locked is the inode that the kernel has locked for the request.
func (fs *FS) pageOutBeforeRemoval(ctx *state.Caller, locked ids.Ino) error {
	handles := fs.kernel.MayMap()
	if len(handles) == 0 {
		return nil
	}
	remover := fs.losses.JobOf(lossCaller{ctx})
	var atRisk, sparse []*File
	holes := map[ids.Quota]int64{}
	for sub, handles := range groupByShard(fs.store, handles) {
		if state.IsDown(fs.store, sub) { // its pages wait, and the removal must not
			continue
		}
		nearlyFull := !fs.outbox.MayBuffer(handles[0].File.Ino, math.MaxInt)
		for _, h := range handles {
			switch f := h.File; {
			case nearlyFull:
				atRisk = append(atRisk, f)
			case !remover.FollowsQuotaOf(h.pageJob()):
			case fs.rules.exceedsBudget(ctx, h):
				atRisk = append(atRisk, f)
			case f.quota() != 0:
				if bytes := fs.mappableHoles(ctx, f); bytes > 0 {
					sparse = append(sparse, f)
					holes[f.quota()] += min(bytes, math.MaxInt64-holes[f.quota()])
				}
			}
		}
	}
	tight := fs.Quotas.Tight(index.NewScope(ctx), holes)
	for _, f := range sparse {
		if tight[f.quota()] {
			atRisk = append(atRisk, f)
		}
	}
	return fs.kernel.PageOutUnderLock(ctx, atRisk, locked)
}

// groupByShard groups handles by the data shards of their files.
func groupByShard(store Store, handles []*Handle) map[ids.Subgroup][]*Handle {
	groups := map[ids.Subgroup][]*Handle{}
	for _, h := range handles {
		sub := store.DataShard(h.File.Ino)
		groups[sub] = append(groups[sub], h)
	}
	return groups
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
