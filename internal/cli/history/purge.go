package history

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// PlanPurge returns what Purge would do to a path and, if withSiblings is set, to its likely siblings.
// It changes nothing, and fails if Purge would fail.
func PlanPurge(ctx context.Context, t mountcall.Target, withSiblings bool) (mountcall.PurgeReply, error) {
	if t.Time != "" {
		return mountcall.PurgeReply{}, hint.Add(errs.New(errs.Invalid, "a purge covers all versions, not one moment"),
			"name the path in the present: dfs purge %s", hint.Quote(t.Abs()))
	}
	req := mountcall.PurgeRequest{Path: t.Path, WithSiblings: withSiblings, PurgeMode: mountcall.PurgeMode{DryRun: true}}
	return mountcall.Purge.Do(ctx, t.Mount, req)
}

// Purge deletes the regular files at or below a path for which PlanPurge has succeeded, and purges all
// that have ever been there. It calls deleted after each deletion. It returns the ID for Purges, and what
// the purge has found, which may differ from the plan. The nodes erase the data afterwards. A purge that
// fails can be repeated. For sibling, see mountcall.PurgeMode.
func Purge(
	ctx context.Context, t mountcall.Target, sibling bool, deleted func(),
) (id uint64, done mountcall.PurgeReply, err error) {
	if err := deleteFiles(ctx, t, sibling, deleted); err != nil {
		return 0, done, err
	}
	mode := mountcall.PurgeMode{Sibling: sibling, ReadsStrays: true}
	req := mountcall.PurgeRequest{Path: t.Path, ID: rand.Uint64() | 1, PurgeMode: mode}
	done, err = mountcall.Purge.Do(ctx, t.Mount, req)
	if errs.KindOf(err) == errs.Invalid { // the mount may be of release 0.2.0
		req.ReadsStrays = false
		done, err = mountcall.Purge.Do(ctx, t.Mount, req)
	}
	return req.ID, done, err
}

// deleteFiles unlinks the regular files of a tree. It follows no symbolic link and enters no other mount,
// not even on the way there: the directory of a deleted sibling may since have been replaced by a link.
func deleteFiles(ctx context.Context, t mountcall.Target, sibling bool, deleted func()) error {
	root, err := os.OpenRoot(t.Mount.Dir)
	if err != nil {
		return err
	}
	defer root.Close()
	mount, err := mountIDOf(root)
	if err != nil {
		return err
	}
	return deleter{ctx, mount, !sibling, deleted}.remove(root, t.Path)
}

func mountIDOf(dir *os.Root) (uint64, error) {
	f, err := dir.Open(".")
	if err != nil {
		return 0, err
	}
	defer f.Close()
	var st unix.Statx_t
	err = unix.Statx(int(f.Fd()), "", unix.AT_EMPTY_PATH, unix.STATX_MNT_ID, &st)
	return st.Mnt_id, err
}

type deleter struct {
	ctx       context.Context
	mount     uint64
	recursive bool
	deleted   func()
}

func (d deleter) remove(parent *os.Root, path string) error {
	name, rest, _ := strings.Cut(path, "/")
	info, err := parent.Lstat(name)
	switch {
	case d.ctx.Err() != nil:
		return errs.Wrap(errs.Interrupted, d.ctx.Err(), "delete the files")
	case err != nil:
	case info.IsDir() && (rest != "" || d.recursive):
		return d.removeBelow(parent, name, rest, info)
	case info.Mode().IsRegular() && rest == "":
		err = parent.Remove(name)
		d.deleted()
	}
	return deletionError(parent, name, err)
}

// removeBelow removes the path rest in a subdirectory, or all its entries if that is empty.
func (d deleter) removeBelow(parent *os.Root, name, rest string, info fs.FileInfo) error {
	dir, err := parent.OpenRoot(name)
	if err != nil {
		return deletionError(parent, name, err)
	}
	defer dir.Close()
	if opened, err := dir.Lstat("."); err != nil || !os.SameFile(info, opened) { // it was replaced meanwhile
		return deletionError(parent, name, err)
	}
	if mount, err := mountIDOf(dir); err != nil || mount != d.mount {
		return deletionError(parent, name, err)
	}
	if rest != "" {
		return d.remove(dir, rest)
	}
	entries, err := fs.ReadDir(dir.FS(), ".")
	for _, e := range entries {
		if err := d.remove(dir, e.Name()); err != nil {
			return err
		}
	}
	return deletionError(parent, name, err)
}

// deletionError explains err, or returns nil if it means that there is nothing to delete.
func deletionError(parent *os.Root, name string, err error) error {
	if err == nil || errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) {
		return nil
	}
	return hint.Add(errs.Wrap(errs.IO, err, "cannot delete %q", filepath.Join(parent.Name(), name)),
		"make its directory writable; if either is immutable or append-only, clear that with chattr -ia")
}

// Purges returns the audit record with an ID, or all for 0, in one reply.
func Purges(ctx context.Context, m mountcall.Mount, id uint64) (all mountcall.PurgesReply, _ error) {
	for req := (mountcall.PurgesRequest{ID: id}); ; req.After = all.Records[len(all.Records)-1].Number {
		reply, err := mountcall.Purges.Do(ctx, m, req)
		all.Dir = reply.Dir
		all.Records = append(all.Records, reply.Records...)
		all.Unchecked = cmp.Or(all.Unchecked, reply.Unchecked)
		if err != nil || !reply.More {
			return all, err
		}
	}
}
