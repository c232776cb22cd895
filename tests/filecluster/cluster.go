package filecluster

import (
	"slices"
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards"
	"dfs/shards/gateway"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
)

// Every test uses this inode, in whichever shard, and this node as a non-member.
const (
	File     ids.Ino    = 7
	Outsider ids.NodeID = 9
)

// New returns a cluster of three groups and three shards, in which group 1 owns everything.
func New(t *testing.T, skew map[ids.Group]time.Duration) *routertest.Cluster {
	return routertest.New(t, routertest.Config{
		App: fsmachine.Machine{}, Shards: 3, Groups: 3, Skew: skew,
		Router: router.Config{Query: ReadFile},
	})
}

// ReadFile is the Query of such a cluster. The request is one byte, an inode number.
func ReadFile(r index.Reader, read gateway.ReadData, request, p []byte) (int, error) {
	return contents.Read(r, ids.Ino(request[0]), 0, p, read)
}

// NewSplit returns a cluster in which group 2 owns shard 1 and group 3 owns shard 2.
func NewSplit(t *testing.T, skew map[ids.Group]time.Duration) *routertest.Cluster {
	c := New(t, skew)
	c.Move(2, 1)
	c.Move(3, 2)
	return c
}

// Do submits an operation that must succeed.
func Do(t *testing.T, r *router.Router, sub ids.Subgroup, op []byte, data ...[]byte) shards.Result {
	t.Helper()
	call := must(r.Foreground().Submit(t.Context(), sub, op, slices.Concat(data...), router.SubmitOptions{}))
	res := must(call.Wait(t.Context()))
	if res.Kind != errs.OK {
		t.Fatalf("operation on subgroup %d: %v", sub, res.Kind)
	}
	return res
}

// AppendOp appends its data to File.
var AppendOp = contents.Append{Ino: File}.Encode()

// ContentsOf returns the contents of a file in a state.
func ContentsOf(t *testing.T, r *router.Router, state index.Reader, ino ids.Ino) string {
	p := make([]byte, 2<<20)
	return string(p[:must(r.Query(t.Context(), state, []byte{byte(ino)}, p))])
}

// ReadAll returns the current contents of File in a shard.
func ReadAll(t *testing.T, r *router.Router, sub ids.Subgroup) string {
	return ContentsOf(t, r, must(r.ReadLatest(index.NewScope(t.Context()), sub)), File)
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
