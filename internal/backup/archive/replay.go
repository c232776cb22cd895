package archive

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"

	"dfs/internal/backup/format"
	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
)

// Putting a row into the index takes many times as long as downloading the row, and the extraction
// of one file needs only a few rows. So Load only sorts the rows into the buckets of a spool. A
// bucket is replayed into the index when a reader first asks for one of its keys. All versions of a
// key are in one bucket, in their order.
//
// Code that uses Image.x directly must first call replayAll or replayRange. Otherwise the rows that
// are still in the spool would look as if they did not exist.

// appendBucket appends the name of the bucket that has a key. That name is the subgroup and the least key that the
// bucket could have.
//
// Most keys begin with a table and an inode number, so a bucket has one table's rows for a range of inodes. The range
// is wider in the shards, each of which has only a few of those inodes.
func appendBucket(b []byte, sub ids.Subgroup, key []byte) []byte {
	length := 8 // without the last byte of the inode number
	if sub == blobTable {
		length-- // these keys have no table
	}
	b = appendKey(b, sub, key[:min(len(key), length)])
	if sub != ids.Namespace && len(key) >= length {
		b[len(b)-1] &= 0xf0
	}
	return b
}

func appendKey(b []byte, sub ids.Subgroup, key []byte) []byte {
	return append(binary.BigEndian.AppendUint16(b, uint16(sub)), key...)
}

// addRows adds versions of keys to the spool.
func (im *Image) addRows(sub ids.Subgroup, rows []format.Row) {
	var bucket, record []byte
	for _, row := range rows {
		bucket = appendBucket(bucket[:0], sub, row.Key)
		record = row.Append(record[:0])
		im.spool.add(bucket, record)
		im.spooled += int64(len(record))
	}
}

// replayAll puts all rows into the index.
func (im *Image) replayAll(ctx context.Context) error {
	total := im.spooled
	err := im.replayBuckets(nil, appendKey(nil, blobTable+1, nil), func() error {
		im.chain.progress("indexing the metadata", total-im.spooled, total)
		return ctx.Err()
	})
	im.spool.clear()
	return err
}

// replayRange puts the keys [from, to) of a subgroup into the index. A nil to means no bound. If replayRange fails, so
// do all readers of the index.
func (im *Image) replayRange(sub ids.Subgroup, from, to []byte) {
	if im.spooled == 0 {
		return
	}
	end := appendKey(nil, sub, to)
	if to == nil {
		end = appendKey(nil, sub+1, nil)
	}
	_ = im.replayBuckets(appendBucket(nil, sub, from), end, func() error { return nil })
}

// replayBuckets replays the buckets in [from, to), and calls committed after each transaction.
func (im *Image) replayBuckets(from, to []byte, committed func() error) error {
	var tx *index.Tx
	var rows int
	commit := func() error {
		err := tempError(tx.Commit())
		tx = nil
		rows = 0
		return cmp.Or(err, committed())
	}
	var err error
	for err == nil {
		bucket, ok := im.spool.first(from)
		if !ok || bytes.Compare(bucket, to) >= 0 {
			break
		}
		err = im.spool.take(bucket, func(records []byte) error {
			if tx == nil {
				tx = im.x.Begin()
			}
			rows += im.replayRecords(tx, ids.Subgroup(binary.BigEndian.Uint16(bucket)), records)
			if rows >= txRows {
				return commit()
			}
			return nil
		})
	}
	if tx != nil {
		err = cmp.Or(err, commit())
	}
	// take has removed the bucket, so after an error its remaining rows are gone. Make all further
	// reads fail, or else those rows would look like holes and missing files.
	im.x.Condemn(err)
	return im.x.Err()
}

func (im *Image) replayRecords(tx *index.Tx, sub ids.Subgroup, records []byte) (count int) {
	im.spooled -= int64(len(records))
	for d := codec.NewDecoder(records); d.Len() > 0; count++ {
		row := format.DecodeRow(&d)
		w := tx.Backdated(sub, im.cut, row.Since)
		if row.Deleted {
			w.Delete(row.Key)
		} else {
			w.Put(row.Key, row.Value)
		}
	}
	return count
}

// A state is the index.Source of an image as it was at a cut. Its readers replay the rows that they need.
type state struct {
	im  *Image
	cut hlc.Timestamp
}

// rows returns a reader of a subgroup that replays the rows that it needs.
func (im *Image) rows(sub ids.Subgroup, at hlc.Timestamp) index.Reader {
	if im.spooled == 0 {
		return im.x.At(sub, at)
	}
	return replayingReader{im.x.At(sub, at), im, sub}
}

func (s state) At(sub ids.Subgroup, at hlc.Timestamp) index.Reader {
	return s.im.rows(sub, min(at, s.cut))
}

func (s state) Since(sub ids.Subgroup, key []byte, at hlc.Timestamp) (hlc.Timestamp, bool) {
	s.im.replayRange(sub, key, group.KeyAfter(key))
	return s.im.x.Since(sub, key, min(at, s.cut))
}

func (s state) Superseded(sub ids.Subgroup, from, to []byte, fn func(index.Version) bool) {
	s.im.replayRange(sub, from, to)
	s.im.x.Superseded(sub, from, to, func(v index.Version) bool { return v.Until > s.cut || fn(v) })
}

type replayingReader struct {
	index.Reader
	im  *Image
	sub ids.Subgroup
}

func (r replayingReader) Timestamp() hlc.Timestamp { return index.TimestampOf(r.Reader) }

func (r replayingReader) Get(key []byte) ([]byte, bool) {
	r.im.replayRange(r.sub, key, group.KeyAfter(key))
	return r.Reader.Get(key)
}

func (r replayingReader) Scan(from, to []byte, fn func(key, value []byte) bool) {
	r.im.replayRange(r.sub, from, to)
	r.Reader.Scan(from, to, fn)
}

func (r replayingReader) Last(from, to []byte) (key, value []byte, ok bool) {
	r.im.replayRange(r.sub, from, to)
	return r.Reader.Last(from, to)
}
