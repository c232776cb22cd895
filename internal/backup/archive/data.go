package archive

import (
	"context"
	"encoding/binary"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/shards/statemachine"
)

func blobKey(write statemachine.WriteID, off int) []byte {
	be := binary.BigEndian
	return be.AppendUint32(be.AppendUint64(be.AppendUint64(make([]byte, 0, 24), write[0]), write[1]), uint32(off))
}

// A blob is a range of the contents of a pack.
type blob struct{ pack, off, len int }

// locate returns a blob that contains some data, and the offset of the data in it.
func (im *Image) locate(id statemachine.DataID) (b blob, off int, ok bool) {
	im.x.At(blobTable, hlc.Latest).Scan(blobKey(id.Write, 0), blobKey(id.Write, id.Off+1), func(key, value []byte) bool {
		d := codec.NewDecoder(value)
		b = blob{pack: int(d.Uvarint()), off: int(d.Uvarint()), len: int(^binary.BigEndian.Uint32(key[20:]))}
		off = id.Off - int(binary.BigEndian.Uint32(key[16:]))
		ok = off+id.Len <= b.len
		return !ok
	})
	return b, off, ok
}

// A pack is the contents of a pack, or why it is damaged.
type pack struct {
	url      string
	contents []byte
	damage   error
}

// bytes returns a part of the contents.
func (p *pack) bytes(off, length int) ([]byte, error) {
	if p.damage == nil && off+length > len(p.contents) {
		p.damage = errs.New(errs.Corrupt, "%s is damaged: it is too short", p.url)
	}
	if p.damage != nil {
		return nil, p.damage
	}
	return p.contents[off:][:length], nil
}

// eachPack reads the packs with some numbers, and passes them to use in that order.
func (im *Image) eachPack(ctx context.Context, numbers []int, use func(number int, p *pack) error) error {
	c := im.chain
	get := func(ctx context.Context, i int) (*pack, error) {
		name := im.packs[numbers[i]]
		contents, err := read(ctx, c, name, c.decrypt)
		if p := (&pack{url: c.Store.Location().URL(name), contents: contents, damage: err}); err == nil || isDamage(err) {
			return p, nil
		}
		return nil, err
	}
	return inOrder(ctx, len(numbers), parallelPacks, get, func(i int, p *pack) error { return use(numbers[i], p) })
}

// errNoData is the damage of a row whose data is in no blob, which only a bug or a forgery can cause.
var errNoData = errs.New(errs.Corrupt, "the backup refers to data that it does not have")
