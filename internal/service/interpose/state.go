package interpose

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
)

// A saved state is a sequence of fields, whose meaning is up to the profile. A field is a length,
// as a varint, and so many bytes. An empty field ends a list.

// A stateWriter writes fields. After a failure it drops them, and flush returns the error.
type stateWriter struct{ w *bufio.Writer }

func newStateWriter(w io.Writer) *stateWriter { return &stateWriter{bufio.NewWriterSize(w, 64<<10)} }

func (s *stateWriter) length(n int64) {
	s.w.Write(binary.AppendUvarint(s.w.AvailableBuffer(), uint64(n)))
}

func (s *stateWriter) field(p []byte) {
	s.length(int64(len(p)))
	s.w.Write(p)
}

// file writes the contents of a file as a field.
func (s *stateWriter) file(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	s.length(info.Size())
	_, err = io.CopyN(s.w, f, info.Size())
	return err
}

func (s *stateWriter) flush() error { return s.w.Flush() }

type stateReader struct{ r *bufio.Reader }

func newStateReader(r io.Reader) *stateReader { return &stateReader{bufio.NewReaderSize(r, 64<<10)} }

// copy copies the next field to w.
func (s *stateReader) copy(w io.Writer) error {
	n, err := binary.ReadUvarint(s.r)
	if err == nil {
		_, err = io.CopyN(w, s.r, int64(min(n, math.MaxInt64)))
	}
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	if err != nil {
		return fmt.Errorf("load the saved state: %w", err)
	}
	return nil
}

// field reads the next field into b, replacing its contents.
func (s *stateReader) field(b *bytes.Buffer) error {
	b.Reset()
	return s.copy(b)
}

// file creates a file from the next field.
func (s *stateReader) file(path string) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(s.copy(f), f.Close())
}
