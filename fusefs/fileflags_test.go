package fusefs

import (
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/namespace"
)

// The append-only flag also protects the contents from descriptors that were already open.
func TestAppendOnlyOnOpenFile(t *testing.T) {
	m := mount(t)
	f := m.openFile(t, "f", os.O_RDWR|os.O_APPEND)
	_, err := f.WriteString("stays")
	must(t, err)
	must(t, unix.IoctlSetPointerInt(int(f.Fd()), unix.FS_IOC_SETFLAGS, int(namespace.AppendOnly)))
	_, err = f.WriteString(" here")
	must(t, err)
	for _, mode := range []uint32{unix.FALLOC_FL_PUNCH_HOLE | unix.FALLOC_FL_KEEP_SIZE, unix.FALLOC_FL_ZERO_RANGE} {
		wantErrno(t, "fallocate", unix.Fallocate(int(f.Fd()), mode, 0, 4096), unix.EPERM)
	}
	flags, err := unix.FcntlInt(f.Fd(), unix.F_GETFL, 0)
	must(t, err)
	if _, err := unix.FcntlInt(f.Fd(), unix.F_SETFL, flags&^unix.O_APPEND); err == nil {
		_, err = unix.Pwrite(int(f.Fd()), []byte("lost"), 0)
		wantErrno(t, "overwrite", err, unix.EPERM)
		_, err = unix.CopyFileRange(int(f.Fd()), new(int64(0)), int(f.Fd()), new(int64(6)), 4, 0)
		wantErrno(t, "overwrite with copy_file_range", err, unix.EPERM)
	}
	if got := read(t, f.Name()); got != "stays here" {
		t.Errorf("contents = %.20q (%d bytes)", got, len(got))
	}
	must(t, unix.IoctlSetPointerInt(int(f.Fd()), unix.FS_IOC_SETFLAGS, 0))
	_, err = unix.Pwrite(int(f.Fd()), []byte("moved"), 0)
	must(t, err)
}

// An append-only file cannot be modified through a writable shared mapping.
func TestAppendOnlyMapping(t *testing.T) {
	m := mount(t)
	write(t, filepath.Join(m.dir, "f"), "stays")
	m.sh(t, "chattr +a f")
	m.client(t, "^TestClientAppendOnlyMapping$")
	if got := read(t, filepath.Join(m.dir, "f")); got != "stays here" {
		t.Errorf("contents = %q", got)
	}
	m.sh(t, "chattr -a f")
}

func TestClientAppendOnlyMapping(t *testing.T) {
	if clientDir == "" {
		t.Skip("runs in a child process")
	}
	f, err := os.OpenFile(filepath.Join(clientDir, "f"), os.O_RDWR|os.O_APPEND, 0)
	must(t, err)
	defer f.Close()
	// since Linux 6.6
	if page, err := unix.Mmap(int(f.Fd()), 0, 5, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED); err == nil {
		copy(page, "moved")
		if err := unix.Msync(page, unix.MS_SYNC); err == nil {
			t.Error("msync succeeded on an append-only file")
		}
		must(t, unix.Munmap(page))
	}
	_, err = f.WriteString(" here")
	must(t, err)
}
