package namespace

import (
	"encoding/binary"
	"math"
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// Unlimited is a history budget that is never exceeded.
const Unlimited = math.MaxInt64

// Budget is the cluster-wide state of the history budgets.
type Budget struct {
	Bytes  uint64        // budget of the cluster; 0 derives it from the disk space
	Trims  uint64        // number of Trim operations applied
	Cutoff hlc.Timestamp // no Trim has affected this timestamp or a later one
}

// A Producer is the account that history is charged to: a quota directory or, outside of quota
// directories, the owner of the files.
type Producer struct {
	Quota ids.Quota
	UID   uint32 // 0 unless Quota is 0
}

// ProducerState records what the budgets have done to a producer.
type ProducerState struct {
	Thinned   uint64        // bytes of history discarded so far
	ThinnedAt hlc.Timestamp // time of the last Trim
	Refused   bool          // see Refuse
}

// SetBudget sets Budget.Bytes, at most Unlimited. Result: none. Errors: Invalid.
type SetBudget struct{ Bytes uint64 }

// Refuse starts or stops refusing a producer's new files, extended attributes and data with
// errs.OverQuota. Apply enforces the first two; writers check Refused. Result: none.
type Refuse struct {
	Producer Producer
	Refused  bool
}

// Encode implements Op.
func (o SetBudget) Encode() []byte { return binary.AppendUvarint([]byte{byte(codeSetBudget)}, o.Bytes) }

// Encode implements Op.
func (o Refuse) Encode() []byte {
	return codec.AppendBool(o.Producer.append([]byte{byte(codeRefuse)}), o.Refused)
}

// ChangesBudgets reports whether an encoded operation may change a history budget, or what counts
// against one, other than by changing files.
func ChangesBudgets(op []byte) bool {
	return ChangesQuotas(op) ||
		len(op) > 0 && slices.Contains([]code{codeSetBudget, codeRemoveSnapshot, codeSetScope}, code(op[0]))
}

// DecodeEnforcement returns the Trim or Refuse that op encodes, or nil for any other operation.
func DecodeEnforcement(op []byte) Op {
	if len(op) == 0 || code(op[0]) != codeTrim && code(op[0]) != codeRefuse {
		return nil
	}
	o, _ := Decode(op)
	return o
}

func (o SetBudget) apply(c *change) (errs.Kind, []byte) {
	if o.Bytes > Unlimited {
		return errs.Invalid, nil
	}
	b := GetBudget(c.r)
	b.Bytes = o.Bytes
	c.put(budgetKey, b.encode())
	return errs.OK, nil
}

func (o Refuse) apply(c *change) (errs.Kind, []byte) {
	s := GetProducer(c.r, o.Producer)
	s.Refused = o.Refused
	c.put(o.Producer.key(), s.encode())
	return errs.OK, nil
}

// GetBudget returns the cluster-wide state of the history budgets.
func GetBudget(r index.Reader) Budget {
	v, ok := r.Get(budgetKey)
	if !ok {
		return Budget{}
	}
	d := decoder{codec.NewDecoder(v)}
	b := Budget{Bytes: d.Uvarint(), Trims: d.Uvarint(), Cutoff: d.timestamp()}
	if !d.Done() {
		panicf("T6: malformed budget record %x", v)
	}
	return b
}

// ProducerOf returns the producer that an inode's history is charged to.
func ProducerOf(r index.Reader, quota ids.Quota, uid uint32) Producer {
	if innermost := Innermost(r, quota); innermost != 0 {
		return Producer{Quota: innermost}
	}
	return Producer{UID: uid}
}

// Refused reports whether the producer of an inode is refused.
func Refused(r index.Reader, n *Inode) bool {
	return GetProducer(r, ProducerOf(r, n.Quota, n.UID)).Refused
}

// GetProducer returns the state of a producer, which is zero if it was never thinned or refused.
func GetProducer(r index.Reader, p Producer) ProducerState {
	if v, ok := r.Get(p.key()); ok {
		return mustProducerState(v)
	}
	return ProducerState{}
}

// Producers calls fn for every producer that was ever thinned or refused.
func Producers(r index.Reader, fn func(Producer, ProducerState)) {
	from, to := tableRange(tableProducer)
	r.Scan(from, to, func(k, v []byte) bool {
		d := decoder{codec.NewDecoder(k[1:])}
		fn(d.producer(), mustProducerState(v))
		return true
	})
}

var budgetKey = []byte{tableBudget}

func (b Budget) encode() []byte {
	return codec.AppendUvarints(nil, b.Bytes, b.Trims, uint64(b.Cutoff))
}

func (p Producer) key() []byte { return p.append(append(make([]byte, 0, 16), tableProducer)) }

func (p Producer) append(b []byte) []byte {
	return codec.AppendUvarints(b, uint64(p.Quota), uint64(p.UID))
}

func (d *decoder) producer() Producer {
	return Producer{Quota: ids.Quota(d.Uvarint()), UID: d.Uint32()}
}

func (d *decoder) timestamp() hlc.Timestamp {
	t := hlc.Timestamp(d.Uvarint())
	d.Require(t >= 0)
	return t
}

func (s ProducerState) encode() []byte {
	return codec.AppendBool(codec.AppendUvarints(nil, s.Thinned, uint64(s.ThinnedAt)), s.Refused)
}

func mustProducerState(v []byte) ProducerState {
	d := decoder{codec.NewDecoder(v)}
	s := ProducerState{Thinned: d.Uvarint(), ThinnedAt: d.timestamp(), Refused: d.Bool()}
	if !d.Done() {
		panicf("T6: malformed producer record %x", v)
	}
	return s
}
