package fsstore

import (
	"context"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/shards/router"
)

// ReadFile implements vfs.Reader.
func (s *Store) ReadFile(ctx context.Context, r index.Reader, ino ids.Ino, off int64, p []byte) (int, error) {
	return s.reader.Read(ctx, r, ino, off, p)
}

// Query is the router.Config.Query that serves ReadFile. r must be a state of a data shard, and request
// an encoded contents.Request.
func Query(r index.Reader, readData router.ReadData, request, p []byte) (int, error) {
	q, err := contents.DecodeRequest(request)
	if err != nil {
		return 0, err
	}
	return q.Serve(r, p, readData)
}
