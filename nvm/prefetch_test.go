package nvm

import (
	"os"
	"path/filepath"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A burst of small reads triggers one prefetch of their region, followed by a backoff.
func TestPrefetchTrigger(t *testing.T) {
	const last = regionBytes - 1
	cases := []struct {
		name  string
		off   func(i int64) int64
		size  int
		every time.Duration
		count int
		want  int // number of prefetches
	}{
		{"few", func(i int64) int64 { return i }, 4096, 0, burstReads - 1, 0},
		{"many", func(i int64) int64 { return i * last / burstReads }, 4096, time.Millisecond, burstReads, 1},
		{"within backoff", func(i int64) int64 { return 7 }, maxSmallRead, time.Millisecond, 1000, 1},
		// Prefetches at 0, 10, 30 and 70 s.
		{"backoff doubles", func(i int64) int64 { return 7 }, 4096, 10 * time.Millisecond, 10_000, 4},
		{"far apart", func(i int64) int64 { return i * regionBytes }, 4096, 0, 100, 0},
		{"seldom", func(i int64) int64 { return i }, 4096, burstWindow / 5, 100, 0},
		{"large", func(i int64) int64 { return i }, maxSmallRead + 1, 0, 100, 0},
		{"negative offset", func(i int64) int64 { return -1 }, 4096, 0, 100, 0},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			var s prefetcher
			now, got := time.Now(), 0
			for i := range int64(c.count) {
				if s.recordRead(c.off(i), c.size, now) {
					got++
				}
				now = now.Add(c.every)
			}
			if got != c.want {
				t.Errorf("got %d prefetches, want %d", got, c.want)
			}
		})
	}
}

// A burst of small reads brings the whole region into the page cache.
func TestPrefetchFillsPageCache(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "f"), make([]byte, 2*regionBytes), 0o600); err != nil {
		t.Fatal(err)
	}
	d, err := OpenOS(dir)
	if err != nil {
		t.Fatal(err)
	}
	f, err := d.Open("f")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	fd := int(f.(*osFile).Fd())
	if err := unix.Fsync(fd); err != nil {
		t.Fatal(err)
	}
	if err := unix.Fadvise(fd, 0, 0, unix.FADV_DONTNEED); err != nil {
		t.Fatal(err)
	}
	p := make([]byte, 1)
	for range burstReads {
		if _, err := f.ReadAt(p, regionBytes); err != nil {
			t.Fatal(err)
		}
	}
	m, err := unix.Mmap(fd, regionBytes, regionBytes, unix.PROT_READ, unix.MAP_SHARED)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Munmap(m)
	resident := make([]byte, regionBytes/os.Getpagesize())
	for deadline := time.Now().Add(time.Minute); resident[len(resident)-1]&1 == 0; {
		if time.Now().After(deadline) {
			t.Fatalf("end of the region is not cached after %d reads at its start", burstReads)
		}
		if err := mincore(m, resident); err != nil {
			t.Fatal(err)
		}
	}
}

// mincore reports which pages of the mapping m are resident; see mincore(2).
func mincore(m, resident []byte) error {
	_, _, errno := unix.Syscall(unix.SYS_MINCORE,
		uintptr(unsafe.Pointer(&m[0])), uintptr(len(m)), uintptr(unsafe.Pointer(&resident[0])))
	if errno != 0 {
		return errno
	}
	return nil
}
