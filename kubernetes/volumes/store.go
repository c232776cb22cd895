package volumes

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/api/mountcall"
	"dfs/internal/cli/history"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// The directories of a Store.
const (
	liveDir     = "volumes"
	creatingDir = "creating"
	deletedDir  = "deleted"
	attachedDir = "attached"
	dataName    = "data"
)

const specXattr = "user.dfs.volume"

// A Store is the open directory. It is safe for concurrent use.
type Store struct {
	root  *os.Root
	top   *os.File // the same directory, for Commit
	mount mountcall.Mount
}

// Open opens the Store in the mount at dir, which must not queue changes. It fails with errs.Unavailable if dfs is
// not mounted there. The caller must call Commit.
func Open(dir string) (_ *Store, err error) {
	s := new(Store)
	if s.root, err = os.OpenRoot(dir); err != nil {
		return nil, err
	}
	if s.top, err = s.root.Open("."); err != nil {
		s.root.Close()
		return nil, err
	}
	t, err := mountcall.ResolveDir(dir)
	s.mount = t.Mount
	if err != nil || t.Path != "." || !s.isMount() {
		s.close()
		return nil, errs.New(errs.Unavailable, "dfs is not mounted at %s", dir)
	}
	return s, nil
}

// isMount reports whether the open directory is still the one at the path of the mount.
func (s *Store) isMount() bool {
	opened, err1 := s.top.Stat()
	named, err2 := os.Stat(s.mount.Dir)
	return err1 == nil && err2 == nil && os.SameFile(opened, named)
}

// Commit closes the Store once its changes are durable. If it fails, no result of the Store can be trusted: the mount
// may have lost changes, or gone away so that volumes seemed to be missing.
func (s *Store) Commit() error {
	defer s.close()
	return s.top.Sync()
}

func (s *Store) close() {
	s.top.Close()
	s.root.Close()
}

func (s *Store) target(names ...string) mountcall.Target {
	return mountcall.Target{Mount: s.mount, Path: path.Join(names...)}
}

