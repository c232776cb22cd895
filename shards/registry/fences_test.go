package registry

import (
	"slices"
	"testing"

	"dfs/internal/leaf/ids"
	"dfs/shards/group"
)

// A group that has the count of skipped fences must have the fences, so List returns all, and the count last.
func TestListFences(t *testing.T) {
	var store Memory
	writer, reader := Fences{store.NewClient()}, Fences{store.NewClient()}
	for _, node := range []ids.NodeID{2, 10} {
		if err := Update(t.Context(), writer.Client, FenceKey(node), increment); err != nil {
			t.Fatal(err)
		}
		if _, err := writer.Skip(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	want := []group.Fence{{Origin: 2, Mount: 1}, {Origin: 10, Mount: 1}, {Origin: group.SkipCounter, Mount: 2}}
	if got, err := reader.List(t.Context(), true); err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
}
