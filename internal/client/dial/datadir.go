package dial

import (
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/api/control"
	"dfs/internal/host/smallfile"
	"dfs/internal/identity"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/linux/mountpoint"
)

// The files of a client's data directory, apart from the lock and the control socket.
const (
	stateName = control.ClientStateName
	keyName   = "client.key"
	trustName = "trust.json" // see trustStore
)

// unmountGrace is how long an unmounted client may still hold the lock of its data directory.
const unmountGrace = 7 * time.Second

// State is the content of client.json.
type State struct {
	Format      dataformat.Format    `json:"format"` // the newest that the client has used
	Cluster     string               `json:"cluster"`
	Authority   identity.Fingerprint `json:"authority"` // of the token
	Token       string               `json:"token"`     // digest of the token that admitted the client
	Client      ids.NodeID           `json:"client"`
	Incarnation uint32               `json:"incarnation"`         // of the last mount
	Addresses   []string             `json:"addresses"`           // of the nodes, as last known
	ReadOnly    bool                 `json:"read_only,omitempty"` // of the grant, for mounting while no node answers
	Options     string               `json:"options,omitempty"`   // of the last mount, for the process that inherits it
}

// A Dir is a client's locked data directory (CM1).
type Dir struct {
	path  string
	lock  *control.Lock
	Key   ed25519.PrivateKey
	State State                   // zero before the enrolment
	Seen  *smallfile.LandmarkFile // what the client knows to have been durable
}

// IsEnrolled reports whether data is the data directory of a client.
func IsEnrolled(data string) bool {
	_, err := os.Stat(filepath.Join(data, stateName))
	return err == nil
}

// belongsToNode reports whether data is the data directory of a node.
func belongsToNode(data string) bool {
	_, err := os.Lstat(filepath.Join(data, smallfile.IdentityName))
	return err == nil
}

// Open locks and reads a data directory. With create, it creates the directory and the key if
// they are missing.
func Open(ctx context.Context, path string, create bool) (*Dir, error) {
	if err := control.CheckUnlocked(path); err != nil {
		return nil, err
	}
	switch _, err := os.Stat(filepath.Join(path, stateName)); {
	case errors.Is(err, fs.ErrPermission):
		return nil, hint.Add(errs.Wrap(errs.AccessDenied, err, "read the client credentials"),
			"run as the user that made the first mount")
	case belongsToNode(path):
		err := errs.New(errs.Invalid, "%s is the data directory of a node", path)
		return nil, hint.Add(err, "run that node with dfs node, or choose another directory for the client")
	case create:
		if err := os.MkdirAll(path, 0o700); err != nil {
			return nil, hint.Add(errs.Wrap(errs.IO, err, "create the data directory"), "choose another with --data")
		}
	case !IsEnrolled(path):
		return nil, hint.Add(errs.New(errs.NotFound, "there are no client credentials in %s", path),
			"mount with a token first: dfs token create --client on a node, then dfs mount TOKEN MOUNTPOINT here")
	}
	if err := checkFormat(path); err != nil { // before the lock, which writes to the directory
		return nil, err
	}
	lock, err := lockData(ctx, path)
	if err != nil {
		return nil, err
	}
	d := &Dir{path: path, lock: lock}
	if err := d.load(); err != nil {
		return nil, errors.Join(err, lock.Release())
	}
	if d.Seen, err = smallfile.OpenLandmarks(path, smallfile.SeenName); err != nil {
		return nil, errors.Join(err, lock.Release())
	}
	return d, nil
}

// ReadFormat returns the format of a client's data directory. ok is false if its state is missing or damaged.
func ReadFormat(path string) (_ dataformat.Format, ok bool) {
	var s struct{ Format dataformat.Format }
	text, _ := os.ReadFile(filepath.Join(path, stateName))
	ok = json.Unmarshal(text, &s) == nil
	return s.Format, ok
}

// checkFormat fails if this binary does not support the format of the directory. It leaves a missing or damaged
// state to load.
func checkFormat(path string) error {
	f, ok := ReadFormat(path)
	if !ok {
		return nil
	}
	err := dataformat.Self().CheckOpens("the client in "+path, f)
	if f > dataformat.Current { // unlike a node, a client may lag behind its cluster
		return hint.Add(err, "nothing has changed. Install a release that supports format %d, "+
			"or mount with a new token and another data directory", f)
	}
	return err
}

