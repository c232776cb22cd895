package faults

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/api/control"
	"dfs/internal/leaf/ids"
)

// smallDisk is the size of the disks on which a file outgrows a disk.
const smallDisk = 400 << 20

// noise returns incompressible bytes that depend on the seed.
func noise(seed byte, size int64) io.Reader {
	return io.LimitReader(rand.NewChaCha8([32]byte{seed}), size)
}

// writeNoise writes and syncs a file, in writes of the size that cp(1) uses.
func writeNoise(path string, seed byte, size int64) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	_, err = io.CopyBuffer(struct{ io.Writer }{f}, noise(seed, size), make([]byte, 128<<10))
	return errors.Join(err, f.Sync(), f.Close())
}

func digest(r io.Reader) ([]byte, error) {
	h := sha256.New()
	_, err := io.Copy(h, r)
	return h.Sum(nil), err
}

// checkNoise checks that a file is what writeNoise has written.
func checkNoise(t testing.TB, path string, seed byte, size int64) {
	t.Helper()
	f := must(os.Open(path))(t)
	defer f.Close()
	if got, err := digest(f); err != nil || !bytes.Equal(got, must(digest(noise(seed, size)))(t)) {
		t.Fatalf("%s is not what was written (%v)", path, err)
	}
}

// awaitLive waits until the files below a directory take a number of bytes. Unused chunks count too.
func (c *cluster) awaitLive(dir string, want int64) {
	c.t.Helper()
	got := ""
	defer func() { c.t.Logf("%s has %s live bytes", dir, got) }()
	waitFor(c.t, fmt.Sprint(want, " live bytes"), func() bool {
		time.Sleep(500 * time.Millisecond)
		out, _ := tryShell(`"$0" du --summarize --bytes "$1" | awk 'END { printf $1 }'`, binary, dir)
		got = out
		return got == strconv.FormatInt(want, 10)
	})
}

func available(t testing.TB, path string) int64 {
	var fs unix.Statfs_t
	if err := unix.Statfs(path, &fs); err != nil {
		t.Fatal(err)
	}
	return int64(fs.Bavail) * fs.Bsize
}

// A file of twice the size of any disk is written, read, copied, backed up and restored. After the loss of a disk,
// exactly the ranges that dfs lost lists cannot be read.
func TestFileLargerThanDisk(t *testing.T) {
	const size = 2 * smallDisk
	s := startShelvesOf(t, 1, 4, false, smallDisk)
	image := s.path(2, "image")
	waitFor(t, "df to show the new disks", func() bool { return available(t, s.path(2)) > size })
	s.must(writeNoise(image, 1, size))
	checkNoise(t, s.path(1, "image"), 1, size)
	s.inMount(2, `cp image copy; cmp image copy`) // the disks have no room for the bytes of a second file

	target := filepath.Join(t.TempDir(), "backup")
	key := newBackupKey(t)
	s.dfs(1, "backup", "init", target, "--recipient", key.recipient)
	s.command(1, 0, "backup", "sync")
	restored := startEmptyShelves(t, 1, 5, smallDisk)
	restored.command(1, 0, "backup", "restore", target, "--identity", key.file)
	checkNoise(t, restored.path(1, "copy"), 1, size)

	d := s.diskOf(1, s.otherThanHome(image).Group)
	s.must(d.Pull())
	waitFor(t, "the failure", func() bool { return strings.Contains(s.dfs(1, "disk", "list"), "failed") })
	s.dfs(1, "disk", "remove", d.Path, "--force")
	s.awaitDisks("the loss", func(o control.Disk) bool { return o.Path != d.Path })
	s.checkLostRanges(s.path(1, "image"), 1, size)
}

// otherThanHome returns a group that has neither the namespace nor the home shard of a file.
func (s *shelves) otherThanHome(path string) control.Group {
	st := s.wholeStatus()
	ino := must(os.Stat(path))(s.t).Sys().(*syscall.Stat_t).Ino
	home := st.Subgroups[ids.ShardOf(ids.Ino(ino), len(st.Subgroups)-1)].Group
	return st.Groups[slices.IndexFunc(st.Groups, func(g control.Group) bool {
		return g.HasFiles() && !g.Namespace && g.Group != home
	})]
}

