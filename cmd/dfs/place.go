package main

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"dfs/internal/control"
	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/ids"
	"dfs/internal/mountpoint"
)

// place is a directory in a mount.
type place struct {
	path string  // without symbolic links
	ino  ids.Ino // what the filesystem calls it
	data string  // the data directory of the node that has it mounted
}

// findDir looks for a directory. That may have to wait for a majority of the nodes.
func (e *env) findDir(ctx context.Context, dir string) (place, error) {
	return await(ctx, e, nodeNear(dir), func() (place, error) { return findDir(dir) })
}

func findDir(dir string) (place, error) {
	path, err := realPath(dir)
	if err != nil {
		return place{}, err
	}
	info, err := os.Stat(path)
	if err != nil {
		return place{}, errs.Wrap(errs.NotFound, err, "look for the directory")
	}
	if !info.IsDir() {
		return place{}, hint.Add(errs.New(errs.NotDirectory, "%s is not a directory", dir), "name the directory that it is in")
	}
	data, ok := nodeOf(path)
	if !ok {
		return place{}, hint.Add(errs.New(errs.Invalid, "%s is not in a dfs", dir), adviceMounted)
	}
	return place{path, ids.Ino(info.Sys().(*syscall.Stat_t).Ino), data}, nil
}

const adviceMounted = "name a directory below a mount point; to see them: findmnt -t fuse.dfs"

// realPath returns the absolute path without symbolic links.
func realPath(path string) (string, error) {
	full, err := filepath.Abs(path)
	if err == nil {
		full, err = filepath.EvalSymlinks(full)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return "", hint.Add(errs.New(errs.NotFound, "%s does not exist", path), adviceMounted)
	}
	if errors.Is(err, syscall.ENOTCONN) {
		next := "the process behind the mount is gone: start the node again"
		data := nodeNear(path)
		if pid, _ := control.Holder(data); pid != 0 {
			next = "its node has been started again and is not ready yet: dfs status --data " + hint.Quote(data)
		}
		return "", hint.Add(errs.Wrap(errs.Unavailable, err, "look for %s", path), "%s", next)
	}
	if err != nil {
		return "", errs.Wrap(errs.IO, err, "look for %s", path)
	}
	return full, nil
}

// nodeOf returns the data directory of the node in whose mount a real path is; false if it is in none.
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

// nodeNear returns the data directory of the node in whose mount a path seems to be, "" if it seems to be in none. It asks no
// filesystem, so it does not wait for one, and does not see where symbolic links lead.
func nodeNear(path string) string {
	if !filepath.IsAbs(path) {
		here, err := os.Readlink("/proc/self/cwd") // os.Getwd looks at the directory itself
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

// nodeHere returns the data directory of the node in whose mount the working directory is, or else of the only one that is mounted
// on this machine.
func nodeHere() (string, error) {
	if here, err := realPath("."); err == nil {
		if data, ok := nodeOf(here); ok {
			return data, nil
		}
	}
	nodes, err := mountedNodes()
	if err != nil {
		return "", err
	}
	if len(nodes) > 1 {
		return "", usageError("cd to the mount of one, or add: --data "+hint.Quote(nodes[0]), "%d nodes are mounted here: which one is meant?", len(nodes))
	}
	return nodes[0], nil
}

// isPast says of what findDir returned whether it is as of a moment of the past.
func isPast(ino ids.Ino) bool { return ino >= 1<<63 }
