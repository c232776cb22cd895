package history

import (
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// Lookup resolves a name in a directory that is not live. The caller must Authorize the result.
func (v *Viewer) Lookup(dir Node, name string) (Node, error) {
	switch dir.Kind {
	case Historical:
		return v.lookupEntry(dir, name)
	case HistoryDir:
		return v.lookupVersionDir(dir, name)
	case VersionDir:
		return v.lookupVersion(dir, name)
	case SnapshotsDir:
		return v.lookupSnapshot(dir, name)
	}
	return Node{}, errs.NotDirectory
}

// lookupEntry looks up a name in a historical directory.
func (v *Viewer) lookupEntry(dir Node, name string) (Node, error) {
	r, err := v.history.reads.AsOf(v.ctx, ids.Namespace, dir.At)
	if err != nil {
		return Node{}, err
	}
	ino, _, err := namespace.Lookup(r, dir.Ino, name)
	if err == nil {
		return dir.Child(name, ino), nil
	}
	if denied := v.Authorize(dir.Child(name, 0), 0); denied != nil {
		err = denied
	}
	return Node{}, v.history.CheckEntriesRetained(v.ctx, dir, err)
}

// An Entry is a name in a virtual directory.
type Entry struct {
	Name string
	Node Node
	Type namespace.Type
}

// List returns the entries of a virtual directory that the caller may see.
func (v *Viewer) List(dir Node) ([]Entry, error) {
	switch dir.Kind {
	case HistoryDir:
		return v.history.listHistory(v, dir)
	case VersionDir:
		return v.history.listVersionDir(v, dir)
	case SnapshotsDir:
		return v.history.listSnapshots(v.ctx, dir)
	}
	return nil, errs.NotDirectory
}
