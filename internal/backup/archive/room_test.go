package archive

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// If giving up files makes no room, an extraction stops that before it has deleted everything.
func TestUselessEvictionEnds(t *testing.T) {
	const files, size = 5, 64 << 10
	s, err := newStage(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer s.remove()
	e := &extraction{stage: s, failed: map[ids.Ino]error{}}
	for ino := range ids.Ino(files) {
		if err := s.create(ino, node{Inode: namespace.Inode{Mode: unix.S_IFREG}}); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(s.pathOf(ino), make([]byte, size), 0); err != nil {
			t.Fatal(err)
		}
		e.largest.add(sizedFile{ino, size + int64(ino)})
	}
	for range 2 {
		if err := e.withRoom(0, size*3/2, func() error { return unix.EDQUOT }); err != unix.EDQUOT {
			t.Errorf("the write has ended with %v", err)
		}
	}
	if len(e.failed) != 2 || e.failed[files-1] == nil || e.failed[files-2] == nil {
		t.Errorf("the extraction has given up %v, want the two largest files", e.failed)
	}
}
