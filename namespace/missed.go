package namespace

import (
	"encoding/binary"

	"dfs/internal/codec"
	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/internal/index"
)

// Missed records that the namespace continues from a replica which may lack the changes after Since.
// The state at a timestamp between Since and this operation may thus differ from what applications saw
// then. Result: none.
type Missed struct{ Since hlc.Timestamp }

// Encode implements Op.
func (o Missed) Encode() []byte { return binary.AppendVarint([]byte{byte(codeMissed)}, int64(o.Since)) }

func (o Missed) apply(c *change) (errs.Kind, []byte) {
	var value []byte
	added := Gap{max(o.Since, 0), hlc.Timestamp(c.now)}
	for _, g := range gaps(c.r) {
		if g.Before > added.After { // they overlap
			added.After = min(added.After, g.After)
			break
		}
		value = g.append(value)
	}
	c.put([]byte{tableMissed}, added.append(value))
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
