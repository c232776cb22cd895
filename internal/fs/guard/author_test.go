package guard

import (
	"testing"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/gateway"
)

// GD1: a client names only itself as the author, which survives where the guard rewrites an operation.
func TestAuthors(t *testing.T) {
	w := newWorld(t)
	g, home, file := w.guard(false, "/home"), w.inos["/home"], w.inos["/home/f"]
	requests := func(a ids.Author) []gateway.Request {
		return []gateway.Request{
			{Sub: shardOf(file), Op: contents.WithAuthor(contents.Write{Ino: file, Quota: 99}.Encode(), a), Size: 1},
			{Op: namespace.WithAuthor(namespace.Unlink{Parent: home, Name: "f"}.Encode(), a)},
		}
	}
	for _, q := range requests(ids.Author{Node: 1, UID: 7}) {
		if kind := w.submit(g, q); kind != denied {
			t.Errorf("an operation in the name of a node: %v", kind)
		}
	}
	own := ids.Author{Node: client, UID: 7}
	for _, q := range requests(own) {
		if kind := w.submit(g, q); kind != ok {
			t.Errorf("an operation in the name of the client: %v", kind)
		}
	}
	attr, _ := contents.Stat(w.Applied(index.NewScope(t.Context()), shardOf(file)), file)
	if attr.Author != own || w.stat(home).Author != own || w.stat(file).Author != own {
		t.Errorf("the authors are %v, %v and %v", attr.Author, w.stat(home).Author, w.stat(file).Author)
	}
}
