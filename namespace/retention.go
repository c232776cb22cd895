package namespace

import (
	"encoding/binary"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
)

// SetPolicy sets the retention policy, which takes effect at the next Thin. Result: none. Errors:
// Invalid.
type SetPolicy struct{ Policy retention.Policy }

// Thin expires the timestamps that the policy no longer retains, and the pins whose lease has
// ended. Result: none.
//
// Now is the proposer's wall clock. Age is measured from the earlier of Now and the operation's
// timestamp. Otherwise a faulty clock that once pushed timestamps years ahead would expire all
// history.
type Thin struct{ Now hlc.Timestamp }

// Encode implements Op.
func (o SetPolicy) Encode() []byte { return appendPolicy([]byte{byte(codeSetPolicy)}, o.Policy) }

// Encode implements Op.
func (o Thin) Encode() []byte { return binary.AppendVarint([]byte{byte(codeThin)}, int64(o.Now)) }

// Retained returns the retention policy and the retained timestamps. All timestamps are retained
// until the first Thin. They omit those that only the snapshot of a subdirectory retains; see Preserved.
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

func (o SetPolicy) apply(c *change) (errs.Kind, []byte) {
	if o.Policy.Validate() != nil {
		return errs.Invalid, nil
	}
	_, retained := Retained(c.r)
	c.put(retentionKey, encodeRetention(o.Policy, retained))
	return errs.OK, nil
}

func (o Thin) apply(c *change) (errs.Kind, []byte) {
	now := min(o.Now, hlc.Timestamp(c.now))
	policy, _, next := PreviewThin(c.r, now)
	expirePins(c, now)
	c.put(retentionKey, encodeRetention(policy, next))
	return errs.OK, nil
}

// PreviewThin returns the policy and the retained timestamps before and after a Thin at now.
func PreviewThin(r index.Reader, now hlc.Timestamp) (policy retention.Policy, retained, next retention.Retained) {
	policy, retained = Retained(r)
	if root, err := Stat(r, ids.RootIno); err == nil {
		retained.From = max(retained.From, hlc.Timestamp(root.Btime)) // history starts with the root
	}
	return policy, retained, policy.Next(retained, SnapshotTimes(r), now)
}

// retentionOp decodes a retention or snapshot operation.
func (d *decoder) retentionOp(c code) Op {
	switch c {
	case codeSetPolicy:
		return SetPolicy{d.policy()}
	case codeThin:
		return Thin{hlc.Timestamp(d.Varint())}
	case codeSnapshot:
		return Snapshot{d.snapshotDir(), d.name(), d.snapshotAttr()}
	case codeRenameSnapshot:
		return RenameSnapshot{d.snapshotDir(), d.name(), d.name(), d.confined()}
	case codeRemoveSnapshot:
		return RemoveSnapshot{d.snapshotDir(), d.name(), d.confined()}
	case codeSetScope:
		return d.setScope()
	case codeDropScope:
		return DropScope{d.timestamp()}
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

var retentionKey = []byte{tableRetention}

// windowStart returns Retained.From. It follows every historical read, so it decodes nothing else.
func windowStart(r index.Reader) hlc.Timestamp {
	v, _ := r.Get(retentionKey)
	d := codec.NewDecoder(v)
	d.Uvarint() // Policy.All
	for range 2 * d.Count(retention.MaxTiers) {
		d.Uvarint()
	}
	return hlc.Timestamp(d.Uvarint())
}

// Preserved reports whether a timestamp is retained for the whole filesystem, or by a snapshot for one
// directory. VisibilityAt tells which inodes can be read there.
func Preserved(r index.Reader, at hlc.Timestamp) bool {
	return at >= windowStart(r) || SnapshotAt(r, at) != 0 || isRetained(r, at)
}

func isRetained(r index.Reader, at hlc.Timestamp) bool {
	_, retained := Retained(r)
	return retained.Has(at)
}

// ContentsRetained reports whether garbage collection preserves a file's contents at a timestamp on
// every replica. Once it is false, it stays so. Replicated operations rely on it to read history.
func ContentsRetained(r index.Reader, ino ids.Ino, at hlc.Timestamp) bool {
	return Preserved(r, at) && VisibilityAt(r, ino, at) == Intact && !Purged(r, ino, at)
}
