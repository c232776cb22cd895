package fsstore

import (
	"context"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/router"
)

// ReadFile reads a file's contents as r shows them, at a replica of its shard.
func (s *Store) ReadFile(ctx context.Context, r index.Reader, ino ids.Ino, off int64, p []byte) (int, error) {
	return s.Query(ctx, r, contents.ReadRequest(ino, off), p)
}

// DecodeQuery is the inverse of contents.ReadRequest. It fails with errs.Invalid.
func DecodeQuery(request []byte) (ino ids.Ino, off int64, err error) {
	d := codec.NewDecoder(request)
	ino = ids.Ino(d.Uvarint())
	off = int64(d.Uvarint())
	if !d.Done() || off < 0 {
		return 0, 0, errs.New(errs.Invalid, "malformed read request")
	}
	return ino, off, nil
}

// Query is the router.Config.Query that serves ReadFile. r must be a state of a data shard.
func Query(r index.Reader, readData router.ReadData, request, p []byte) (int, error) {
	ino, off, err := DecodeQuery(request)
	if err != nil {
		return 0, err
	}
	return contents.Read(r, ino, off, p, readData)
}
