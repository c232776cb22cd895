package nvm

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/tests/testenv"
)

// Only a large write is uncached, and its last page is not. A kernel that refuses is asked only once.
// The test watches the system calls, because the kernel may drop any clean page at any time.
func TestUncachedWrites(t *testing.T) {
	const large = UncachedBytes
	for refuses, want := range map[bool][]string{
		false: {"small", "uncached", "last page", "uncached", "last page"},
		true:  {"small", "refused", "whole", "whole"},
	} {
		f, err := (&osDir{path: t.TempDir()}).Create("log", 2*large)
		if err != nil {
			t.Fatal(err)
		}
		var calls []string
		f.(*osFile).pwritev2 = func(_ int, parts [][]byte, off int64, flags int) (int, error) {
			if refuses && flags != 0 {
				calls = append(calls, "refused")
				return -1, unix.EOPNOTSUPP
			}
			type call struct {
				off, size int64
				flags     int
			}
			c := call{off, totalLen(parts), flags}
			calls = append(calls, cmp.Or(map[call]string{
				{0, large - 1, 0}: "small", {10, large - 10, unix.RWF_DONTCACHE}: "uncached",
				{large, 110, 0}: "last page", {10, large + 100, 0}: "whole",
			}[c], fmt.Sprint(c)))
			return int(c.size), nil
		}
		parts := [][]byte{make([]byte, 100), make([]byte, large)}
		err = errors.Join(f.WriteAt(0, make([]byte, large-1)), f.WriteAt(10, parts...), f.WriteAt(10, parts...), f.Close())
		if err != nil || !slices.Equal(calls, want) {
			t.Errorf("the calls are %q, want %q; error: %v", calls, want, err)
		}
	}
}

// A filesystem without uncached writes, such as tmpfs, takes large writes all the same.
func TestLargeWritesToTmpfs(t *testing.T) {
	path, err := os.MkdirTemp("/dev/shm", "nvm")
	if err != nil {
		testenv.Unavailable(t, "no tmpfs: %v", err)
	}
	defer os.RemoveAll(path)
	dir, err := OpenOS(path)
	if err != nil {
		t.Fatal(err)
	}
	want := bytes.Repeat([]byte("abc"), UncachedBytes)
	f, err := dir.Create("log", int64(len(want)))
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(f.WriteAt(0, want), f.Close()); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(filepath.Join(path, "log")); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the file has other bytes: %v", err)
	}
}
