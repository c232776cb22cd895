package versionlog

import (
	"encoding/binary"
	"fmt"

	"dfs/internal/leaf/errs"
	"dfs/versionlog/record"
)

// MetadataOnlyError is returned when reading the data of a metadata-only record (L9). Its kind is
// errs.Unavailable.
type MetadataOnlyError struct{ LSN LSN }

func (e *MetadataOnlyError) Error() string {
	return fmt.Sprintf("read record at LSN %d: data is not stored on this node", e.LSN)
}

// Unwrap returns errs.Unavailable.
func (e *MetadataOnlyError) Unwrap() error { return errs.Unavailable }

// CopyOf builds a Copy record that supplies the data of a metadata-only record. meta must come from
// the log that the result will be appended to. It fails with errs.Corrupt if data does not match
// meta's checksums.
func CopyOf(meta record.Record, data []byte) (record.Record, error) {
	if len(data) != meta.DataLen() {
		return nil, errs.New(errs.Corrupt, "copy has %d bytes, want %d for the record at LSN %d",
			len(data), meta.DataLen(), meta.Position())
	}
	h := meta.Header()
	h.Kind = record.Copy
	op := binary.LittleEndian.AppendUint64(nil, h.Position)
	c := record.Build(make([]byte, record.Size(len(op), len(data))), h, op, data)
	if !c.SameData(meta) {
		return nil, errs.New(errs.Corrupt, "copy does not match the checksums of the record at LSN %d", meta.Position())
	}
	return c, nil
}

// ReclaimedCopyOf is like CopyOf, but the result records that the data was garbage-collected and
// will never arrive.
func ReclaimedCopyOf(meta record.Record) record.Record {
	return meta.ReclaimedCopy(binary.LittleEndian.AppendUint64(nil, meta.Position()))
}

// CopiedFrom returns the LSN of the metadata-only record whose data c supplies. It fails with
// errs.Corrupt if c is not a Copy.
func CopiedFrom(c record.Record) (LSN, error) {
	if c.Kind() != record.Copy || len(c.Op()) != 8 {
		return 0, errs.New(errs.Corrupt, "record at LSN %d is not a copy", c.Position())
	}
	return LSN(binary.LittleEndian.Uint64(c.Op())), nil
}
