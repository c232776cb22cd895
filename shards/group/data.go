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

// ExactSum returns the checksum of exactly the data that a row refers to, for a caller that copies
// only that data. ExactSum reads at most six blocks, and fails as read does: with errs.Stale if the
// data was erased.
//
// A row keeps the checksum of its whole write, even after later writes have replaced the ends.
// Those replaced ends are the row's margins. A new checksum over the stored bytes would vouch for
// any corruption. So ExactSum derives the result from the checksum of the write: if the log has
// other bytes than were written, the data does not match the result.
//
// There is one exception. Suppose that a file is purged while it is open, and a copy of the file
// keeps a row's data alive. Garbage collection ignores the purged file's rows, so it may erase a
// range that crosses the end of the row's margin. The checksum of the write can then no longer be
// compared with anything, and ExactSum returns the checksum of the stored data. An error would be
// worse: a move would drop the data, which a copy that was under way during the purge may still
// need.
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
		// p has the filler that the erasure has written, which has the same CRC as the erased
		// margin.
		if errors.Is(err, versionlog.ErrErased) {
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
