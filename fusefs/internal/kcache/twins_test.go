package kcache

import (
	"bytes"
	"testing"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/ids"
)

// U25: twins (clean copies of cached pages) track writes and truncation, in bounded memory.
func TestTwins(t *testing.T) {
	const ino = ids.Ino(7)
	var tw twins
	size, page := int64(pageSize), make([]byte, pageSize)
	tw.track(ino)
	tw.set(ino, 0, bytes.Repeat([]byte("a"), pageSize+2))
	tw.applyWrite(ino, size-1, []byte("xy"), false)
	if !tw.get(ino, 0, page) || !bytes.HasSuffix(page, []byte("ax")) ||
		!tw.get(ino, size, page) || !bytes.HasPrefix(page, []byte("ya\x00")) {
		t.Error("a write across two pages is not in their twins")
	}
	tw.onApply(1, contents.Truncate{Ino: ino, Size: size + 1}.Encode())
	if !tw.get(ino, 0, page) || tw.get(ino, size, page) {
		t.Error("truncation must drop exactly the twin of the second page")
	}
	tw.set(ino, size, make([]byte, maxTwinBytes))
	if tw.get(ino, 0, page) || tw.lru.Len()*pageSize != maxTwinBytes {
		t.Error("the oldest twin was not evicted")
	}
	tw.untrack(ino)
	if tw.lru.Len() != 0 {
		t.Error("twins outlive their file")
	}
}
