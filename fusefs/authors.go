package fusefs

import (
	"context"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// Operations that change a file carry their author, which dfs log shows. The author of a write is
// the caller that opened the handle, since the kernel may write pages back on another's behalf.

// withAuthor adds an author to an operation on a subgroup, if the operation takes one.
func withAuthor(sub ids.Subgroup, op []byte, a ids.Author) []byte {
	if sub == ids.Namespace {
		return namespace.WithAuthor(op, a)
	}
	return contents.WithAuthor(op, a)
}

// withCaller is withAuthor for the caller of a request, if ctx belongs to one.
func withCaller(ctx context.Context, sub ids.Subgroup, op []byte) []byte {
	c, ok := ctx.(*vfs.Caller)
	if !ok || sub == ids.Namespace && !namespace.TakesAuthor(op) || sub != ids.Namespace && !contents.TakesAuthor(op) {
		return op
	}
	// The caller goes on using op, which withAuthor changes in place.
	return withAuthor(sub, append(make([]byte, 0, len(op)+16), op...), c.Author())
}
