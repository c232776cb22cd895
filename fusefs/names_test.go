package fusefs

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"dfs/fusefs/internal/kcache"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// Resolving a path through hot directories costs little more than the LOOKUP of its last component.
func TestDentryWarrantySavesRequests(t *testing.T) {
	m := mount(t)
	m.store.StartClock()
	deep := filepath.Join(m.dir, "a", "b", "c", "d")
	must(t, os.MkdirAll(deep, 0o755))
	path := filepath.Join(deep, "f")
	write(t, path, "x")
	const calls = 100
	eventually(t, "a five-component path costs fewer than two requests", func() bool {
		before := m.requests()
		for range calls {
			stat(t, path)
		}
		return m.requests()-before < 2*calls
	})
}

// U15: once another node has renamed a warranted directory, its old name no longer resolves.
func TestRenameOfWarrantedDentry(t *testing.T) {
	m := mount(t)
	dir := ids.RootIno
	must(t, os.Mkdir(filepath.Join(m.dir, "d0"), 0o755))
	write(t, filepath.Join(m.dir, "d0", "f"), "x")
	for i := range 8 {
		oldName, newName := fmt.Sprint("d", i), fmt.Sprint("d", i+1)
		m.f.cache.Probe().EndBackoff() // of the previous round
		m.store.TakeLease(namespace.Claim{Dir: dir, Parts: namespace.Paths})
		eventually(t, "the hot name is warranted", func() bool {
			stat(t, filepath.Join(m.dir, oldName, "f"))
			return m.f.cache.Probe().HasShortName(kcache.Name{Dir: dir, Name: oldName})
		})
		m.store.MustFrom(vfstest.Other, ids.Namespace, namespace.Rename{
			OldParent: dir, OldName: oldName, NewParent: dir, NewName: newName,
		}.Encode())
		if _, err := os.Stat(filepath.Join(m.dir, oldName, "f")); !errors.Is(err, fs.ErrNotExist) {
			t.Fatalf("U15: stat below %s after a remote rename: %v, want ENOENT", oldName, err)
		}
		stat(t, filepath.Join(m.dir, newName, "f"))
	}
}
