package maintenance

import (
	"path/filepath"

	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/index"
	"dfs/namespace"
	"dfs/shards/group"
)

// pathFinder resolves directory inodes to paths, and caches the results.
type pathFinder struct {
	names  index.Reader
	known  map[ids.Ino]string
	listed map[ids.Ino]bool
	bytes  int // total length of the paths returned by of
}

// maxPathBytes bounds the paths in one response. JSON may take six bytes for one.
const maxPathBytes = 256 << 10

// newPathFinder returns a pathFinder for a replica that owns the namespace.
func newPathFinder(r *group.Replica, mountPoint string) *pathFinder {
	return &pathFinder{
		names: r.Index.At(ids.Namespace, hlc.Latest),
		known: map[ids.Ino]string{ids.RootIno: mountPoint}, listed: map[ids.Ino]bool{},
	}
}

// of returns the path of a directory, or "" if it was removed.
func (p *pathFinder) of(dir ids.Ino) string {
	path := p.find(dir)
	p.bytes += len(path)
	return path
}

func (p *pathFinder) find(dir ids.Ino) string {
	if path, ok := p.known[dir]; ok {
		return path
	}
	parent, err := namespace.Parent(p.names, dir)
	if err != nil || p.listed[parent] {
		return ""
	}
	above := p.find(parent)
	p.listed[parent] = true
	namespace.List(p.names, parent, "", func(name string, ino ids.Ino, t namespace.Type) bool {
		if t == namespace.Directory {
			p.known[ino] = filepath.Join(above, name)
		}
		return true
	})
	return p.known[dir]
}
