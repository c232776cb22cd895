package history

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/usage"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// Snapshot describes a snapshot.
type Snapshot struct {
	Name           string    `json:"name"`
	Dir            string    `json:"directory"` // absolute; ".." if it is above the mount's directory
	Time           time.Time `json:"time"`
	UID            uint32    `json:"uid"`
	*SnapshotSizes           // nil unless asked for
}

// SnapshotSizes are bytes of one replica before compression, and include the files of all users.
type SnapshotSizes struct {
	// Exclusive is the history that no other snapshot shows. Deleting the snapshot frees it, as soon
	// as the retention policy allows.
	Exclusive int64 `json:"exclusive_bytes"`
	Frees     int64 `json:"frees_now_bytes"` // the part of Exclusive that the policy no longer retains
}

// SnapshotOptions selects what Snapshots returns.
type SnapshotOptions struct {
	Above bool // also those of the directories above the target, which may then be a file or be deleted
	Below bool // also those of the directories below it
	Sizes bool // this takes as long as Du
	// Protected omits those that a confined client could delete.
	Protected bool
}

// Snapshots lists the snapshots of a directory, oldest first. It omits those of directories that the
// caller may not list.
func Snapshots(ctx context.Context, t mountcall.Target, o SnapshotOptions) ([]Snapshot, error) {
	q := usage.Query{Topic: usage.TopicSnapshots, Above: o.Above, Below: o.Below, Sizes: o.Sizes, Protected: o.Protected}
	report, err := askUsage(ctx, t, q)
	all := make([]Snapshot, len(report.Snapshots))
	for i, s := range report.Snapshots {
		all[i] = Snapshot{Name: string(s.Name), Dir: s.Place.String(), Time: s.At.Time(), UID: s.UID}
		if !s.Outside {
			all[i].Dir = filepath.Join(t.Mount.Dir, all[i].Dir)
		}
		if o.Sizes {
			all[i].SnapshotSizes = &SnapshotSizes{s.Exclusive, s.Frees}
		}
	}
	return all, err
}

// SnapshotNames returns the sorted names of Snapshots, as far as they can be read.
func SnapshotNames(ctx context.Context, t mountcall.Target, o SnapshotOptions) (names []string) {
	t.Time = ""
	all, _ := Snapshots(ctx, t, o)
	for _, s := range all {
		names = append(names, s.Name)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// CreateSnapshot takes a snapshot of a directory, which is for its owner and root to do, and returns once
// that is durable. It blocks while the mount has no quorum.
func CreateSnapshot(t mountcall.Target, name string) (Snapshot, error) {
	path, err := changeSnapshot(t, name, "create", func(path string) error { return unix.Mkdir(path, 0o777) })
	if err != nil {
		return Snapshot{}, err
	}
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		return Snapshot{}, errs.Wrap(errs.IO, err, "read the new snapshot")
	}
	return Snapshot{Name: name, Dir: t.Abs(), Time: time.Unix(st.Mtim.Unix()), UID: st.Uid}, nil
}

// DeleteSnapshot deletes a snapshot, which is for its owner and root to do, and for the owner of its
// directory unless root took it. It blocks while the mount has no quorum.
func DeleteSnapshot(t mountcall.Target, name string) error {
	_, err := changeSnapshot(t, name, "delete", unix.Rmdir)
	return err
}

func changeSnapshot(t mountcall.Target, name, verb string, change func(path string) error) (string, error) {
	if err := requirePresent(t); err != nil {
		return "", err
	}
	dir := filepath.Join(t.Abs(), "@snapshots")
	quoted := hint.Quote(t.Abs())
	path := dir + "/" + name
	var err error = unix.EINVAL
	if !slices.Contains([]string{"", ".", ".."}, name) && !strings.Contains(name, "/") {
		err = change(path)
	}
	if err == nil {
		if root, err := os.Open(t.Mount.Dir); err == nil {
			defer root.Close()
			if err := root.Sync(); err != nil {
				return "", errs.Wrap(errs.IO, err, "make the change durable")
			}
		}
		return path, nil
	}
	kind := errs.IO
	text := err.Error()
	next := "dfs status"
	_, unreachable := os.Stat(dir + "/.")
	_, missing := os.Stat(t.Abs() + "/")
	switch {
	case errors.Is(err, unix.ENAMETOOLONG) && len(name) <= unix.NAME_MAX:
		kind = errs.NameTooLong
		text = "the path of the directory is too long"
		next = "name a directory above it"
	case errors.Is(err, unix.EINVAL), errors.Is(err, unix.ENAMETOOLONG):
		kind = errs.Invalid
		text = "the name is not valid"
		next = "use up to 255 bytes without @ or /, which do not look like a time"
	case errors.Is(err, unix.EIO), errors.Is(err, unix.ENOTCONN), errors.Is(err, unix.ECONNABORTED):
		kind = errs.Unavailable // it may still take effect
	case errors.Is(missing, unix.ENOENT), errors.Is(missing, unix.ENOTDIR):
		kind = errs.NotFound
		text = quoted + " is not a directory"
		next = "name the directory that the snapshot is of"
	case unreachable != nil:
		kind = errs.AccessDenied
		text = "the mount does not show snapshots to this user"
		next = "check the permissions of the directory, and that the mount has history turned on"
	case errors.Is(err, unix.EEXIST):
		kind = errs.Exists
		text = "it exists"
		next = fmt.Sprintf("choose another name, or: dfs snapshot delete %s %s", hint.Quote(name), quoted)
	case errors.Is(err, unix.ENOENT):
		kind = errs.NotFound
		text = "there is no such snapshot"
		next = "dfs snapshot list " + quoted
	case errors.Is(err, unix.EMLINK):
		kind = errs.TooManyLinks
		text = "there are too many snapshots"
		next = "delete some: dfs snapshot list --recursive " + hint.Quote(t.Mount.Dir)
	case errors.Is(err, unix.EDQUOT):
		kind = errs.OverQuota
		text = "the history budget is used up"
		next = "dfs retention"
	case errors.Is(err, unix.EROFS):
		kind = errs.ReadOnly
		text = "the mount is read-only"
		next = "use a writable mount"
	case errors.Is(err, os.ErrPermission):
		kind = errs.NotPermitted
		text = "permission denied"
		next = "name a directory that you own"
		if verb == "delete" {
			next = "users delete only their own snapshots and those of their directories; " +
				"for one that root took, ask root on a node"
		}
	}
	return "", hint.Add(errs.New(kind, "%s snapshot %q: %s", verb, name, text), "%s", next)
}
