package smallfile

import (
	"bytes"
	"os"
	"path/filepath"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/rewrite"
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

// ReplaceJSON is Replace for a file that holds one value as JSON. It keeps the fields of the file that only a
// later release knows, unless the file is damaged.
func ReplaceJSON[T any](path string, value *T) error {
	old, _ := os.ReadFile(path) // a file that is missing or unreadable has nothing to keep
	text, err := encodeOver(old, value)
	if err != nil {
		return errs.Wrap(errs.KindOf(err), err, "write %s", path)
	}
	return Replace(path, text)
}

// CheckedJSON returns the contents for a file that holds a checksum and one value as JSON. Like ReplaceJSON, it keeps
// the unknown fields of the file at path.
func CheckedJSON[T any](path string, value *T) ([]byte, error) {
	file, _ := os.ReadFile(path)
	old, intact := CheckedText(file)
	if !intact {
		old = nil
	}
	text, err := encodeOver(old, value)
	if err != nil {
		return nil, errs.Wrap(errs.KindOf(err), err, "write %s", path)
	}
	return WithChecksum(text), nil
}

// encodeOver returns value as a line of JSON, with the unknown fields of old if that can be decoded.
func encodeOver[T any](old []byte, value *T) ([]byte, error) {
	text, err := rewrite.JSON(bytes.TrimSpace(old), value)
	if errs.KindOf(err) == errs.Corrupt {
		text, err = rewrite.JSON(nil, value)
	}
	return append(text, '\n'), err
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
