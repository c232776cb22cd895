package archive

import (
	"errors"
	"testing"
)

// BA1: a spool whose file has lost a page fails. It neither skips records nor returns zeros for
// them.
func TestSpoolDetectsLostPages(t *testing.T) {
	const page = 4096
	record := []byte("a record")
	for _, lost := range []int64{-1, 0, page, segmentBytes, spoolMemory - page} {
		s := spool{dir: t.TempDir()}
		added := 0
		for ; s.flushed == 0; added += len(record) {
			s.add(nil, record)
		}
		if lost >= 0 {
			if _, err := s.file.WriteAt(make([]byte, page), lost); err != nil {
				t.Fatal(err)
			}
		}
		taken := 0
		err := s.take(nil, func(records []byte) error {
			taken += len(records)
			return nil
		})
		if lost < 0 && (err != nil || taken != added) || lost >= 0 && !errors.Is(err, errSpoolDamaged) {
			t.Errorf("without the page at %d, the spool returns %d of %d bytes: %v", lost, taken, added, err)
		}
		s.clear()
	}
}
