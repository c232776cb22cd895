package main

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"dfs/internal/api/control"
	"dfs/internal/client"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/mountpoint"
)

// mountDir is a directory in a dfs mount.
type mountDir struct {
	path string  // absolute, without symbolic links
	ino  ids.Ino // inode number
	data string  // data directory of the node that serves the mount
}

// findDir resolves a directory in a mount. It blocks while the node has no quorum.
func (e *env) findDir(ctx context.Context, dir string) (mountDir, error) {
	return await(ctx, e, guessNode(dir), func() (mountDir, error) { return findDir(dir) })
}

func findDir(dir string) (mountDir, error) {
	path, err := realPath(dir)
	if err != nil {
		return mountDir{}, err
	}
	info, err := os.Stat(path)
	if err != nil {
		return mountDir{}, errs.Wrap(errs.NotFound, err, "stat the directory")
	}
	if !info.IsDir() {
		return mountDir{}, hint.Add(errs.New(errs.NotDirectory, "%s is not a directory", dir),
			"name the directory that it is in")
	}
	data, ok := nodeOf(path)
	if !ok {
		return mountDir{}, hint.Add(errs.New(errs.Invalid, "%s is not in a dfs", dir), hintMounted)
	}
	return mountDir{path, ids.Ino(info.Sys().(*syscall.Stat_t).Ino), data}, nil
}

const hintMounted = "name a directory below a mount point; to see them: findmnt -t fuse.dfs"

// realPath returns the absolute path without symbolic links.
func realPath(path string) (string, error) {
	full, err := filepath.Abs(path)
	if err == nil {
		full, err = filepath.EvalSymlinks(full)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return "", hint.Add(errs.New(errs.NotFound, "%s does not exist", path), hintMounted)
	}
	if errors.Is(err, syscall.ENOTCONN) {
		next := "the process behind the mount is gone: start the node again"
		data := guessNode(path)
		if pid, _ := control.Holder(data); pid != 0 {
			next = "the node has restarted and is not ready yet: dfs status --data " + hint.Quote(data)
		}
		return "", hint.Add(errs.Wrap(errs.Unavailable, err, "resolve %s", path), "%s", next)
	}
	if err != nil {
		return "", errs.Wrap(errs.IO, err, "resolve %s", path)
	}
	return full, nil
}

// nodeOf returns the data directory of the node whose mount contains a resolved path.
func nodeOf(path string) (data string, ok bool) {
	for at := path; ; at = filepath.Dir(at) {
		if m, mounted := mountpoint.At(at); mounted {
			return m.Source, m.Type == mountpoint.Type && filepath.IsAbs(m.Source)
		}
		if at == filepath.Dir(at) {
			return "", false
		}
	}
}

// guessNode is like nodeOf but consults only the mount table, so it never blocks and does not
// follow symbolic links. It returns "" for a path outside dfs.
func guessNode(path string) string {
	if !filepath.IsAbs(path) {
		here, err := os.Readlink("/proc/self/cwd") // os.Getwd would stat the directory
		if err != nil {
			return ""
		}
		path = filepath.Join(here, path)
	}
	var near mountpoint.Mount
	mounts, _ := mountpoint.List()
	for _, m := range mounts {
		below := strings.HasPrefix(filepath.Clean(path)+"/", strings.TrimSuffix(m.Path, "/")+"/")
		if below && len(m.Path) >= len(near.Path) {
			near = m
		}
	}
	if near.Type != mountpoint.Type || !filepath.IsAbs(near.Source) {
		return ""
	}
	return near.Source
}

// defaultNode returns the data directory of the node whose mount contains the working directory, or
// else of the only node mounted on this machine.
func defaultNode() (string, error) {
	if here, err := realPath("."); err == nil {
		if data, ok := nodeOf(here); ok {
			return data, nil
		}
	}
	nodes, err := mountedNodes()
	if err != nil {
		return "", err
	}
	if storing := slices.DeleteFunc(slices.Clone(nodes), client.IsEnrolled); len(storing) > 0 {
		nodes = storing
	}
	if len(nodes) > 1 {
		return "", usageError("cd to the mount of one, or add: --data "+hint.Quote(nodes[0]),
			"%d nodes are mounted here: which one is meant?", len(nodes))
	}
	return nodes[0], nil
}
