package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"dfs/internal/api/mountcall"
	"dfs/internal/client/dial"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/mountpoint"
)

// guessNode returns the data directory of the node whose mount contains a path, or "" for a path outside
// dfs. Like guessMount, it never blocks.
func guessNode(path string) string {
	if m := guessMount(path); m.Type == mountpoint.Type && filepath.IsAbs(m.Source) {
		return m.Source
	}
	return ""
}

// guessMount returns the mount that contains a path. Unlike mountcall.Resolve it consults only the mount
// table, so it never blocks and does not follow symbolic links.
func guessMount(path string) (near mountpoint.Mount) {
	if !filepath.IsAbs(path) {
		here, err := os.Readlink("/proc/self/cwd") // os.Getwd would stat the directory
		if err != nil {
			return near
		}
		path = filepath.Join(here, path)
	}
	mounts, _ := mountpoint.List()
	for _, m := range mounts {
		below := strings.HasPrefix(filepath.Clean(path)+"/", strings.TrimSuffix(m.Path, "/")+"/")
		if below && len(m.Path) >= len(near.Path) {
			near = m
		}
	}
	return near
}

// defaultNode returns the data directory of the node whose mount contains the working directory, or
// else of the only node mounted on this machine.
func defaultNode() (string, error) {
	if here, err := mountcall.ResolveDir("."); err == nil && filepath.IsAbs(here.Mount.Source) {
		return here.Mount.Source, nil
	}
	return onlyNode()
}

// onlyNode returns the data directory of the only node mounted on this machine, or else of the only client. It never
// blocks.
func onlyNode() (string, error) {
	nodes, err := mountedNodes()
	if err != nil {
		return "", err
	}
	if storing := slices.DeleteFunc(slices.Clone(nodes), dial.IsEnrolled); len(storing) > 0 {
		nodes = storing
	}
	if len(nodes) > 1 {
		return "", usageError("cd to the mount of one, or add: --data "+hint.Quote(nodes[0]),
			"%d nodes are mounted here: which one is meant?", len(nodes))
	}
	return nodes[0], nil
}

// defaultClient is defaultNode for a client.
func defaultClient() (string, error) {
	if here := guessNode("."); here != "" && dial.IsEnrolled(here) {
		return here, nil
	}
	mounted, err := mountedNodes()
	clients := slices.DeleteFunc(mounted, func(data string) bool { return !dial.IsEnrolled(data) })
	if err == nil && len(clients) != 1 {
		err = usageError("cd to the mount of one, or add --data", "%d clients are mounted here", len(clients))
	}
	if err != nil {
		return "", err
	}
	return clients[0], nil
}
