package streams

import (
	"fmt"

	"dfs/internal/index"
	"dfs/internal/leaf/ids"
)

// Usage estimates the bytes that the persistent streams of a subgroup keep in the log.
func Usage(r index.Reader) (bytes int64) {
	for _, id := range List(r) {
		s, err := GetState(r, id)
		if err != nil || s.Volatile {
			continue
		}
		bytes += int64(s.Appended)
		for _, snapshot := range s.Snapshots {
			bytes += snapshot.Size
			if snapshot.Position == s.Start {
				bytes -= int64(snapshot.Appended)
			}
		}
	}
	return bytes
}

// HasGarbage reports whether a subgroup has deleted entries or sections that await garbage
// collection.
func HasGarbage(x *index.Index, sub ids.Subgroup) (found bool) {
	x.HistoryKeys(sub, []byte{keyPrefix}, []byte{keyPrefix + 1}, func([]byte) bool {
		found = true
		return false
	})
	return found
}

// Check calls report for each violation of ST1, ST3 and ST4 in a subgroup that is not changing.
func Check(r index.Reader, report func(problem string)) {
	for _, id := range List(r) {
		s, err := GetState(r, id)
		if err != nil || s.Volatile {
			continue
		}
		last := s.Start
		ScanEntries(r, id, last.Time, func(e Entry, _ DataRef) bool {
			if e.Prev != last {
				report(fmt.Sprintf("ST1: stream %v lacks the entry after version %d", id, last.Version))
			}
			last = e.Position
			return true
		})
		if last != s.Head {
			report(fmt.Sprintf("ST4: stream %v ends at version %d instead of %d", id, last.Version, s.Head.Version))
		}
		for _, snapshot := range s.Snapshots {
			var size int64
			for i := range uint32(snapshot.Chunks) {
				ref, _ := GetSection(r, id, snapshot.Time, i)
				size += int64(ref.Len)
			}
			if size != snapshot.Size {
				report(fmt.Sprintf("ST3: the snapshot of stream %v at version %d has %d of %d bytes",
					id, snapshot.Version, size, snapshot.Size))
			}
		}
	}
}
