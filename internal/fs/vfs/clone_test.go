package vfs_test

import (
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
)

// A copy of a striped file stores no data, whether its source is the current state or history.
func TestCloneOfStripedFile(t *testing.T) {
	const block = 8 << 10
	fs := vfstest.NewMountOn(t, vfstest.New(t, vfstest.Config{Striped: true}))
	source := fs.CreateFile("source", unix.O_RDWR)
	fill := func(first byte) (text string) {
		for i := range byte(20) {
			part := strings.Repeat(string(first+i), block)
			must(t, fs.WriteText(source, int64(len(text)), part))
			text += part
		}
		vfstest.Wait(fs, fs.Fsync(fs.Caller(), source))
		return text
	}
	old := fill('a')
	past := &vfs.File{Ino: source.File.Ino, At: fs.Cluster.Mark()}
	current := fill('A')

	stored := fs.Cluster.StoredBytes.Load()
	for _, c := range []struct {
		name string
		from *vfs.File
		want string
	}{{"now", source.File, current}, {"then", past, old}} {
		copied := fs.CreateFile(c.name, unix.O_RDWR)
		for off := int64(0); off < int64(len(c.want)); {
			n, err := fs.Clone(fs.Caller(), c.from, off, copied, off, int64(len(c.want))-off)
			if n == 0 {
				t.Fatalf("%s: the copy ends at %d: %v", c.name, off, err)
			}
			off += n
		}
		if fs.Text(copied) != c.want {
			t.Errorf("%s: the copy differs", c.name)
		}
		if !fs.Cluster.IsStriped(copied.File.Ino) {
			t.Errorf("%s: the copy has no chunk", c.name)
		}
	}
	if more := fs.Cluster.StoredBytes.Load() - stored; more != 0 {
		t.Errorf("the copies have stored %d bytes", more)
	}
}
