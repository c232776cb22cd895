package nvm

import (
	"os"
	"slices"
	"testing"
)

// N1: files are synced at the right points. A test cannot make the kernel lose dirty pages, so this
// one intercepts fdatasync instead.
func TestFilesAreSynced(t *testing.T) {
	var sizes []int64 // file size at each sync
	var file string
	files := osDir{path: t.TempDir(), sync: func(int) error {
		info, err := os.Stat(file)
		if err == nil {
			sizes = append(sizes, info.Size())
		}
		return err
	}}
	file = files.path + "/a"
	f, err := files.Create("a", 4096)
	if err != nil {
		t.Fatal(err)
	}
	if len(sizes) != 0 {
		t.Fatal("Create synced the file; that should be left to the first Persist")
	}
	if err := f.Persist(); err != nil || !slices.Equal(sizes, []int64{4096}) {
		t.Fatalf("N1: synced at sizes %d, want [4096]; error %v", sizes, err)
	}
	// A mapped file is never synced again, so its size must be synced before it is mapped. Without
	// DAX the mapping fails, but only after the sync.
	dax := daxDir{osDir: files}
	for _, open := range []struct {
		name string
		file func(name string, size int64) (File, error)
		size int64
	}{{"a", dax.OpenWrite, 8192}, {"b", dax.Create, 12288}} {
		sizes, file = nil, files.path+"/"+open.name
		if f, err := open.file(open.name, open.size); err == nil {
			_ = f.Close()
		}
		if !slices.Equal(sizes, []int64{open.size}) {
			t.Errorf("N1: %s: want one sync at size %d before mapping, got syncs at %d", open.name, open.size, sizes)
		}
	}
}

// OpenWrite closes the descriptor if the sync before mapping fails.
func TestFailedOpenLeaksNothing(t *testing.T) {
	dax := daxDir{osDir: osDir{path: t.TempDir(), sync: func(int) error { return os.ErrInvalid }}}
	path := dax.path + "/a"
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := dax.OpenWrite("a", 4096); err == nil {
		t.Fatal("OpenWrite succeeded although the sync failed")
	}
	open, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		t.Fatal(err)
	}
	for _, fd := range open {
		if name, _ := os.Readlink("/proc/self/fd/" + fd.Name()); name == path {
			t.Errorf("descriptor %s leaked", fd.Name())
		}
	}
}
