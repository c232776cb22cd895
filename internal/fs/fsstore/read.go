package fsstore

import (
	"context"
	"sync"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/stripe"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/ids"
	"dfs/shards/gateway"
	"dfs/shards/router"
)

// ReadFile implements state.Source.
func (s *Store) ReadFile(ctx context.Context, r index.Reader, ino ids.Ino, off int64, p []byte) (int, error) {
	return s.reader.Read(ctx, r, ino, off, p)
}

// MissingRanges implements state.Source.
func (s *Store) MissingRanges(ctx index.Scope, r index.Reader, ino ids.Ino, off int64) ([]contents.Part, int64, error) {
	return s.reader.Missing(ctx, r, ino, off)
}

// Query is the router.Config.Query that serves ReadFile. r must be a state of a data shard, and request
// an encoded contents.Request.
func Query(r index.Reader, readData gateway.ReadData, request, p []byte) (int, error) {
	q, err := contents.DecodeRequest(request)
	if err != nil {
		return 0, err
	}
	return q.Serve(r, p, readData)
}

// Translator is the router.Translator of the filesystem. The zero value is ready for use with one router.
type Translator struct {
	once   sync.Once
	reader *stripe.Reader
}

// Row implements router.Translator.
func (*Translator) Row(f dataformat.Format, sub ids.Subgroup, key, value []byte) []byte {
	if sub == ids.Namespace {
		return value
	}
	return contents.RowFor(f, key, value)
}

// Query implements router.Translator. It reads a file that has remote extents.
func (t *Translator) Query(ctx context.Context, r *router.Router, state index.Reader, request, p []byte) (int, error) {
	t.once.Do(func() { t.reader = stripe.NewReader(r, func(context.Context) {}) })
	q, err := contents.DecodeRequest(request)
	if err != nil {
		return 0, err
	}
	return t.reader.Read(ctx, state, q.Ino, q.Off, p)
}
