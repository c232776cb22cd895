package client

import (
	"context"
	"io"

	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/internal/streams/session"
)

// SectionBytes is the size of the sections of a snapshot.
const SectionBytes = 1 << 20

// WriteSnapshot stores what r yields as the snapshot at a position of a persistent stream. It fails
// with errs.Stale if the stream has a snapshot at or after that position, or if another session
// begins to store one meanwhile. A session must store only one snapshot of a stream at a time.
func WriteSnapshot(
	ctx context.Context, sched *tasks.Scheduler, s session.Session, id streams.ID, at streams.Position, r io.Reader,
) error {
	op := streams.Op{Code: streams.Section, Stream: id, Member: s.Self(), At: at}
	section := make([]byte, SectionBytes)
	for ; !op.Last; op.Index++ {
		n, err := io.ReadFull(r, section)
		op.Last = err == io.EOF || err == io.ErrUnexpectedEOF
		if err != nil && !op.Last {
			return err
		}
		if _, err := Submit(ctx, sched, s, &op, section[:n]); err != nil {
			return err
		}
	}
	return nil
}

// ReadSnapshot returns a reader of a snapshot. It fails like Session.Section.
func ReadSnapshot(ctx context.Context, s session.Session, id streams.ID, snapshot streams.Snapshot) *SectionReader {
	return NewSectionReader(snapshot.Chunks, func(i int) ([]byte, error) {
		return s.Section(ctx, id, snapshot.Time, uint32(i))
	})
}

// A SectionReader reads the concatenation of sections that it fetches one at a time.
type SectionReader struct {
	fetch       func(i int) ([]byte, error)
	next, total int
	rest        []byte
	err         error
}

// NewSectionReader returns a reader of the sections numbered from 0 to total-1.
func NewSectionReader(total int, fetch func(i int) ([]byte, error)) *SectionReader {
	return &SectionReader{fetch: fetch, total: total}
}

// Read implements io.Reader.
func (r *SectionReader) Read(p []byte) (int, error) {
	for len(r.rest) == 0 {
		if r.err != nil {
			return 0, r.err
		}
		if r.next == r.total {
			return 0, io.EOF
		}
		r.rest, r.err = r.fetch(r.next)
		r.next++
	}
	n := copy(p, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}

// Err returns the error of a failed fetch, which a decoder on top of r may have obscured.
func (r *SectionReader) Err() error { return r.err }
