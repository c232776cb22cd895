package contents

import (
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// Source is the state in which a Clone finds the file that it copies.
type Source struct {
	Shard ids.Subgroup  // a data shard of the same group
	At    hlc.Timestamp // a past timestamp, or 0 for the current state
	// Checked is a timestamp of the namespace as of which At was still retained. It may be 0 if the
	// group holds the namespace.
	Checked hlc.Timestamp
}

func (d *decoder) cloneFrom() Clone {
	o := Clone{Src: d.ino(), SrcOff: d.size(), Dst: d.ino(), DstOff: d.size(), Len: d.size()}
	o.From = Source{Shard: d.shard(), At: hlc.Timestamp(d.size()), Checked: hlc.Timestamp(d.size())}
	o.Quota = d.quota()
	return o
}

// DecodeCloneFrom returns an encoded operation if it is a Clone with a Source. It is cheap for all
// others.
func DecodeCloneFrom(encoded []byte) (op Clone, ok bool) {
	if len(encoded) == 0 || code(encoded[0])&^(flagBegin|flagQuota|flagAuthor) != codeCloneFrom {
		return Clone{}, false
	}
	decoded, _ := Decode(encoded)
	op, ok = decoded.(Clone)
	return op, ok
}

// ApplyFrom is Apply for a Clone with a Source, which Apply fails with errs.CrossDevice. source is
// the state that the Source names. It must be the same on all replicas (O1).
func ApplyFrom(
	f dataformat.Format, w index.Writer, now hlc.Timestamp, encoded []byte, source index.Reader,
) (errs.Kind, []byte) {
	op, ok := DecodeCloneFrom(encoded)
	if !ok {
		return errs.Invalid, nil
	}
	c := newChange(f, w, now, DataRef{})
	c.begins = Begins(encoded)
	c.author = AuthorOf(encoded)
	c.source = source
	return op.apply(c)
}
