package fusefs

import (
	"context"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/history"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/ids"
)

type stateReader struct {
	*vfs.StateReader
	store vfs.Store
}

// forNode returns a subgroup's state at n's timestamp, or the current state if n is not historical.
func (sr *stateReader) forNode(ctx context.Context, n *node, sub ids.Subgroup) (index.Reader, error) {
	if n.kind == history.Historical {
		return sr.AsOf(ctx, sub, n.at)
	}
	return sr.Latest(ctx, sub)
}

// namespace is forNode for the namespace.
func (sr *stateReader) namespace(ctx context.Context, n *node) (index.Reader, error) {
	return sr.forNode(ctx, n, ids.Namespace)
}

// contents returns the state of a file's data shard at n's timestamp. For a live file, it includes
// every write that has returned on this node.
func (sr *stateReader) contents(ctx context.Context, n *node) (index.Reader, error) {
	if n.live() {
		if err := n.file().writes.drain(ctx); err != nil {
			return nil, err
		}
	}
	return sr.forNode(ctx, n, sr.store.DataShard(n.ino))
}

// fileAttr returns the data shard's part of a regular file's attributes.
func (sr *stateReader) fileAttr(ctx context.Context, n *node) (contents.Attr, error) {
	if sr.store.Local() { // saves an allocation
		return sr.readFileAttr(ctx, n)
	}
	return vfs.Fetch(ctx, sr.store, sr.store.DataShard(n.ino), func(ctx context.Context) (contents.Attr, error) {
		return sr.readFileAttr(ctx, n)
	})
}

func (sr *stateReader) readFileAttr(ctx context.Context, n *node) (contents.Attr, error) {
	r, err := sr.contents(ctx, n)
	if err != nil {
		return contents.Attr{}, err
	}
	a, _ := contents.Stat(r, n.ino)
	return a, nil
}

func (sr *stateReader) forTraversal(ctx context.Context, n *node) (r index.Reader, err error) {
	if n.id != rootID {
		return sr.namespace(ctx, n)
	}
	return sr.ForRoot(ctx)
}
