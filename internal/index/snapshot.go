package index

import (
	"encoding/binary"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// A Snapshot is a scan of the newest rows of all subgroups as they were when it was taken, including
// the unversioned ones. It holds on to space in the store until it is closed, which must happen
// before the index is closed. It is not safe for concurrent use.
type Snapshot struct{ it cursor }

// Snapshot starts a scan of the committed state.
func (x *Index) Snapshot() *Snapshot {
	it := x.iter([]byte{tableLive}, []byte{tableLive + 1})
	it.SeekGE([]byte{tableLive})
	return &Snapshot{it}
}

// Next calls fn for up to limit further rows, ordered by subgroup and key, and reports whether more
// remain. key and value are valid only during the call.
func (s *Snapshot) Next(limit int, fn func(sub ids.Subgroup, key []byte, since hlc.Timestamp, value []byte)) bool {
	for ; limit > 0 && s.it.Valid(); s.it.Next() {
		key := s.it.Key()
		r := row(s.it.Value())
		fn(ids.Subgroup(binary.BigEndian.Uint16(key[1:])), key[prefixLen:], r.since(), r.value())
		limit--
	}
	return s.it.Valid()
}

// Close ends the scan. It returns Index.Err: if that is set, the scan may have missed rows.
func (s *Snapshot) Close() error {
	s.it.close()
	return s.it.x.Err()
}
