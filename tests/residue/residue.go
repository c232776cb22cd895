package residue

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/klauspost/compress/zstd"
	"golang.org/x/sys/unix"
)

var zstdMagic = []byte{0x28, 0xb5, 0x2f, 0xfd}

// decoder is safe for concurrent use.
var decoder, _ = zstd.NewReader(nil) // fails only for an invalid option

// Find returns the regular files below dir that contain text, as it is or in a zstd frame. Files may
// disappear meanwhile.
func Find(t testing.TB, dir, text string) (files []string) {
	t.Helper()
	Walk(t, dir, func(path string, b []byte) {
		if bytes.Contains(b, []byte(text)) && !slices.Contains(files, path) {
			files = append(files, path)
		}
	})
	return files
}

// Walk calls fn with the bytes of each regular file below dir, and with those of its Frames. Files may
// disappear meanwhile.
func Walk(t testing.TB, dir string, fn func(path string, b []byte)) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		var b []byte
		if err == nil && entry.Type().IsRegular() {
			b, err = readWritten(path)
		}
		fn(path, b)
		Frames(b, func(plain []byte) { fn(path, plain) })
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

// readWritten returns a file up to the end of its last data, which skips preallocated space.
func readWritten(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	var end int64
	for err == nil {
		var data int64
		if data, err = f.Seek(end, unix.SEEK_DATA); err == nil {
			end, err = f.Seek(data, unix.SEEK_HOLE)
		}
	}
	if !errors.Is(err, unix.ENXIO) {
		return nil, err
	}
	b := make([]byte, end)
	n, err := f.ReadAt(b, 0)
	if err == io.EOF {
		err = nil
	}
	return b[:n], err
}

// Frames calls fn with the decompressed bytes of whatever looks like a zstd frame in b. They are valid only
// during the call.
func Frames(b []byte, fn func(plain []byte)) {
	var plain []byte
	for at := bytes.Index(b, zstdMagic); at >= 0; at = bytes.Index(b, zstdMagic) {
		// It decodes adjacent frames too, and fails at whatever follows the last.
		plain, _ = decoder.DecodeAll(b[at:min(len(b), at+64<<10)], plain[:0])
		fn(plain)
		b = b[at+1:]
	}
}
