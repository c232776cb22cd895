package contents

import (
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// ErrLost, of kind errs.IO, is the error of a read of a lost file.
var ErrLost = errs.New(errs.IO, "the contents were lost with their last replica")

// LostSize is the Size of a lost file, whose real size is unknown. It is not 0, because programs do
// not read files that seem empty.
const LostSize = 1

// losses is what a shard knows of the changes that it or the namespace has lost.
type losses struct {
	upTo ids.Ino       // a file up to here is lost if the shard has no record of it
	at   hlc.Timestamp // of the latest declaration

	revived     hlc.Timestamp // of the latest DeclareRevival, or 0
	revivedUpTo ids.Ino       // its argument

	gaps []hlc.Gap // in which the shard may have missed changes, ascending
}

// maxGaps bounds the gaps of a shard. Beyond it, the latest ones are merged.
const maxGaps = 64

var lossKey = LossKey()

// LossKey returns the key of the record that Stat reads for a file without attributes.
func LossKey() []byte { return []byte{tableLoss} }

func loadLosses(r index.Reader) losses {
	v, ok := r.Get(lossKey)
	if !ok {
		return losses{}
	}
	d := decoder{Decoder: codec.NewDecoder(v)}
	timestamp := func() hlc.Timestamp { return hlc.Timestamp(d.size()) }
	l := losses{upTo: d.ino(), at: timestamp(), revived: timestamp(), revivedUpTo: d.ino()}
	l.gaps = codec.List(d.Count(maxGaps), func() hlc.Gap { return hlc.Gap{After: timestamp(), Before: timestamp()} })
	if !d.Done() {
		panicf("O6: malformed losses %x", v)
	}
	return l
}

// Gaps returns the intervals in which a shard may have missed changes, in ascending order, and the time
// of the latest DeclareRevival, or 0. r must be the newest state.
func Gaps(r index.Reader) (gaps []hlc.Gap, revived hlc.Timestamp) {
	l := loadLosses(r)
	return l.gaps, l.revived
}

// declare stores l as of now, with the files up to upTo added.
func (l losses) declare(w index.Writer, now hlc.Timestamp, upTo ids.Ino) {
	b := codec.AppendUvarints(nil,
		uint64(max(l.upTo, upTo)), uint64(now), uint64(l.revived), uint64(l.revivedUpTo), uint64(len(l.gaps)))
	for _, g := range l.gaps {
		b = codec.AppendUvarints(b, uint64(g.After), uint64(g.Before))
	}
	w.Put(lossKey, b)
}

// attr returns the attributes of a lost file. Its Mtime is 0, so that tools which keep the newer of two
// files, such as rsync -u, prefer any backup. Its Ctime tells incremental backups that it has changed.
func (l losses) attr() Attr {
	return Attr{Lost: true, Size: LostSize, Set: MtimeSet | CtimeSet, Ctime: int64(l.at)}
}

// statMissing returns the attributes of a file that has no record: zero, unless it is lost.
func statMissing(r index.Reader, ino ids.Ino) Attr {
	if l := loadLosses(r); l.at != 0 && ino <= l.upTo {
		return l.attr()
	}
	return Attr{}
}

// DeclareLoss records that a shard may have missed changes to the files up to upTo, between since and
// now. All files are lost in that part of history. Afterwards, those without a record are.
func DeclareLoss(w index.Writer, since, now hlc.Timestamp, upTo ids.Ino) {
	l := loadLosses(w)
	for n := len(l.gaps); n == maxGaps || n > 0 && since <= l.gaps[n-1].Before; n-- {
		since = min(since, l.gaps[n-1].After)
		l.gaps = l.gaps[:n-1]
	}
	l.gaps = append(l.gaps, hlc.Gap{After: since, Before: now})
	l.declare(w, now, upTo)
}

func (o MarkLost) apply(c *change) (errs.Kind, []byte) {
	for _, ino := range o.Inos {
		if a, ok := Stat(c.w, ino); !ok && !a.Lost {
			a = losses{at: hlc.Timestamp(c.now)}.attr()
			a.Generation = freshGeneration(c.w, ino)
			c.w.Put(AttrKey(ino), a.Encode())
		}
	}
	return errs.OK, nil
}

// DeclareRevival records that the namespace has forgotten changes, and may refer again to what the
// shard has deleted or collected. Only the present state is certain to be complete. So the files up to
// upTo are lost if they have no record, and every file is lost in the history before its last change.
// A repetition with the same upTo has no effect.
func DeclareRevival(w index.Writer, now hlc.Timestamp, upTo ids.Ino) {
	if l := loadLosses(w); upTo > l.revivedUpTo {
		l.revived = now
		l.revivedUpTo = upTo
		l.declare(w, now, upTo)
	}
}

// HistoricalReader returns a shard's state at t, in which the files that it cannot vouch for are lost.
func HistoricalReader(x index.Source, sub ids.Subgroup, t hlc.Timestamp) index.Reader {
	l := loadLosses(x.At(sub, hlc.Latest))
	then := &pastReader{Reader: x.At(sub, t), x: x, sub: sub, at: t}
	missed := slices.ContainsFunc(l.gaps, func(g hlc.Gap) bool { return g.Contains(t) })
	if !missed && t >= l.revived {
		return then
	}
	lost := l.attr()
	return &doubtfulReader{Reader: then, at: t, files: x.At(sub, l.revived), missed: missed, lost: lost.Encode()}
}

// A doubtfulReader reads at a timestamp that is in a gap or precedes a revival. In the second case it
// takes an unchanged file from the state at the revival, because the older extents of a defragmented
// file may be gone.
type doubtfulReader struct {
	index.Reader // for the rows that belong to no file

	at     hlc.Timestamp
	files  index.Reader
	missed bool   // at is in a gap
	lost   []byte // the record of a lost file
}

// Timestamp implements the method that index.TimestampOf uses.
func (r *doubtfulReader) Timestamp() hlc.Timestamp { return r.at }

// holder returns the state that has a key.
func (r *doubtfulReader) holder(key []byte) index.Reader {
	if len(key) > 0 && (key[0] == tableAttr || key[0] == tableExtent) {
		return r.files
	}
	return r.Reader
}

func (r *doubtfulReader) Get(key []byte) ([]byte, bool) {
	value, ok := r.holder(key).Get(key)
	if len(key) > 0 && key[0] == tableAttr {
		if a, err := DecodeAttr(value); r.missed || err != nil || a.Ctime > int64(r.at) {
			return r.lost, true
		}
	}
	return value, ok
}

func (r *doubtfulReader) Scan(from, to []byte, fn func(key, value []byte) bool) {
	r.holder(from).Scan(from, to, fn)
}

func (r *doubtfulReader) Last(from, to []byte) (key, value []byte, ok bool) {
	return r.holder(from).Last(from, to)
}

// ServesEarlier reports whether a row that was current during [since, until) must stay for as long as
// any timestamp before until is retained, because HistoricalReader takes it from a later state.
func ServesEarlier(x *index.Index, sub ids.Subgroup, since, until hlc.Timestamp) bool {
	revived := loadLosses(x.At(sub, hlc.Latest)).revived
	return since <= revived && revived < until
}

// IsLossKey reports whether a key is that of the record of losses, all of whose versions must stay.
func IsLossKey(key []byte) bool { return key[0] == tableLoss }
