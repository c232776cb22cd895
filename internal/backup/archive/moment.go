package archive

import (
	"slices"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/retain"
)

// Extract and View read a moment through the functions here.

// roundOf returns the index in im.cuts of the round that has uploaded a moment, or of the last round.
func (im *Image) roundOf(at hlc.Timestamp) int {
	i, _ := slices.BinarySearch(im.cuts, at)
	return min(i, len(im.cuts)-1)
}

// stateFor returns the image as it was at the end of the round that has uploaded a moment.
func (im *Image) stateFor(at hlc.Timestamp) state { return state{im, im.cuts[im.roundOf(at)]} }

// rulesAt returns the state of the namespace whose retention says what the backup has of a moment (BS1).
func (im *Image) rulesAt(at hlc.Timestamp) index.Reader {
	return im.stateFor(at).At(ids.Namespace, hlc.Latest)
}

// readAt returns a subgroup at a moment. The caller must check with rulesAt that the backup has what it reads.
func (im *Image) readAt(sub ids.Subgroup, at hlc.Timestamp) index.Reader {
	if sub == ids.Namespace {
		return retain.HistoricalReader(im.stateFor(at), at)
	}
	return contents.HistoricalReader(im.stateFor(at), sub, at)
}

// A file is a regular file at one moment.
type file struct {
	contents.Attr
	ino   ids.Ino
	at    hlc.Timestamp
	shard index.Reader
}

var errDiscarded = errs.New(errs.Stale, "the cluster had discarded or purged that version before it was uploaded")

// openFile fails with errDiscarded or contents.ErrLost if the backup lacks the extents of a file at a moment. The missing
// extents would otherwise read as holes (BA1).
func (im *Image) openFile(ino ids.Ino, at hlc.Timestamp) (file, error) {
	f := file{ino: ino, at: at, shard: im.readAt(ids.ShardOf(ino, im.Shards), at)}
	if !retain.RulesOf(im.rulesAt(at)).Readable(ino, at, retain.Contents) {
		return f, errDiscarded
	}
	f.Attr, _ = contents.Stat(f.shard, ino)
	if f.Lost {
		return f, contents.ErrLost
	}
	return f, nil
}

// A fragment is a range of a file within one extent, and the places of that extent in the backup.
type fragment struct {
	fileOff   int64
	skip, len int    // within the extent
	spans     []span // at least one, in the order in which to try them
}

// in returns the bytes of the fragment in one of its spans. It fails like pack.blobWith.
func (f fragment) in(p *pack, s span) ([]byte, error) {
	data, err := p.blobWith(s)
	if err != nil {
		return nil, err
	}
	return data[s.off+f.skip:][:f.len], nil
}

func (f fragment) append(b []byte) []byte {
	b = codec.AppendUvarints(b, uint64(f.fileOff), uint64(f.skip), uint64(f.len), uint64(len(f.spans)))
	for _, s := range f.spans {
		b = append(b, s.key()...)
	}
	return b
}

func decodeFragment(d *codec.Decoder) fragment {
	f := fragment{fileOff: int64(d.Uvarint()), skip: int(d.Uvarint()), len: int(d.Uvarint())}
	f.spans = codec.List(d.Count(d.Len()), func() span { return decodeSpan(d.Take(spanKeyLen)) })
	return f
}

// eachFragment calls fn for the data in a range of a file, in ascending order, until fn returns false. It skips holes.
// It also skips data that is in no blob, and then fails with errNoData.
func (im *Image) eachFragment(f file, off, length int64, fn func(fragment) bool) (err error) {
	more := true
	emit := func(p contents.Piece) {
		if !more {
			return
		}
		var spans []span
		if !p.Hole {
			spans = im.locate(dataOfPiece(p))
		}
		if len(spans) == 0 {
			err = errNoData
			return
		}
		more = fn(fragment{fileOff: p.FileOff, skip: int(p.Sum.Before), len: int(p.Len), spans: spans})
	}
	contents.Map(f.shard, f.ino, off, length, func(p contents.Piece) bool {
		if p.IsRemote() {
			im.eachLocalPiece(f, p, emit)
		} else if !p.Hole {
			emit(p)
		}
		return more
	})
	return err
}
