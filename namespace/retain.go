package namespace

import (
	"encoding/binary"
	"time"

	"dfs/internal/codec"
	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/index"
	"dfs/internal/retention"
)

// SetPolicy changes how much of the past is kept; the next Thin follows it. Result: none. Kinds: Invalid.
type SetPolicy struct{ Policy retention.Policy }

// Thin lets go of the moments that the policy does not keep any more. Result: none.
//
// Now is the time by the clock of who proposes it. Where timestamps have run ahead of the time, because some clock was once
// wrong by years, that is what the past is measured by: it would be gone otherwise.
type Thin struct{ Now hlc.Timestamp }

// Encode returns the operation's bytes.
func (o SetPolicy) Encode() []byte { return appendPolicy([]byte{byte(codeSetPolicy)}, o.Policy) }

// Encode returns the operation's bytes.
func (o Thin) Encode() []byte { return binary.AppendVarint([]byte{byte(codeThin)}, int64(o.Now)) }

// Retained returns the policy and which moments are kept. Before the first Thin that is all of them.
func Retained(r index.Reader) (retention.Policy, retention.Kept) {
	v, ok := r.Get(keptKey())
	if !ok {
		return retention.Default(), retention.Kept{}
	}
	p, k, err := decodeKept(v)
	if err != nil {
		panicf("T6: %v", err)
	}
	return p, k
}

func (o SetPolicy) apply(c *change) (errs.Kind, []byte) {
	if o.Policy.Validate() != nil {
		return errs.Invalid, nil
	}
	_, kept := Retained(c.r)
	c.put(keptKey(), encodeKept(o.Policy, kept))
	return errs.OK, nil
}

func (o Thin) apply(c *change) (errs.Kind, []byte) {
	policy, _, next := Thinned(c.r, min(o.Now, hlc.Timestamp(c.now)))
	c.put(keptKey(), encodeKept(policy, next))
	return errs.OK, nil
}

// Thinned returns the policy, what is kept, and what would be after a Thin at a moment.
func Thinned(r index.Reader, now hlc.Timestamp) (policy retention.Policy, kept, next retention.Kept) {
	policy, kept = Retained(r)
	if root, err := Stat(r, ids.RootIno); err == nil {
		kept.From = max(kept.From, hlc.Timestamp(root.Btime)) // there was nothing before
	}
	return policy, kept, policy.Next(kept, SnapshotTimes(r), now)
}

// retainOp takes an operation on what is kept.
func (d *decoder) retainOp(c code) Op {
	switch c {
	case codeSetPolicy:
		return SetPolicy{d.policy()}
	case codeThin:
		return Thin{hlc.Timestamp(d.Varint())}
	case codeSnapshot:
		return Snapshot{d.name(), d.snapshotAttr()}
	case codeRenameSnapshot:
		return RenameSnapshot{d.name(), d.name()}
	case codeRemoveSnapshot:
		return RemoveSnapshot{d.name()}
	}
	return nil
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

// encodeKept returns the record of policy and kept moments: each cut less the one before.
func encodeKept(p retention.Policy, k retention.Kept) []byte {
	b := codec.AppendUvarints(appendPolicy(nil, p), uint64(k.From), uint64(len(k.Cuts)))
	last := hlc.Timestamp(0)
	for _, cut := range k.Cuts {
		b = binary.AppendUvarint(b, uint64(cut-last))
		last = cut
	}
	return b
}

func decodeKept(v []byte) (p retention.Policy, k retention.Kept, err error) {
	d := decoder{codec.NewDecoder(v)}
	p = d.policy()
	k.From = hlc.Timestamp(d.Uvarint())
	last := hlc.Timestamp(0)
	k.Cuts = codec.List(d.Count(d.Len()), func() hlc.Timestamp {
		last += hlc.Timestamp(d.Uvarint())
		return last
	})
	if !d.Done() {
		err = errs.New(errs.Corrupt, "the record of what is kept, of %d bytes, cannot be read", len(v))
	}
	return p, k, err
}

func keptKey() []byte { return []byte{tableKept} }
