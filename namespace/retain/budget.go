package retain

import (
	"math"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/opcode"
	"dfs/namespace/internal/table"
)

// Unlimited is a history budget that is never exceeded.
const Unlimited = math.MaxInt64

// Budget is the cluster-wide state of the history budgets.
type Budget struct {
	Bytes  uint64        // budget of the cluster; 0 derives it from the disk space
	Trims  uint64        // number of Trim and Expire operations applied
	Cutoff hlc.Timestamp // no Trim or Expire has affected this timestamp or any later timestamp
}

// A Producer is the account that history is charged to: a quota directory or, outside of quota
// directories, the owner of the files.
type Producer struct {
	Quota ids.Quota `cbor:"1,keyasint,omitempty"`
	UID   uint32    `cbor:"2,keyasint,omitempty"` // 0 unless Quota is 0
}

// ProducerState records what the budgets have done to a producer.
type ProducerState struct {
	Thinned   uint64        // bytes of history discarded so far
	ThinnedAt hlc.Timestamp // time of the last Trim
	Refused   bool          // see Refuse
}

// SetBudget sets Budget.Bytes, at most Unlimited. Result: none. Errors: Invalid.
type SetBudget struct {
	Bytes uint64 `cbor:"1,keyasint,omitempty"`
}

// Refuse starts or stops refusing a producer's new files, extended attributes and data with
// errs.OverQuota. The leader resorts to Refuse when history that Trim cannot discard, such as
// snapshots, exceeds a budget.
//
// namespace.Apply refuses the files and the attributes. The data shards do not see this row, so the
// writing mount checks namespace.Refused. Result: none.
type Refuse struct {
	Producer Producer `cbor:"1,keyasint,omitzero"`
	Refused  bool     `cbor:"2,keyasint,omitempty"`
}

// Encode implements Op.
func (o SetBudget) Encode() []byte { return opcode.Encode(opcode.SetBudget, o) }

// Encode implements Op.
func (o Refuse) Encode() []byte { return opcode.Encode(opcode.Refuse, o) }

// DecodeEnforcement returns the Trim or Refuse that op encodes, or nil for any other operation.
func DecodeEnforcement(op []byte) Op {
	if opcode.Of(op) != opcode.Trim && opcode.Of(op) != opcode.Refuse {
		return nil
	}
	o, err := Decode(op)
	if err != nil {
		return nil
	}
	return o
}

func (o SetBudget) apply(tx Tx) (errs.Kind, []byte) {
	if o.Bytes > Unlimited {
		return errs.Invalid, nil
	}
	b := GetBudget(tx.Before())
	b.Bytes = o.Bytes
	tx.Put(budgetKey, b.encode())
	return errs.OK, nil
}

func (o Refuse) apply(tx Tx) (errs.Kind, []byte) {
	s := GetProducer(tx.Before(), o.Producer)
	s.Refused = o.Refused
	tx.Put(o.Producer.key(), s.encode())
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

// GetProducer returns the state of a producer, which is zero if it was never thinned or refused.
func GetProducer(r index.Reader, p Producer) ProducerState {
	if v, ok := r.Get(p.key()); ok {
		return mustProducerState(v)
	}
	return ProducerState{}
}

// Producers calls fn for every producer that was ever thinned or refused.
func Producers(r index.Reader, fn func(Producer, ProducerState)) {
	from, to := table.Range(table.Producer)
	r.Scan(from, to, func(k, v []byte) bool {
		d := decoder{codec.NewDecoder(k[1:])}
		fn(d.producer(), mustProducerState(v))
		return true
	})
}

var budgetKey = []byte{table.Budget}

func (b Budget) encode() []byte {
	return codec.AppendUvarints(nil, b.Bytes, b.Trims, uint64(b.Cutoff))
}

func (p Producer) key() []byte { return p.append(append(make([]byte, 0, 16), table.Producer)) }

func (p Producer) append(b []byte) []byte {
	return codec.AppendUvarints(b, uint64(p.Quota), uint64(p.UID))
}

func (d *decoder) producer() Producer {
	return Producer{Quota: ids.Quota(d.Uvarint()), UID: d.Uint32()}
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
