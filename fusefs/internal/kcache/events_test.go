package kcache

import (
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/ids"
)

// U2, U28: a file's pages are stale after each change that this kernel has not made itself. A mapping
// makes no request, and would otherwise show the old bytes forever. Other events leave the pages alone,
// or a program would have to read back each page that it writes.
func TestEventsThatMakePagesStale(t *testing.T) {
	type event func(k *fakeKernel, sub ids.Subgroup, write []byte)
	for name, c := range map[string]struct {
		event event
		stale bool
	}{
		"own":       {func(k *fakeKernel, sub ids.Subgroup, op []byte) { k.OnApply(sub, vfstest.Self, 1, op) }, false},
		"remote":    {func(k *fakeKernel, sub ids.Subgroup, op []byte) { k.OnApply(sub, vfstest.Other, 1, op) }, true},
		"restore":   {func(k *fakeKernel, sub ids.Subgroup, op []byte) { k.Bypassed(sub, 1, op) }, true},
		"failover":  {func(k *fakeKernel, sub ids.Subgroup, _ []byte) { k.OnApply(sub, 0, 0, nil) }, true},
		"unrelated": {func(k *fakeKernel, sub ids.Subgroup, _ []byte) { k.OnApply(sub%3+1, 0, 0, nil) }, false},
	} {
		k := newFakeKernel(t)
		n := k.fileWith("text")
		k.open(n, unix.O_RDONLY)
		c.event(k, k.store.DataShard(n.Ino), contents.Write{Ino: n.Ino}.Encode())
		if stale := k.pages.isStale(n); stale != c.stale {
			t.Errorf("%s: the pages are stale: %v", name, stale)
		}
	}
}
