package maintenance

import (
	"path/filepath"

	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/index"
	"dfs/namespace"
)

// pathFinder resolves directory inodes to paths, and caches the results.
type pathFinder struct {
	names  index.Reader
	known  map[ids.Ino]string
	listed map[ids.Ino]bool
}

func (e *Env) newPathFinder() *pathFinder {
	return &pathFinder{
		names: e.Index.At(ids.Namespace, hlc.Latest),
		known: map[ids.Ino]string{ids.RootIno: e.MountPoint}, listed: map[ids.Ino]bool{},
	}
}

// of returns the path of a directory, or "" if it was removed.
func (p *pathFinder) of(dir ids.Ino) string {
	if path, ok := p.known[dir]; ok {
		return path
	}
	parent, err := namespace.Parent(p.names, dir)
	if err != nil || p.listed[parent] {
		return ""
	}
	above := p.of(parent)
	p.listed[parent] = true
	namespace.List(p.names, parent, "", func(name string, ino ids.Ino, t namespace.Type) bool {
		if t == namespace.Directory {
			p.known[ino] = filepath.Join(above, name)
		}
		return true
	})
	return p.known[dir]
}
