package sched

import (
	"bytes"
	"errors"
	"io"
	"os"
	"testing"
	"time"
)

// A File waits for a full or empty pipe, and reports the deadline and the end.
func TestFile(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	in, _ := r.SyscallConn()
	out, _ := w.SyscallConn()
	r.SetReadDeadline(time.Now().Add(time.Millisecond))
	if n, err := (File{in}).Read(make([]byte, 1)); n != 0 || !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("an empty pipe yields %d, %v", n, err)
	}
	r.SetReadDeadline(time.Time{})
	want := bytes.Repeat([]byte("0123456"), 1<<17)
	go func() {
		defer w.Close()
		if n, err := (File{out}).Write(want); n != len(want) || err != nil {
			t.Errorf("wrote %d of %d bytes: %v", n, len(want), err)
		}
	}()
	if got, err := io.ReadAll(File{in}); err != nil || !bytes.Equal(got, want) {
		t.Errorf("read %d of %d bytes: %v", len(got), len(want), err)
	}
}
