package service

import (
	"archive/tar"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/klauspost/compress/zstd"
)

// Snapshots and exports hold a directory as a tar archive, compressed with Zstandard. The checksum of
// that format exposes an archive that is damaged or truncated.

// archiveMagic begins every archive (RFC 8878, 3.1.1).
const archiveMagic = "\x28\xb5\x2f\xfd"

func writeArchive(w io.Writer, dir string) error {
	compressor, err := zstd.NewWriter(w, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1))
	if err != nil {
		return err
	}
	archive := tar.NewWriter(compressor)
	if err := archive.AddFS(os.DirFS(dir)); err != nil {
		return err // without the end, which would make it look complete
	}
	return cmp.Or(archive.Close(), compressor.Close())
}

// readArchive creates or empties dir, and fills it.
func readArchive(r io.Reader, dir string) error {
	if err := cmp.Or(os.RemoveAll(dir), os.Mkdir(dir, 0o700)); err != nil {
		return err
	}
	decompressor, err := zstd.NewReader(r, zstd.WithDecoderConcurrency(1))
	if err != nil {
		return err
	}
	defer decompressor.Close()
	for archive := tar.NewReader(decompressor); ; {
		h, err := archive.Next()
		if errors.Is(err, io.EOF) {
			_, err = io.Copy(padding{}, decompressor) // the checksum comes last
			return err
		} else if err != nil {
			return err
		}
		switch path := filepath.Join(dir, h.Name); {
		case !filepath.IsLocal(h.Name) || h.Typeflag != tar.TypeDir && h.Typeflag != tar.TypeReg:
			err = fmt.Errorf("unexpected entry %.100q", h.Name)
		case h.Typeflag == tar.TypeDir:
			err = os.MkdirAll(path, 0o700)
		default:
			err = writeFile(path, archive)
		}
		if err != nil {
			return err
		}
	}
}

// padding accepts what may follow the end of an archive: tar(1) fills the last record with zeros.
type padding struct{}

func (padding) Write(p []byte) (int, error) {
	if len(bytes.TrimLeft(p, "\x00")) > 0 {
		return 0, errors.New("data follows the end of the archive")
	}
	return len(p), nil
}

func writeFile(path string, r io.Reader) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(f, r)
	return cmp.Or(err, f.Close())
}

// treeSize returns the bytes in the files under dir.
func treeSize(dir string) (size int64) {
	filepath.Walk(dir, func(_ string, info fs.FileInfo, err error) error {
		if err == nil && !info.IsDir() {
			size += info.Size()
		}
		return nil
	})
	return size
}
