package fsstore

import (
	"testing"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/ids"
	"dfs/tests/golden"
)

func TestGoldenQueries(t *testing.T) {
	type query struct {
		ino ids.Ino
		off int64
	}
	golden.Check(t, "contents-queries", []query{{1, 2}}, func(q query) []byte { return contents.ReadRequest(q.ino, q.off) },
		func(b []byte) (q query, err error) {
			request, err := contents.DecodeRequest(b)
			return query{request.Ino, request.Off}, err
		})
}
