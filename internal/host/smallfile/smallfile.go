package smallfile

import (
	"os"
	"path/filepath"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
)

// IdentityName is the file that marks a data directory as that of a node, and not of a client.
const IdentityName = "identity"

// Replace atomically and durably replaces the content of a file.
func Replace(path string, text []byte) error {
	tmp := path + ".tmp"
	f, err := os.OpenFile(tmp, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return errs.Wrap(errs.IO, err, "write %s", path)
	}
	_, err = f.Write(text)
	if err == nil {
		err = f.Sync()
	}
	if closeErr := f.Close(); err == nil {
		err = closeErr
	}
	if err == nil {
		err = os.Rename(tmp, path)
	}
	if err == nil {
		err = SyncDir(filepath.Dir(path))
	}
	if err != nil {
		return errs.Wrap(errs.IO, err, "write %s", path)
	}
	return nil
}

// SyncDir makes the entries of a directory durable.
func SyncDir(path string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	defer dir.Close()
	return dir.Sync()
}

// Halt durably records why a node or a client has stopped for a rollback. Its status then says so, and a node
// does not start again until the operator has decided.
func Halt(data string, why error) error {
	return Replace(filepath.Join(data, control.HaltedName), control.EncodeHalt(why))
}
