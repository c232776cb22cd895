package fusefs

import (
	"os"
	"path/filepath"
	"testing"

	"dfs/internal/fs/history"

	"golang.org/x/sys/unix"
)

func TestThinnedFile(t *testing.T) {
	m := mount(t)
	m.sh(t, "echo 1 >f; mkdir @snapshots/s; echo 2 >f; echo old >quiet")
	then := "@t=" + history.VersionName(m.store.Mark())
	m.sh(t, "echo 3 >f; echo 4 >f; echo new >quiet")
	open, err := os.Open(filepath.Join(m.dir, then, "f"))
	must(t, err)
	defer open.Close()
	m.store.Trim("f", m.store.Mark())

	if n, err := open.Read(make([]byte, 9)); n > 0 || err == nil {
		t.Errorf("read %d bytes of a thinned version that was open: %v", n, err)
	}
	for name, errno := range map[string]unix.Errno{then + "/f": unix.ESTALE, "f" + then: unix.ENOENT} {
		_, err = os.ReadFile(filepath.Join(m.dir, name))
		wantErrno(t, name, err, errno)
	}
	if got := m.sh(t, "echo 5 >f; echo $(cat "+then+"/quiet @t=s/f @history/f/* 2>&1)"); got != "old 1 1 4 5" {
		t.Errorf("neighbour, snapshot and remaining versions: %q", got)
	}
}

func TestThinnedDirectory(t *testing.T) {
	m := mount(t)
	m.sh(t, "mkdir d; echo old >d/quiet; echo 1 >d/replaced; touch d/removed")
	then := filepath.Join(m.dir, "@t="+history.VersionName(m.store.Mark()), "d")
	m.sh(t, "cd d; echo new >quiet; rm removed; echo 2 >next; mv next replaced")
	m.store.Trim("d", m.store.Mark())

	_, err := os.ReadDir(then)
	wantErrno(t, "listing", err, unix.ESTALE)
	for _, name := range []string{"replaced", "removed"} {
		_, err = os.ReadFile(filepath.Join(then, name))
		wantErrno(t, name, err, unix.ESTALE)
	}
	got := m.sh(t, "echo $(cat "+then+"/quiet d/@history/*/* 2>&1; ls @history/d/*/ 2>&1)")
	if got != "old old new 2 quiet replaced" {
		t.Errorf("remaining history: %q", got)
	}
}

// A thinned directory is not mistaken for the one that had its name at the time.
func TestThinnedDirectoryHasNoStandIn(t *testing.T) {
	m := mount(t)
	m.sh(t, "mkdir a b; echo a >a/f; echo b >b/f")
	then := "@t=" + history.VersionName(m.store.Mark())
	m.sh(t, "mv b c; mv a b; chmod 700 b")
	m.store.Trim("b", m.store.Mark())
	_, err := os.ReadFile(filepath.Join(m.dir, "b", then, "f"))
	wantErrno(t, "a file in the thinned directory", err, unix.ENOENT)
}
