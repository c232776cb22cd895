package versionlog

import (
	"errors"
	"slices"

	"dfs/internal/errs"
	"dfs/versionlog/record"
)

// Head returns the verified head of the record at lsn.
func (l *Log) Head(lsn LSN) (record.Record, error) {
	f, err := l.reads.acquire(l.number(lsn))
	if err != nil {
		return nil, err
	}
	defer l.reads.release(f)
	if err := checkThere(f.File, lsn); err != nil {
		return nil, err
	}
	w := window{f: headsOf(f.File), start: lsn - lsn%LSN(l.size), size: l.size, ahead: firstRead}
	rec, _, err := w.head(l.offset(lsn))
	return slices.Clone(rec), err
}

// Record returns the whole record at lsn, verified.
func (l *Log) Record(lsn LSN) (record.Record, error) {
	f, err := l.reads.acquire(l.number(lsn))
	if err != nil {
		return nil, err
	}
	defer l.reads.release(f)
	if err := checkThere(f.File, lsn); err != nil {
		return nil, err
	}
	w := window{f: f.File, start: lsn - lsn%LSN(l.size), size: l.size, ahead: firstRead}
	rec, _, err := w.record(l.offset(lsn))
	return slices.Clone(rec), err
}

// Repair writes the data of a record again that was damaged on storage, and makes that durable. rec is another
// replica's copy; it is refused as errs.Corrupt unless its data is what the head of the record at lsn says.
func (l *Log) Repair(lsn LSN, rec record.Record) error {
	l.packing.Lock()
	defer l.packing.Unlock()
	head, err := l.Head(lsn)
	if err != nil {
		return err
	}
	if head.Hollow() || rec.Hollow() {
		return errs.New(errs.Corrupt, "no data is to be repaired at position %d, or none has come", lsn)
	}
	if head.Header().Version != rec.Header().Version || head.DataLen() != rec.DataLen() {
		return errs.New(errs.Corrupt, "a copy of version %v with %d bytes is not the record at position %d", rec.Header().Version, rec.DataLen(), lsn)
	}
	data := rec.Data()
	for i, block := range slices.Collect(slices.Chunk(data, record.BlockSize)) {
		if !head.VerifyBlock(i, block) {
			return errs.New(errs.Corrupt, "a copy of the record at position %d has other data in block %d", lsn, i)
		}
	}
	if _, packed := l.packedSize(l.number(lsn)); packed {
		return l.repack(lsn, data)
	}
	return l.overwrite(lsn+LSN(head.DataOffset()), data)
}

// overwrite writes something again that was damaged, and makes it durable. l.packing is held.
func (l *Log) overwrite(at LSN, b []byte) error {
	f, err := l.dir.OpenWrite(segmentName(l.number(at)), l.size)
	if err != nil {
		return err
	}
	err = f.WriteAt(l.offset(at), b)
	if err == nil {
		if err = f.Persist(); err != nil && l.start(l.number(at)+1) > l.Durable() {
			err = l.fail(err) // with it what was appended since the last sync may be gone, and no later one would tell (L6)
		}
	}
	return errors.Join(err, f.Close())
}

// repack writes a packed segment again with good data in one place. l.packing is held.
func (l *Log) repack(lsn LSN, data []byte) error {
	all := Packing{Wanted: func(LSN) bool { return true }, Pace: func(int) error { return nil }}
	size, _ := l.packedSize(l.number(lsn))
	_, err := l.rewriteSegment(l.number(lsn), size, all, &patch{lsn: lsn, data: data})
	return err
}
