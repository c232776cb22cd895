package archive

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// BA1: a file that has lost a write is given up, although its fsync succeeds.
func TestLostWriteIsFound(t *testing.T) {
	const intact, zeroed, short ids.Ino = 1, 2, 3
	s, err := newStage(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer s.remove()
	e := &extraction{stage: s, failed: map[ids.Ino]error{}}
	for ino, stored := range map[ids.Ino]string{intact: "onetwo", zeroed: "one\x00\x00\x00", short: "one"} {
		if err := s.create(ino, node{Inode: namespace.Inode{Mode: unix.S_IFREG}}); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(s.pathOf(ino), []byte(stored), 0); err != nil {
			t.Fatal(err)
		}
		e.addReceipt(ino, 0, []byte("one"))
		e.addReceipt(ino, 3, []byte("two"))
	}
	if err := e.eachWritten(t.Context(), syncAndReadBack); err != nil {
		t.Fatal(err)
	}
	if e.failed[intact] != nil || e.failed[zeroed] == nil || e.failed[short] == nil {
		t.Errorf("the extraction has given up %v, want the files %d and %d", e.failed, zeroed, short)
	}
}
