package archive

import (
	"context"
	"encoding/binary"

	"dfs/internal/backup/format"
	"dfs/internal/backup/store"
	"dfs/internal/fs/contents"
	"dfs/internal/leaf/checksum"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/shards/statemachine"
	"dfs/versionlog/record"
)

// rowData names the data of a row, with the checksum that the data got when it was written.
type rowData struct {
	statemachine.DataID
	crc    uint32
	erased bool // by the cluster, before the upload
}

// dataOfRow returns the data of a row, if it has any.
func dataOfRow(sub ids.Subgroup, row group.Row) (_ rowData, ok bool) {
	ref, id, ok := format.DataOf(sub, row.Key, row.Value, row.Since)
	return rowData{DataID: id, crc: ref.Sum.CRC, erased: ref.LSN == record.Nowhere}, ok && !row.Deleted
}

// dataOfPiece returns the data of the whole extent that contains a piece of a file. The checksum
// covers the whole extent, so a reader needs all of it to verify even one byte.
func dataOfPiece(p contents.Piece) rowData {
	id := statemachine.DataID{
		Write: statemachine.WriteID{uint64(p.Origin.Ino), uint64(p.Origin.At)},
		Off:   int(p.Origin.Off) - int(p.Sum.Before),
		Len:   int(p.Sum.Before) + int(p.Len) + int(p.Sum.After),
	}
	return rowData{DataID: id, crc: p.Sum.CRC, erased: p.LSN == record.Nowhere}
}

// appendUint32s appends numbers to a key.
func appendUint32s(key []byte, numbers ...int) []byte {
	for _, n := range numbers {
		key = binary.BigEndian.AppendUint32(key, uint32(n))
	}
	return key
}

// uint32At returns number i of those that appendUint32s has encoded.
func uint32At(b []byte, i int) int { return int(binary.BigEndian.Uint32(b[4*i:])) }

// writeKeyLen is the length of the write with which the keys of the blobTable begin.
const writeKeyLen = 16

func blobKey(write statemachine.WriteID, off int) []byte {
	be := binary.BigEndian
	return appendUint32s(be.AppendUint64(be.AppendUint64(make([]byte, 0, 32), write[0]), write[1]), off)
}

// blobRow returns the row of the blobTable for a blob of the run whose packs begin with the number firstPack. Each
// blob has its own row, because another blob with the same data may be damaged. The longest blob sorts first.
func blobRow(b format.Blob, firstPack int) (key, value []byte) {
	return appendUint32s(blobKey(b.Write, b.Off), format.PackBytes-b.Len, firstPack+b.Pack, b.PackOff), nil
}

// A blob is a range of the contents of a pack.
type blob struct{ pack, off, len int }

// A span is the range of a blob that should have the data of a row.
type span struct {
	blob     blob
	off, len int
	crc      uint32 // from the row
}

// key encodes a span. Keys sort by pack, and then by blob.
func (s span) key() []byte {
	return appendUint32s(make([]byte, 0, 28), s.blob.pack, s.blob.off, s.blob.len, s.off, s.len, int(s.crc))
}

// spanKeyLen is the length of span.key.
const spanKeyLen = 24

// decodeSpan is the inverse of span.key.
func decodeSpan(k []byte) span {
	b := blob{pack: uint32At(k, 0), off: uint32At(k, 1), len: uint32At(k, 2)}
	return span{blob: b, off: uint32At(k, 3), len: uint32At(k, 4), crc: uint32(uint32At(k, 5))}
}

// scanNeeds calls fn for the rows of the needTable that belong to a pack, until fn returns false. rest is what follows
// the span in the key.
func (im *Image) scanNeeds(pack int, fn func(s span, rest, value []byte) bool) {
	im.x.At(needTable, hlc.Latest).Scan(appendUint32s(nil, pack), appendUint32s(nil, pack+1), func(k, value []byte) bool {
		return fn(decodeSpan(k), k[spanKeyLen:], value)
	})
}

// locate returns all spans that should have some data, in the order in which to try them.
func (im *Image) locate(d rowData) (spans []span) {
	if d.erased || d.Off < 0 {
		return nil
	}
	im.rows(blobTable, hlc.Latest).Scan(blobKey(d.Write, 0), blobKey(d.Write, d.Off+1), func(key, _ []byte) bool {
		key = key[writeKeyLen:]
		off := d.Off - uint32At(key, 0)
		b := blob{len: format.PackBytes - uint32At(key, 1), pack: uint32At(key, 2), off: uint32At(key, 3)}
		if off+d.Len <= b.len {
			spans = append(spans, span{blob: b, off: off, len: d.Len, crc: d.crc})
		}
		return true
	})
	return spans
}

// A pack is the contents of a pack, or why it is damaged. It never changes.
type pack struct {
	url      string
	contents []byte
	damage   error
}

// blobWith returns the bytes of a span's blob, provided that the span matches the checksum that its
// data got when the application wrote it (BA1). The pack's own checksum cannot reveal data that was
// already wrong when the pack was made. All readers must take bytes out of a pack through blobWith.
func (p *pack) blobWith(s span) ([]byte, error) {
	if p.damage != nil {
		return nil, p.damage
	}
	if s.blob.off+s.blob.len > len(p.contents) {
		return nil, errs.New(errs.Corrupt, "%s is damaged: it is too short", p.url)
	}
	data := p.contents[s.blob.off:][:s.blob.len]
	if checksum.Of(data[s.off:][:s.len]) != s.crc {
		return nil, errs.New(errs.Corrupt, "%s is damaged: data in it fails the checksum with which it was written", p.url)
	}
	return data, nil
}

// readPack reads the pack with a number. If the pack is missing or damaged, readPack sets
// pack.damage and returns no error, so that the caller goes on with the other packs (BA2).
func (im *Image) readPack(ctx context.Context, number int) (*pack, error) {
	c := im.chain
	name := im.packs[number]
	contents, err := read(ctx, c, name, c.decrypt)
	if err != nil && store.Judge(err) != store.Damaged {
		return nil, err
	}
	return &pack{url: c.Store.Location().URL(name), contents: contents, damage: err}, nil
}

// eachPack reads the packs with some numbers, and passes them to use in that order.
func (im *Image) eachPack(ctx context.Context, numbers []int, use func(number int, p *pack) error) error {
	get := func(ctx context.Context, i int) (*pack, error) { return im.readPack(ctx, numbers[i]) }
	return inOrder(ctx, len(numbers), im.sizesOf(numbers), get, func(i int, p *pack) error { return use(numbers[i], p) })
}

// sizesOf returns the sizes of the packs with some numbers, for inOrder.
func (im *Image) sizesOf(numbers []int) func(int) int64 {
	return func(i int) int64 { return im.packSizes[numbers[i]] }
}

// errNoData is the damage of a row whose data is in no blob, as when that data failed its checksum in the cluster.
var errNoData = errs.New(errs.Corrupt, "the backup refers to data that it does not have")
