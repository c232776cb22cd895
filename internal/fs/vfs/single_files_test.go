package vfs_test

import (
	"fmt"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/dataformat"
)

// A mount puts a file into the namespace's group only for a small file that it has written and
// closed before.
func TestSingleFilesEarnTheirPlaces(t *testing.T) {
	store := vfstest.New(t, vfstest.Config{Remote: true, BesideNames: true, Format: dataformat.First})
	fs := vfstest.NewMountOn(t, store)
	files := 0
	create := func(what string, wantBeside bool) *vfs.Handle {
		t.Helper()
		files++
		h := fs.CreateFile(fmt.Sprint(files), unix.O_WRONLY)
		if beside := store.DataShard(h.File.Ino) == 1; beside != wantBeside {
			t.Errorf("file %d, %s: in the namespace's group: %v", files, what, beside)
		}
		return h
	}
	closeFile := func(h *vfs.Handle) { vfstest.Wait(fs, fs.Flush(t.Context(), h, 0)) }
	fill := func(h *vfs.Handle, writes, size int) {
		closeFile(h) // as a shell does
		for i := range writes {
			must(t, fs.WriteText(h, int64(i*size), strings.Repeat("x", size)))
		}
		closeFile(h)
		closeFile(h)
	}
	fill(create("the first", false), 1, 100)
	open := create("before the upgrade", false)
	store.UseFormat(dataformat.Striping)
	fill(create("after a small file", true), 1, 100)
	fill(create("after another", true), 3, 100<<10)
	fill(create("after a large file", false), 100, 1)
	fill(create("after many writes", false), 0, 0)

	many := []*vfs.Handle{open}
	for range 9 {
		many = append(many, create("while the others are open", false))
	}
	for _, h := range many {
		fill(h, 1, 100)
	}
	for i := range 6 {
		create("after ten small files", i < 4)
	}
}
