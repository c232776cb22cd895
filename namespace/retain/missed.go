package retain

import (
	"cmp"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/namespace/internal/opcode"
)

// Missed records that the namespace continues from a replica which may lack the changes between
// Since and Until. The state at a timestamp in between may thus differ from what applications saw
// then. An Until of 0 means the time of this operation. Result: none.
//
// The survivors of a lost quorum set Until, to hlc.Latest if they do not know the end of the gap.
// The lost nodes may have created files whose contents a data shard still has, and a new file with
// the same number would show those contents. So the first report of such a gap also skips inode
// numbers, like namespace.SkipForgottenInodes.
type Missed struct {
	Since hlc.Timestamp `cbor:"1,keyasint,omitempty"`
	Until hlc.Timestamp `cbor:"2,keyasint,omitempty"`
}

// Encode implements Op.
func (o Missed) Encode() []byte { return opcode.Encode(opcode.Missed, o) }

func (o Missed) apply(tx Tx) (errs.Kind, []byte) {
	now := tx.Now()
	added := hlc.Gap{After: max(o.Since, 0), Before: min(cmp.Or(o.Until, now), now)}
	if added.After >= added.Before {
		return errs.OK, nil
	}
	rules := RulesOf(tx.Before())
	if _, known := rules.GapAt(added.After + 1); o.Until != 0 && !known {
		tx.SkipForgottenInodes()
	}
	var row []byte
	for _, g := range hlc.MergeGaps(append(rules.Gaps(), added)) {
		row = codec.AppendUvarints(row, uint64(g.After), uint64(g.Before))
	}
	tx.Put(MissedKey(), row)
	return errs.OK, nil
}

// GapAt returns the gap that contains a timestamp, if there is one. It answers whether the tree
// at that timestamp is what applications saw. Whoever lets a user choose a timestamp asks GapAt once.
//
// Readable disregards gaps, because the versions in a gap still exist. Suppose that the namespace
// has lost ten minutes, in which a data shard has stored three versions of a file. The tree of those
// minutes is unknown, but the three versions are right, and the user may need them to recover.
func (r Rules) GapAt(at hlc.Timestamp) (hlc.Gap, bool) {
	for _, g := range r.Gaps() {
		if g.Contains(at) {
			return g, true
		}
	}
	return hlc.Gap{}, false
}

// Gaps returns the intervals in which the namespace may have missed changes, in ascending order.
// A gap is recorded after its end, so the rules must be those of the newest state.
func (r Rules) Gaps() (all []hlc.Gap) {
	v, _ := r.names.Get(MissedKey())
	for d := codec.NewDecoder(v); d.Len() > 0; {
		all = append(all, hlc.Gap{After: hlc.Timestamp(d.Uvarint()), Before: hlc.Timestamp(d.Uvarint())})
	}
	return all
}
