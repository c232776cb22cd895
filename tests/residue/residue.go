package residue

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/klauspost/compress/zstd"
	"golang.org/x/sys/unix"
)

var zstdMagic = []byte{0x28, 0xb5, 0x2f, 0xfd}

// Find returns the regular files below dir that contain text, as it is or in a zstd frame. Files may
// disappear meanwhile.
func Find(t testing.TB, dir, text string) (files []string) {
	t.Helper()
	decoder, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1))
	if err != nil {
		t.Fatal(err)
	}
	defer decoder.Close()
	err = filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		var b []byte
		if err == nil && entry.Type().IsRegular() {
			b, err = readWritten(path)
		}
		if contains(decoder, b, []byte(text)) {
			files = append(files, path)
		}
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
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

func contains(decoder *zstd.Decoder, b, text []byte) bool {
	if bytes.Contains(b, text) {
		return true
	}
	for at := bytes.Index(b, zstdMagic); at >= 0; at = bytes.Index(b, zstdMagic) {
		// It decodes adjacent frames too, and fails at whatever follows the last.
		plain, _ := decoder.DecodeAll(b[at:min(len(b), at+64<<10)], nil)
		if bytes.Contains(plain, text) {
			return true
		}
		b = b[at+1:]
	}
	return false
}