// UseFormat notes that the client has joined a cluster whose active format is f.
func (s *State) UseFormat(f dataformat.Format) {
	s.Format = max(s.Format, min(f, dataformat.Current))
}

// lockData locks a data directory. It waits for a process that is no longer mounted to exit.
func lockData(ctx context.Context, path string) (*control.Lock, error) {
	for deadline := time.Now().Add(unmountGrace); ; {
		lock, err := control.TakeLock(path)
		if !errors.Is(err, errs.Busy) {
			return lock, err
		}
		mounts, _ := mountpoint.List()
		i := slices.IndexFunc(mounts, func(m mountpoint.Mount) bool {
			return m.Source == path && mountpoint.StateOf(m.Path) == mountpoint.Live
		})
		if i >= 0 {
			err := errs.New(errs.Busy, "the client in %s is already mounted at %s", path, mounts[i].Path)
			return nil, hint.Add(err, "use mount --bind, or give each mount its own token: dfs token create --client")
		}
		if time.Now().After(deadline) || !tasks.Sleep(ctx, MinBackoff) {
			err := errs.New(errs.Busy, "another process is using the client in %s", path)
			return nil, hint.Add(err, "dfs status --data %s", hint.Quote(path))
		}
	}
}

func (d *Dir) load() error {
	text, err := os.ReadFile(filepath.Join(d.path, keyName))
	switch enrolled := IsEnrolled(d.path); {
	case errors.Is(err, fs.ErrNotExist) && !enrolled:
		return d.createKey()
	case err == nil:
		if d.Key, err = identity.DecodeKey(text); err != nil || !enrolled {
			break
		}
		if text, err = os.ReadFile(filepath.Join(d.path, stateName)); err == nil {
			err = json.Unmarshal(text, &d.State)
		}
	}
	if err != nil {
		err = errs.Wrap(errs.KindOf(err), err, "read the client credentials in %s", d.path)
	}
	return hint.Add(err, "correct that; if they are damaged, mount with a new token and another --data")
}

func (d *Dir) createKey() (err error) {
	if d.Key, err = identity.NewKey(); err != nil {
		return err
	}
	text, err := identity.EncodeKey(d.Key)
	if err != nil {
		return err
	}
	return smallfile.Replace(filepath.Join(d.path, keyName), text)
}

// Close releases the lock.
func (d *Dir) Close() error { return errors.Join(d.Seen.Close(), d.lock.Release()) }

// Halt records that the client has stopped for cause, an errs.RolledBack, and returns the error for its user.
// next says how to go on.
func (d *Dir) Halt(cause error, next string) error {
	why := hint.Add(errs.New(errs.RolledBack, "the cluster was rolled back, so this client has stopped: %v", cause),
		"the changes since the snapshots of its machines are gone; what the cluster has now is intact. %s", next)
	return errors.Join(why, smallfile.Halt(d.path, why))
}

// AcceptRollback makes a client that has reported a rollback with Halt forget the later state. It does nothing for
// any other client. The caller must have kept nothing of that state, such as open files.
func (d *Dir) AcceptRollback() error {
	if control.Halted(d.path) == nil {
		return nil
	}
	d.Seen.Clear()
	if err := os.Remove(filepath.Join(d.path, control.HaltedName)); err != nil {
		return errs.Wrap(errs.IO, err, "accept the rollback of the cluster")
	}
	return nil
}

// Save durably writes d.State. It keeps the fields that a later release has added.
func (d *Dir) Save() error {
	d.State.UseFormat(dataformat.Oldest)
	return smallfile.ReplaceJSON(filepath.Join(d.path, stateName), &d.State)
}

// Instance returns a text that distinguishes this directory from its copies.
func (d *Dir) Instance() string {
	var st unix.Stat_t
	_ = unix.Stat(d.path, &st) // without it, a mount after a crash only has to wait for a lease
	host, _ := os.Hostname()
	return fmt.Sprintf("%s:%d:%d", host, st.Dev, st.Ino)
}
