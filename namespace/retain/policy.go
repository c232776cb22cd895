package retain

import (
	"encoding/binary"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace/internal/opcode"
	"dfs/namespace/internal/table"
)

// SetPolicy sets the retention policy, which takes effect at the next Thin. Result: none. Errors:
// Invalid.
type SetPolicy struct {
	Policy retention.Policy `cbor:"1,keyasint,omitzero"`
}

// Thin expires the timestamps that the policy no longer retains, and the pins whose term has
// ended. Result: none.
//
// Now is the proposer's wall clock. Age is measured from the earlier of Now and the operation's
// timestamp. Otherwise a faulty clock that once pushed timestamps years ahead would expire all
// history.
type Thin struct {
	Now hlc.Timestamp `cbor:"1,keyasint,omitempty"`
}

// Encode implements Op.
func (o SetPolicy) Encode() []byte { return opcode.Encode(opcode.SetPolicy, o) }

func (o SetPolicy) inRange() bool { return len(o.Policy.Thin) <= retention.MaxTiers }

// Encode implements Op.
func (o Thin) Encode() []byte { return opcode.Encode(opcode.Thin, o) }

// Retained returns the retention policy and the retained timestamps. All timestamps are retained
// until the first Thin. The result omits a timestamp that only a pin or the snapshot of a
// subdirectory keeps; see Rules.
func Retained(r index.Reader) (retention.Policy, retention.Retained) {
	v, ok := r.Get(retentionKey)
	if !ok {
		return retention.Default(), retention.Retained{}
	}
	p, k, err := decodeRetention(v)
	if err != nil {
		panicf("T6: %v", err)
	}
	return p, k
}

func (o SetPolicy) apply(tx Tx) (errs.Kind, []byte) {
	if o.Policy.Validate() != nil {
		return errs.Invalid, nil
	}
	_, retained := Retained(tx.Before())
	tx.Put(retentionKey, encodeRetention(o.Policy, retained))
	return errs.OK, nil
}

func (o Thin) apply(tx Tx) (errs.Kind, []byte) {
	now := min(o.Now, tx.Now())
	policy, _, next := PreviewThin(tx.Before(), tx.Tree(), now)
	expirePins(tx, now)
	tx.Put(retentionKey, encodeRetention(policy, next))
	return errs.OK, nil
}

// PreviewThin returns the policy and the retained timestamps before and after a Thin at now.
func PreviewThin(
	r index.Reader, tree Tree, now hlc.Timestamp,
) (policy retention.Policy, retained, next retention.Retained) {
	policy, retained = Retained(r)
	retained.From = max(retained.From, tree.Inode(ids.RootIno).Born) // history starts with the root
	return policy, retained, policy.Next(retained, SnapshotTimes(r), now)
}

func appendPolicy(b []byte, p retention.Policy) []byte {
	b = codec.AppendUvarints(b, uint64(p.All), uint64(len(p.Thin)))
	for _, t := range p.Thin {
		b = codec.AppendUvarints(b, uint64(t.Every), uint64(t.For))
	}
	return b
}

func (d *decoder) policy() (p retention.Policy) {
	p.All = time.Duration(d.Uvarint())
	p.Thin = codec.List(d.Count(retention.MaxTiers), func() retention.Tier {
		return retention.Tier{Every: time.Duration(d.Uvarint()), For: time.Duration(d.Uvarint())}
	})
	return p
}

// encodeRetention returns the retention record. Retention points are delta-encoded.
func encodeRetention(p retention.Policy, k retention.Retained) []byte {
	b := codec.AppendUvarints(appendPolicy(nil, p), uint64(k.From), uint64(len(k.Points)))
	last := hlc.Timestamp(0)
	for _, point := range k.Points {
		b = binary.AppendUvarint(b, uint64(point-last))
		last = point
	}
	return b
}

func decodeRetention(v []byte) (p retention.Policy, k retention.Retained, err error) {
	d := decoder{codec.NewDecoder(v)}
	p = d.policy()
	k.From = hlc.Timestamp(d.Uvarint())
	last := hlc.Timestamp(0)
	k.Points = codec.List(d.Count(d.Len()), func() hlc.Timestamp {
		last += hlc.Timestamp(d.Uvarint())
		return last
	})
	if !d.Done() {
		err = errs.New(errs.Corrupt, "malformed retention record of %d bytes", len(v))
	}
	return p, k, err
}

var retentionKey = []byte{table.Retention}

// windowStart returns Retained.From, from which the policy retains every timestamp. The function
// runs after every historical read, so it does not decode the retention points.
func windowStart(r index.Reader) hlc.Timestamp {
	v, _ := r.Get(retentionKey)
	d := codec.NewDecoder(v)
	d.Uvarint() // Policy.All
	for range 2 * d.Count(retention.MaxTiers) {
		d.Uvarint()
	}
	return hlc.Timestamp(d.Uvarint())
}

func isRetained(r index.Reader, at hlc.Timestamp) bool {
	_, retained := Retained(r)
	return retained.Has(at)
}
