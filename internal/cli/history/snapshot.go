package history

import (
	"context"
	"errors"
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
	"dfs/internal/linux/mountpoint"
)

// Snapshot describes a snapshot. Sizes are bytes of one replica before compression, and include the
// files of all users.
type Snapshot struct {
	Name string    `json:"name"`
	Time time.Time `json:"time"`
	UID  uint32    `json:"uid"`
	// Exclusive is the history that no other snapshot shows. Deleting the snapshot frees it, as soon
	// as the retention policy allows.
	Exclusive int64 `json:"exclusive_bytes"`
	Frees     int64 `json:"frees_now_bytes"` // the part of Exclusive that the policy no longer retains
}

// Snapshots lists the snapshots of a mount, oldest first.
func Snapshots(ctx context.Context, m mountcall.Mount) ([]Snapshot, error) {
	report, err := askUsage(ctx, mountcall.Target{Mount: m, Path: "."}, usage.Query{Topic: usage.TopicSnapshots})
	all := []Snapshot{}
	for _, s := range report.Snapshots {
		all = append(all, Snapshot{string(s.Name), s.At.Time(), s.UID, s.Exclusive, s.Frees})
	}
	return all, err
}

// SnapshotNames returns the names of the snapshots of a mount, as far as they can be read. Unlike
// Snapshots, it measures nothing.
func SnapshotNames(m mountcall.Mount) (names []string) {
	entries, _ := os.ReadDir(snapshotsDir(m))
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names
}

// snapshotsDir returns the path of @snapshots.
func snapshotsDir(m mountcall.Mount) string {
	for dir := m.Dir; ; dir = filepath.Dir(dir) {
		if _, mounted := mountpoint.At(dir); mounted || dir == "/" {
			return filepath.Join(dir, "@snapshots")
		}
	}
}

// CreateSnapshot takes a snapshot of the whole filesystem, which takes the right to write to its
// root, and returns once that is durable. It blocks while the mount has no quorum.
func CreateSnapshot(m mountcall.Mount, name string) (Snapshot, error) {
	path, err := changeSnapshot(m, name, "create", func(path string) error { return unix.Mkdir(path, 0o777) })
	if err != nil {
		return Snapshot{}, err
	}
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		return Snapshot{}, errs.Wrap(errs.IO, err, "read the new snapshot")
	}
	return Snapshot{Name: name, Time: time.Unix(st.Mtim.Unix()), UID: st.Uid}, nil
}

// DeleteSnapshot deletes a snapshot, which is for its owner, root and the owner of the root directory
// to do. It blocks while the mount has no quorum.
func DeleteSnapshot(m mountcall.Mount, name string) error {
	_, err := changeSnapshot(m, name, "delete", unix.Rmdir)
	return err
}

func changeSnapshot(m mountcall.Mount, name, verb string, change func(path string) error) (string, error) {
	dir := snapshotsDir(m)
	path := dir + "/" + name
	var err error = unix.EINVAL
	if !slices.Contains([]string{"", ".", ".."}, name) && !strings.Contains(name, "/") {
		err = change(path)
	}
	if err == nil {
		if root, err := os.Open(m.Dir); err == nil {
			defer root.Close()
			if err := root.Sync(); err != nil {
				return "", errs.Wrap(errs.IO, err, "make the change durable")
			}
		}
		return path, nil
	}
	kind, text, next := errs.IO, err.Error(), "dfs status"
	_, unreachable := os.Stat(dir + "/.")
	switch {
	case errors.Is(err, unix.EINVAL), errors.Is(err, unix.ENAMETOOLONG):
		kind, text = errs.Invalid, "the name is not valid"
		next = "use up to 255 bytes without @ or /, which do not look like a time"
	case unreachable != nil:
		kind, text = errs.AccessDenied, "the mount does not show snapshots to this user"
		next = "use a mount of the whole filesystem, with history turned on"
	case errors.Is(err, unix.EEXIST):
		kind, text, next = errs.Exists, "it exists", "choose another name, or: dfs snapshot delete "+hint.Quote(name)
	case errors.Is(err, unix.ENOENT):
		kind, text, next = errs.NotFound, "there is no such snapshot", "dfs snapshot list "+hint.Quote(m.Dir)
	case errors.Is(err, unix.EMLINK):
		kind, text, next = errs.TooManyLinks, "there are too many snapshots", "delete some: dfs snapshot list"
	case errors.Is(err, unix.EROFS):
		kind, text, next = errs.ReadOnly, "the mount is read-only", "use a writable mount of the whole filesystem"
	case errors.Is(err, os.ErrPermission):
		kind, text = errs.NotPermitted, "permission denied"
		next = "snapshots take the right to write to the root of the whole filesystem, and users delete only their own"
	}
	return "", hint.Add(errs.New(kind, "%s snapshot %q: %s", verb, name, text), "%s", next)
}
