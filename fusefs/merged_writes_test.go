package fusefs

import (
	"os"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// U7: buffered writes are submitted at unmount even if the file is still open.
func TestUnmountFlushesBatch(t *testing.T) {
	for name, end := range map[string]func(m *testMount){
		"detached": func(m *testMount) { must(t, m.Unmount(true)) },
		"aborted": func(m *testMount) {
			must(t, unix.Unmount(m.dir, unix.MNT_FORCE|unix.MNT_DETACH))
			_ = m.Wait()
		},
	} {
		m := mount(t)
		f := m.openFile(t, "f", os.O_RDWR)
		_, _ = f.WriteString("first")
		m.awaitWrites(t, f)
		m.store.Hold(true)
		for range 3 {
			_, err := f.WriteString("x")
			must(t, err)
		}
		end(m)
		if got := m.store.QueuedWrites(); got != "Write(1) Write(2)" {
			t.Errorf("U7: %s: submitted: %s", name, got)
		}
		m.store.Hold(false)
		f.Close()
	}
}

// U7: buffered writes succeed even if the disk fills up before they are flushed. New writes fail
// immediately.
func TestBatchSurvivesFullDisk(t *testing.T) {
	m := mount(t)
	f := m.openFile(t, "f", os.O_RDWR)
	m.store.Hold(true)
	defer m.store.Hold(false)
	for range 3 {
		_, err := f.WriteString("taken")
		must(t, err)
	}
	m.store.FillDisk()
	_, err := f.WriteString("refused")
	wantErrno(t, "a write to a full disk", err, syscall.ENOSPC)
	m.store.Hold(false)
	wantErrno(t, "U7: fsync", f.Sync(), 0)
	if b, err := os.ReadFile(f.Name()); string(b) != "takentakentaken" {
		t.Errorf("U7: contents = %q, %v", b, err)
	}
}
