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
		t.Fatalf("lost its kind or cause: %v", err)
	}
	if got := err.Error(); got != "outer: append to log: short write" {
		t.Fatalf("text %q", got)
	}
	if KindOf(nil) != OK || KindOf(io.EOF) != IO {
		t.Fatal("E2: nil is OK and a foreign error is IO")
	}
}

// E1: numbers are on disk. This table is written out on purpose: it must be edited by hand.
func TestNumbersAreFixed(t *testing.T) {
	fixed := []Kind{
		OK, IO, NotFound, Exists, NotDirectory, IsDirectory, NotEmpty, Invalid, ReadOnly, NameTooLong, // 0 to 9
		TooManyLinks, NotPermitted, AccessDenied, NoSpace, TooLarge, NoAttribute, Range, NotSupported, Busy, CrossDevice, // 10 to 19
		Stale, Interrupted, Unavailable, Corrupt, WouldLoop, Future, BeforeBeginning, WouldBlock, Deadlock, NoLocks, // 20 to 29
		OverQuota, TextBusy,
	}
	for n, k := range fixed {
		if int(k) != n {
			t.Errorf("%v has number %d, want %d", k, uint16(k), n)
		}
	}
	if len(fixed) != int(numKinds) {
		t.Errorf("%d kinds are here, there are %d", len(fixed), numKinds)
	}
	for _, k := range Kinds() {
		if k.Error() == "" {
			t.Errorf("kind %d has no name", uint16(k))
		}
	}
}
