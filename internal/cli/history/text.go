package history

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"

	"github.com/aymanbagabas/go-udiff"
	"golang.org/x/sys/unix"

	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/errs"
)

// MaxText is the size in bytes of the largest file that is compared line by line.
const MaxText = 4 << 20

// The errors of ReadText for a file that cannot be compared line by line.
var (
	ErrBinary   = errs.New(errs.NotSupported, "binary file")
	ErrTooLarge = errs.New(errs.TooLarge, "file is larger than %d MiB", MaxText>>20)
)

// ReadText returns the contents of a regular file, the target of a symbolic link as one line, and
// "" for nil and for other types. A file with a NUL byte is binary.
func ReadText(m mountcall.Mount, s *mountcall.State) (string, error) {
	switch {
	case s != nil && s.Mode&unix.S_IFMT == unix.S_IFLNK:
		return s.Target + "\n", nil
	case s != nil && s.Purged:
		return "", errs.New(errs.Stale, "the contents were purged")
	case s != nil && s.Lost:
		return "", errs.New(errs.IO, "the contents are lost")
	case s == nil || s.Mode&unix.S_IFMT != unix.S_IFREG || s.Size == 0:
		return "", nil
	case s.Size > MaxText:
		return "", ErrTooLarge
	}
	var data []byte
	f, err := os.OpenFile(mountcall.Target{Mount: m, Path: s.Path}.AbsAt(s.At), os.O_RDONLY|unix.O_NOFOLLOW, 0)
	if err == nil {
		defer f.Close()
		data, err = io.ReadAll(io.LimitReader(f, MaxText))
	}
	switch {
	case errors.Is(err, fs.ErrPermission):
		return "", errs.New(errs.AccessDenied, "permission denied")
	case err != nil:
		return "", errs.Wrap(errs.IO, errors.Unwrap(err), "read the version of %v", s.At)
	case bytes.IndexByte(data, 0) >= 0:
		return "", ErrBinary
	}
	return string(data), nil
}

// Hunk is a run of changed lines with their context.
type Hunk struct {
	OldLine, NewLine int // the numbers of its first lines, from 1
	Lines            []Line
}

// Line is a line of a Hunk.
type Line struct {
	Op   byte   // ' ' if both texts have the line, '-' if only the old one, '+' if only the new one
	Text string // with its newline, if it has one
}

// Hunks compares two texts, with up to context unchanged lines around each change.
func Hunks(before, after string, context int) []Hunk {
	// The edits are computed from before, so they apply to it.
	unified, _ := udiff.ToUnifiedDiff("", "", before, udiff.Lines(before, after), context)
	ops := map[udiff.OpKind]byte{udiff.Equal: ' ', udiff.Delete: '-', udiff.Insert: '+'}
	var hunks []Hunk
	for _, h := range unified.Hunks {
		hunk := Hunk{OldLine: h.FromLine, NewLine: h.ToLine}
		for _, l := range h.Lines {
			hunk.Lines = append(hunk.Lines, Line{ops[l.Kind], l.Content})
		}
		hunks = append(hunks, hunk)
	}
	return hunks
}

// Unified compares two texts in the format of diff -u. It returns "" if they are equal.
func Unified(oldName, newName, before, after string) string {
	return udiff.Unified(oldName, newName, before, after)
}
