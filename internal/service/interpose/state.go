package interpose

import (
	"cmp"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// dataDir is the subdirectory of a saved state or a checkpoint that becomes the server's private
// directory. The other files are up to the profile, or to Checkpoint.
const dataDir = "data"

// fillDir creates the private directory, with the files of cfg.State.
func fillDir(cfg *Config) error {
	if err := makeDir(cfg.Dir); err != nil || cfg.State == "" {
		return err
	}
	if cfg.Consume {
		return os.NewSyscallError("rename", unix.Rename(filepath.Join(cfg.State, dataDir), cfg.Dir))
	}
	return copyTree(filepath.Join(cfg.State, dataDir), cfg.Dir)
}

// walkTree calls visit with the relative path of everything under dir. It fails at anything but files
// and directories, because a link would lead out of a snapshot.
func walkTree(dir string, visit func(path string, isDir bool) error) error {
	return fs.WalkDir(os.DirFS(dir), ".", func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return fmt.Errorf("read %s: %w", dir, err)
		case !entry.IsDir() && !entry.Type().IsRegular():
			return fmt.Errorf("%s is neither a file nor a directory", filepath.Join(dir, path))
		}
		return visit(path, entry.IsDir())
	})
}

func copyTree(from, to string) error {
	return walkTree(from, func(path string, isDir bool) error {
		source := filepath.Join(from, path)
		target := filepath.Join(to, path)
		switch {
		case isDir:
			return os.MkdirAll(target, 0o700)
		case path == redisDump && os.Link(source, target) == nil: // Redis replaces this file, and never changes it
			return nil
		}
		return copyFile(source, target)
	})
}

// copyFile creates a copy of a file. On XFS and Btrfs, the two share their blocks.
func copyFile(from, to string) error {
	source, err := os.Open(from)
	if err != nil {
		return err
	}
	defer source.Close()
	target, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(target, source)
	return cmp.Or(err, target.Close())
}

// readHead returns the first bytes of a file, or nothing if it cannot be read.
func readHead(path string) []byte {
	f, err := os.Open(path)
	if err != nil {
		return nil
	}
	defer f.Close()
	head, _ := io.ReadAll(io.LimitReader(f, 1024))
	return head
}