// list returns the sorted names in a directory, which may be missing.
func (s *Store) list(dir string) ([]string, error) {
	entries, err := fs.ReadDir(s.root.FS(), dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	var names []string
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names, err
}

func (s *Store) exists(names ...string) (bool, error) {
	_, err := s.root.Lstat(path.Join(names...))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// validID matches the IDs of volumes and the names of snapshots. Two of them fit into the 128 bytes that CSI allows.
var validID = regexp.MustCompile(`^[a-z][a-z0-9-]{0,62}$`)

// IsID reports whether text could be the ID of a volume. It is then a harmless file name.
func IsID(text string) bool { return validID.MatchString(text) }

// IDFor returns the ID of the volume with any name. The names that Kubernetes chooses are their own IDs.
func IDFor(name string) string {
	if IsID(name) {
		return name
	}
	return hashed("volume-", name)
}

func hashed(prefix, name string) string {
	sum := sha256.Sum256([]byte(name))
	return fmt.Sprintf("%s%x", prefix, sum[:16])
}

// DataPath returns the path of a volume's root, relative to the directory of the Store.
func DataPath(id string) string { return path.Join(liveDir, id, dataName) }

// A Spec describes a volume as it was created.
type Spec struct {
	Size int64 `json:"size"` // in bytes
	// Keep is how long replaced versions are retained, or retention.Forever for as long as around the volume.
	Keep    time.Duration `json:"keep"`
	Budget  int64         `json:"budget,omitempty"`  // for history, in bytes; 0 for the default of a quota
	History string        `json:"history,omitempty"` // the mount option; the Store only records it
	Source  Source        `json:"source,omitzero"`
}

// A Source says what a volume starts with. The zero value is nothing.
type Source struct {
	Volume   string `json:"volume,omitempty"`
	Snapshot string `json:"snapshot,omitempty"` // the name of one of that volume
	At       string `json:"at,omitempty"`       // in place of Snapshot: anything that @t= takes, or "" for the present
	// SkipPurged accepts a copy without the files whose contents dfs purge has erased.
	SkipPurged bool `json:"skip_purged,omitempty"`
}

// A Volume describes a volume that exists.
type Volume struct {
	ID       string
	Spec     Spec
	Capacity int64 // the present limit, in bytes
}

// Get returns a volume. It fails with errs.NotFound if there is none.
func (s *Store) Get(ctx context.Context, id string) (v Volume, err error) {
	if err := s.require(id); err != nil {
		return v, err
	}
	dir, err := s.root.Open(path.Join(liveDir, id))
	if err != nil {
		return v, err
	}
	defer dir.Close()
	text := make([]byte, 4096)
	n, err := unix.Fgetxattr(int(dir.Fd()), specXattr, text)
	if err == nil {
		err = json.Unmarshal(text[:n], &v.Spec)
	}
	if err != nil {
		return v, errs.Wrap(errs.IO, err, "read the attribute %s of %s/%s", specXattr, liveDir, id)
	}
	limits, err := s.limits(ctx, s.target(liveDir, id))
	v.ID, v.Capacity = id, limits[path.Join(liveDir, id)]
	return v, err
}

// require fails with errs.NotFound unless a volume exists.
func (s *Store) require(id string) error {
	if IsID(id) {
		if ok, err := s.exists(liveDir, id); ok || err != nil {
			return err
		}
	}
	return NotFound(id)
}

// NotFound returns the error for a volume that does not exist.
func NotFound(id string) error {
	return hint.Add(errs.New(errs.NotFound, "there is no volume %q", id),
		"it was deleted, or the driver's token is for another cluster or directory")
}

// limits returns the sizes of the quotas at and below a directory, by path.
func (s *Store) limits(ctx context.Context, t mountcall.Target) (map[string]int64, error) {
	quotas, err := history.Quotas(ctx, t)
	sizes := map[string]int64{}
	for _, q := range quotas {
		sizes[q.Path] = int64(q.BytesLimit)
	}
	return sizes, err
}

// List returns the ID and the Capacity of every volume.
func (s *Store) List(ctx context.Context) (all []Volume, _ error) {
	ids, err := s.list(liveDir)
	if err != nil {
		return nil, err
	}
	limits, err := s.limits(ctx, s.target("."))
	for _, id := range ids {
		all = append(all, Volume{ID: id, Capacity: limits[path.Join(liveDir, id)]})
	}
	return all, err
}

// Resize sets the limit of a volume, in bytes.
func (s *Store) Resize(ctx context.Context, id string, size int64) error {
	_, err := history.SetQuota(ctx, s.target(liveDir, id), mountcall.SetQuotaRequest{Bytes: new(uint64(size))})
	return err
}

// Attach records that a machine may mount a volume. machine must be a file name. With exclusive, it fails with
// errs.Busy if another machine may.
func (s *Store) Attach(id, machine string, exclusive bool) error {
	if err := s.require(id); err != nil {
		return err
	}
	dir := path.Join(attachedDir, id)
	others, err := s.list(dir)
	if err != nil {
		return err
	}
	others = slices.DeleteFunc(others, func(m string) bool { return m == machine })
	if exclusive && len(others) > 0 {
		return hint.Add(errs.New(errs.Busy, "volume %s is in use on %s", id, strings.Join(others, ", ")),
			"stop its pods there, or use ReadWriteMany; if Kubernetes no longer knows that machine, "+
				"remove %s below the driver's directory", dir)
	}
	return s.root.MkdirAll(PermitPath(id, machine), 0o700)
}

// PermitPath returns the directory that exists from Attach until Detach begins, relative to that of the Store.
func PermitPath(id, machine string) string { return path.Join(attachedDir, id, machine, "permit") }

// Detach undoes Attach, for all machines if machine is "". id must satisfy IsID. It calls revoke when the machine has
// lost its permit, and before another can get the volume.
func (s *Store) Detach(id, machine string, revoke func() error) error {
	machines, err := s.list(path.Join(attachedDir, id))
	for _, m := range machines {
		if err == nil && (machine == "" || m == machine) {
			err = s.root.RemoveAll(PermitPath(id, m))
		}
	}
	if err != nil {
		return err
	}
	if err := revoke(); err != nil {
		return err
	}
	return s.root.RemoveAll(path.Join(attachedDir, id, machine))
}
