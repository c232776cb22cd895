package namespace

import (
	"cmp"
	"encoding/binary"

	"dfs/internal/codec"
	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/internal/index"
)

// Missed records that the namespace continues from a replica which may lack the changes between Since and
// Until. The state at a timestamp in between may thus differ from what applications saw then. An Until of 0
// means the time of this operation. Result: none.
type Missed struct{ Since, Until hlc.Timestamp }

// Encode implements Op.
func (o Missed) Encode() []byte {
	return binary.AppendVarint(binary.AppendVarint([]byte{byte(codeMissed)}, int64(o.Since)), int64(o.Until))
}

func (o Missed) apply(c *change) (errs.Kind, []byte) {
	now := hlc.Timestamp(c.now)
	added := Gap{max(o.Since, 0), min(cmp.Or(o.Until, now), now)}
	if added.After >= added.Before {
		return errs.OK, nil
	}
	var earlier, later []byte
	for _, g := range gaps(c.r) {
		switch {
		case g.Before <= added.After:
			earlier = g.append(earlier)
		case g.After >= added.Before:
			later = g.append(later)
		default:
			added = Gap{min(added.After, g.After), max(added.Before, g.Before)}
		}
	}
	c.put([]byte{tableMissed}, append(added.append(earlier), later...))
	return errs.OK, nil
}

// A Gap is an open interval of time in which the namespace may have missed changes.
type Gap struct{ After, Before hlc.Timestamp }

func (g Gap) append(b []byte) []byte {
	return codec.AppendUvarints(b, uint64(g.After), uint64(g.Before))
}

// GapAt returns the gap that contains a timestamp, if there is one. r must be the newest state.
func GapAt(r index.Reader, at hlc.Timestamp) (Gap, bool) {
	for _, g := range gaps(r) {
		if g.After < at && at < g.Before {
			return g, true
		}
	}
	return Gap{}, false
}

// gaps returns all gaps in ascending order.
func gaps(r index.Reader) (all []Gap) {
	v, _ := r.Get([]byte{tableMissed})
	for d := codec.NewDecoder(v); d.Len() > 0; {
		all = append(all, Gap{hlc.Timestamp(d.Uvarint()), hlc.Timestamp(d.Uvarint())})
	}
	return all
}
