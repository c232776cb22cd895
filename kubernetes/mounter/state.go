package mounter

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"

	"dfs/internal/fs/fsstore"
	"dfs/internal/host/smallfile"
	"dfs/internal/rpc"
)

// The files of the shared directory.
const (
	programName  = "dfs-csi"
	logName      = "log"
	resolverName = "resolv.conf"
	clientsName  = "clients"
	mountName    = "mount.json"
)

// A Mount describes a client.
type Mount struct {
	Name    string `json:"name"`    // unique on the machine; a file name of up to 255 bytes
	Path    string `json:"path"`    // the mount point
	Options string `json:"options"` // those of dfs mount, separated by commas
}

// The requests of a plugin. Each can be repeated.
const (
	listMethod    rpc.Method[rpc.None, []Mount]      = "list"
	mountMethod   rpc.Method[mountRequest, rpc.None] = "mount"
	unmountMethod rpc.Method[string, rpc.None]       = "unmount"
	upgradeMethod rpc.Method[rpc.None, rpc.None]     = "upgrade"
)

type mountRequest struct {
	Mount Mount
	Token string
}

// A State is the absolute path of the directory that a plugin shares with its mounter.
type State string

func (s State) file(name string) string { return filepath.Join(string(s), name) }

// Data returns the data directory of a client. It is the source of its mount in the kernel's table.
func (s State) Data(name string) string { return filepath.Join(s.file(clientsName), name) }

// Names lists the clients that have a data directory, whether they run or not.
func (s State) Names() (names []string) {
	entries, _ := os.ReadDir(s.file(clientsName)) // it is missing before the first mount
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names
}

// Load returns the Mount with which a client was last started.
func (s State) Load(name string) (m Mount, _ error) {
	text, err := os.ReadFile(filepath.Join(s.Data(name), mountName))
	if err != nil {
		return m, err
	}
	return m, json.Unmarshal(text, &m)
}

// reset leaves nothing in the data directory of a client but its Mount and its lost calls, which pods outlive.
// An earlier Mount stays until the new one replaces it, because the plugin could not repair the volume without one.
func (s State) reset(m Mount) error {
	dir := s.Data(m.Name)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if e.Name() != mountName && e.Name() != fsstore.JournalName {
			err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
		}
	}
	if err != nil {
		return err
	}
	text, _ := json.Marshal(m) // it has only strings
	return smallfile.Replace(filepath.Join(dir, mountName), text)
}