// checkLostRanges checks that a read of a file fails in the ranges that dfs lost lists, and returns the right
// bytes elsewhere.
func (s *shelves) checkLostRanges(path string, seed byte, size int64) {
	t := s.t
	var listing []byte
	waitFor(t, "the list of lost ranges", func() bool { // the mount restarts
		var err error
		listing, err = exec.Command(binary, "lost", "--all-ranges", path).Output()
		return err == nil && len(listing) > 0
	})
	if got := must(exec.Command(binary, "lost", "--null", path).Output())(t); len(got) > 0 {
		t.Errorf("dfs lost --null has printed %q, which a script would delete with its intact bytes", got)
	}
	if got := must(exec.Command(binary, "lost", "--null", "--partly-lost", path).Output())(t); string(got) != path+"\x00" {
		t.Errorf("dfs lost --null --partly-lost has printed %q", got)
	}
	const block = 128 << 10
	lost := map[int64]bool{}
	for line := range strings.Lines(strings.TrimPrefix(string(listing), path+"\n")) {
		var first, last int64
		if _, err := fmt.Sscanf(line, "    bytes %d-%d", &first, &last); err != nil {
			t.Fatalf("dfs lost has printed %q", line)
		}
		for off := first; off < last; off += block {
			lost[off] = true
		}
	}
	f := must(os.OpenFile(path, os.O_RDONLY|unix.O_DIRECT, 0))(t)
	defer f.Close()
	source := noise(seed, size)
	want := make([]byte, block)
	got := make([]byte, block)
	for off := int64(0); off < size; off += block {
		must(io.ReadFull(source, want))(t)
		_, err := f.ReadAt(got, off)
		if lost[off] && !errors.Is(err, unix.EIO) || !lost[off] && (err != nil || !bytes.Equal(got, want)) {
			t.Fatalf("the read at %d returns %v; dfs lost lists that range: %v", off, err, lost[off])
		}
	}
	if share := float64(len(lost)) * block / float64(size); share < 0.1 || share > 0.4 {
		t.Errorf("one disk of four has cost %.2f of the file", share)
	}
}

// Neither a writer that is killed nor one that fills the disks leaves a chunk behind. df tells how large a file can be.
func TestChunksAreFreed(t *testing.T) {
	s := startShelvesOf(t, 1, 4, false, smallDisk)
	dir := s.path(1, "large")
	s.must(os.Mkdir(dir, 0o755))
	ended := make(chan error)
	go func() { ended <- writeNoise(s.path(2, "large", "killed"), 1, smallDisk) }()
	sizeOf := func(name string) int64 {
		info, err := os.Stat(s.path(1, "large", name))
		if err != nil {
			return 0
		}
		return info.Size()
	}
	waitFor(t, "the writer to stripe", func() bool { return sizeOf("killed") > 32<<20 })
	s.kill(2)
	if err := <-ended; err == nil {
		t.Fatal("the writer has finished before its mount was killed")
	}
	s.restart(2)
	checkNoise(t, s.path(1, "large", "killed"), 1, sizeOf("killed"))

	promised := available(t, dir)
	if err := writeNoise(s.path(2, "large", "full"), 2, 2*promised); !errors.Is(err, unix.ENOSPC) {
		t.Fatalf("the writer of too much has got %v", err)
	}
	stored := must(os.Stat(s.path(1, "large", "full")))(t).Sys().(*syscall.Stat_t).Blocks * 512
	if stored < promised*8/10 {
		t.Errorf("df has shown %d MiB, but the file has ended at %d MiB", promised>>20, stored>>20)
	}
	s.awaitLive(dir, sizeOf("killed")+stored)
	s.inMount(2, `rm large/*`)
	s.awaitLive(dir, 0)
}

// The space of a large file comes back even if the file's history is erased before its chunks have expired.
func TestShortLivedFileIsFreed(t *testing.T) {
	const size = 120 << 20
	s := startShelvesOf(t, 1, 4, false, smallDisk)
	s.inMount(1, `mkdir brief`)
	dir := s.path(1, "brief")
	s.command(1, 0, "retention", "set", "--all", "forever", "--yes") // so expiry causes no collection
	must(tryShell(`"$0" retention set "$1" --keep none --yes`, binary, dir))(t)
	before := available(t, dir)
	s.must(writeNoise(s.path(1, "brief", "file"), 1, size))
	s.inMount(1, `rm brief/file`)
	waitFor(t, "df to show the file", func() bool { return available(t, dir) < before-size/2 })
	waitFor(t, "the space to come back", func() bool { return available(t, dir) > before-size/2 })
}
