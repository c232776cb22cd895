package errs

import (
	"errors"
	"fmt"
	"io"
	"testing"
)

func TestKindOf(t *testing.T) {
	err := fmt.Errorf("outer: %w", Wrap(NoSpace, io.ErrShortWrite, "append to %s", "log"))
	if KindOf(err) != NoSpace || !errors.Is(err, NoSpace) || !errors.Is(err, io.ErrShortWrite) {
		t.Fatalf("wrapped error lost its kind or cause: %v", err)
	}
	if got := err.Error(); got != "outer: append to log: short write" {
		t.Fatalf("Error() = %q", got)
	}
	if KindOf(nil) != OK || KindOf(io.EOF) != IO {
		t.Fatal("want OK for nil and IO for an error without a kind")
	}
}

// The numbers are stored on disk. The list is duplicated here to catch accidental renumbering.
func TestNumbersAreFixed(t *testing.T) {
	fixed := []Kind{
		OK, IO, NotFound, Exists, NotDirectory, IsDirectory, NotEmpty, Invalid, ReadOnly, NameTooLong, // 0-9
		// 10-19
		TooManyLinks, NotPermitted, AccessDenied, NoSpace, TooLarge, NoAttribute, Range,
		NotSupported, Busy, CrossDevice,
		// 20-29
		Stale, Interrupted, Unavailable, Corrupt, WouldLoop, Future, BeforeBeginning, WouldBlock, Deadlock, NoLocks,
		OverQuota, TextBusy, Moved, Duplicate, Fenced, Lost, Leased, RolledBack, Expired, Canceled,
	}
	for n, k := range fixed {
		if int(k) != n {
			t.Errorf("%v has number %d, want %d", k, uint16(k), n)
		}
	}
	if len(fixed) != int(numKinds) {
		t.Errorf("test lists %d kinds, want %d", len(fixed), numKinds)
	}
	for _, k := range Kinds() {
		if k.Error() == "" {
			t.Errorf("kind %d has no name", uint16(k))
		}
	}
}
