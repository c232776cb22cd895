package group

import (
	"errors"

	"dfs/internal/leaf/checksum"
	"dfs/internal/leaf/errs"
	"dfs/shards/statemachine"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// A ReadFunc reads the data of a record in a replica's log, as repair.Repairer.ReadData does.
type ReadFunc func(lsn uint64, off int, p []byte) error

// DataInfo describes the record that ref points into. It fails as read does.
func (r *Replica) DataInfo(ref statemachine.DataRef, read ReadFunc) (record.DataInfo, error) {
	info, err := r.Engine.Data().DataInfo(ref.LSN)
	if err == nil {
		return info, nil
	}
	// Reading repairs corrupt metadata.
	if err := read(ref.LSN, ref.Off, make([]byte, 1)); err != nil {
		return record.DataInfo{}, err
	}
	return r.Engine.Data().DataInfo(ref.LSN)
}

// ExactSum returns the checksum of a row's data without margins, for a caller that copies only that data. If the
// log has other bytes than were written, they do not match the result. ExactSum reads at most six blocks, and fails
// as read does: with errs.Stale if it finds the data erased.
//
// There is one exception. Garbage collection ignores the rows of a file that was purged while it was open, so an erasure
// may cross the end of such a row's margin while a copy keeps the row's own data alive. The checksum of the write can
// then no longer be compared with anything, and ExactSum returns the checksum of the stored data. An error would not
// do: a move would drop that data, and a copy that was under way during the purge may still need it.
func (r *Replica) ExactSum(ref statemachine.DataRef, read ReadFunc) (checksum.Sum, error) {
	if ref.Sum.Exact() {
		return ref.Sum, nil
	}
	info, err := r.DataInfo(ref, read)
	if err != nil {
		return checksum.Sum{}, err
	}
	from, to := ref.Summed()
	whole, err := info.CRC(max(from, 0), min(to, info.Len), func(off int, p []byte) error {
		err := read(ref.LSN, off, p)
		if errors.Is(err, versionlog.ErrErased) { // p has the tombstones, which have the CRC of the margin
			return nil
		}
		return err
	})
	if err != nil {
		return checksum.Sum{}, err
	}
	part, err := info.CRC(ref.Off, ref.Off+ref.Len, func(off int, p []byte) error { return read(ref.LSN, off, p) })
	if err != nil || whole == ref.Sum.CRC {
		return checksum.Sum{CRC: part}, err
	}
	for _, end := range []int{from, to} {
		if crossed, err := isErasedAcross(info, ref.LSN, end, read); crossed || err != nil {
			return checksum.Sum{CRC: part}, err
		}
	}
	return ref.Sum.Narrow(whole, part), nil
}

// isErasedAcross reports whether the bytes on both sides of an offset in a record's data were erased in one piece.
func isErasedAcross(info record.DataInfo, lsn uint64, off int, read ReadFunc) (bool, error) {
	inBlock := off % record.BlockSize
	if inBlock <= 0 || off >= info.Len { // no piece is larger than a block
		return false, nil
	}
	block := make([]byte, min(record.BlockSize, info.Len-(off-inBlock)))
	err := read(lsn, off-inBlock, block)
	if errors.Is(err, versionlog.ErrErased) {
		return info.Tombstone.Covers(block, inBlock-1, inBlock+1), nil
	}
	return false, err
}

// CheckData fails with errs.Corrupt unless data, which the caller has read at ref, is what was written. It also fails
// as ExactSum does.
func (r *Replica) CheckData(ref statemachine.DataRef, data []byte, read ReadFunc) error {
	sum, err := r.ExactSum(ref, read)
	if err == nil && !sum.Matches(data) {
		return errs.New(errs.Corrupt, "the data at LSN %d of group %d fails the checksum with which it was written",
			ref.LSN, r.ID)
	}
	return err
}
