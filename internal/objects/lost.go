package objects

import (
	"dfs/internal/codec"
	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/index"
)

// ErrLost, of kind errs.IO, is the error of a read of a lost file.
var ErrLost = errs.New(errs.IO, "the contents were lost with their last replica")

// LostSize is the Size of a lost file, whose real size is unknown. It is not 0, because programs do
// not read files that seem empty.
const LostSize = 1

// A loss says that a shard may have had contents for the files in (after, upTo] that it has no record
// of. at is when that was declared.
type loss struct {
	after, upTo ids.Ino
	at          int64
}

// maxLosses bounds the losses of a shard. Beyond it, the latest ones are merged.
const maxLosses = 64

func lossKey() []byte { return []byte{tableLoss} }

func loadLosses(r index.Reader) []loss {
	v, ok := r.Get(lossKey())
	if !ok {
		return nil
	}
	d := decoder{Decoder: codec.NewDecoder(v)}
	all := codec.List(d.Count(maxLosses), func() loss { return loss{d.ino(), d.ino(), d.size()} })
	if !d.Done() {
		panicf("O6: malformed losses %x", v)
	}
	return all
}

// statMissing returns the attributes of a file that has no record: zero, unless it is lost.
func statMissing(r index.Reader, ino ids.Ino) Attr {
	for _, l := range loadLosses(r) {
		if l.after < ino && ino <= l.upTo {
			return Attr{Lost: true, Size: LostSize, Set: MtimeSet | CtimeSet, Mtime: l.at, Ctime: l.at}
		}
	}
	return Attr{}
}

// LastKnown returns the highest inode number of which a shard has a record, or 0.
func LastKnown(r index.Reader) ids.Ino {
	if key, _, ok := r.Last(tableRange(tableAttr)); ok {
		return Owner(key)
	}
	return 0
}

// DeclareLoss makes the files in (after, upTo] lost unless the shard has a record of them. now is the
// timestamp of the declaration. If w is backdated, they are lost in history too.
func DeclareLoss(w index.Writer, now hlc.Timestamp, after, upTo ids.Ino) {
	l, all := loss{after, upTo, int64(now)}, loadLosses(w)
	if len(all) == maxLosses {
		last := all[maxLosses-1]
		l.after, l.upTo, all = min(l.after, last.after), max(l.upTo, last.upTo), all[:maxLosses-1]
	}
	b := codec.AppendUvarints(nil, uint64(len(all)+1))
	for _, l := range append(all, l) {
		b = codec.AppendUvarints(b, uint64(l.after), uint64(l.upTo), uint64(l.at))
	}
	w.Put(lossKey(), b)
}
