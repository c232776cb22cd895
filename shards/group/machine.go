package group

import (
	"encoding/binary"
	"sync/atomic"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/statemachine"
)

// Application is the state machine that the groups replicate.
type Application = statemachine.Movable

// A Machine is the state machine of one replica of a group. It serves one engine, from shards.New
// until that engine stops.
type Machine struct {
	Application
	messenger  statemachine.Messenger  // the application, or nil
	sharer     statemachine.Sharer     // the application, or nil
	accountant statemachine.Accountant // the application, or nil
	id         ids.Group
	journal    Journal
	overhead   overhead

	// Formats are the formats that the replica supports; default dataformat.Supported. ValidateEntry, if set,
	// fails for a value that the readers of the registry cannot decode. Neither may change after shards.New.
	Formats       dataformat.Range
	ValidateEntry func(key string, value []byte) error

	// These mirror the index, including uncommitted changes. Only the event loop changes them.
	seals  uint64
	format atomic.Uint32

	// states has the ShardState of each subgroup, for readers outside the event loop. It is nil
	// until NewReplica.
	//
	// A subgroup stops being Owned or Readable here before the index changes, and becomes Owned
	// here only after the index has all its rows. A reader must check the state twice. The check
	// before the read rules out a subgroup that is half imported. The check after the read rules
	// out a subgroup whose rows were being dropped meanwhile. In both cases, files would seem to be
	// missing.
	states  []atomic.Uint32
	owned   atomic.Int32   // how many of states are Owned
	changed []atomic.Int64 // see Replica.Changed; nil until NewReplica

	clearings atomic.Uint64
	skipped   atomic.Uint32 // see SkipCounter
	rewound   atomic.Int64  // see Replica.Rewound
}

// NewMachine returns the machine for a replica of the group with the given ID.
func NewMachine(app Application, id ids.Group) *Machine {
	messenger, _ := app.(statemachine.Messenger)
	sharer, _ := app.(statemachine.Sharer)
	accountant, _ := app.(statemachine.Accountant)
	return &Machine{
		Application: app, messenger: messenger, sharer: sharer, accountant: accountant, id: id,
		Formats: dataformat.Supported(),
	}
}

// Dispatch implements statemachine.Dispatcher.
func (m *Machine) Dispatch(
	tx *index.Tx, sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte, data statemachine.DataRef,
) (errs.Kind, []byte) {
	switch {
	case isEnvelope(op):
		if e, ok := decodeEnvelope(op); ok {
			m.raiseFormat(tx, at, e.Format)
			kind, body := m.applyEnvelope(tx, sub, at, &e, data)
			m.charge(sub, &e, kind, len(op), data.Len)
			return kind, body
		}
	case isCode(op, codePut):
		return applyPut(tx.Writer(system, at), at, op), nil
	case isCode(op, codeFence):
		w := tx.Writer(system, at)
		kind := applyFence(w, op)
		m.skipped.Store(fenceOf(w, SkipCounter))
		return kind, nil
	case isCode(op, codeStep):
		if s, ok := decodeStep(op, data.Len); ok {
			m.raiseFormat(tx, at, s.Format)
			m.noteChange(sub, at)
			return m.applyStep(tx, sub, at, &s, data)
		}
	}
	return errs.Invalid, nil
}

// apply runs an operation of the application.
func (m *Machine) apply(
	tx *index.Tx, sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte, data statemachine.DataRef,
) (errs.Kind, []byte) {
	w := m.writer(tx.Writer(sub, at), sub, origin)
	if !m.journal.begin(at) {
		m.noteChange(sub, at)
		return m.run(tx, w, sub, at, op, data)
	}
	recorder := keyRecorder{Writer: w, journal: &m.journal, sub: sub, at: at}
	recorder.advisor, _ = m.Application.(statemachine.CacheAdvisor)
	kind, body := m.run(tx, &recorder, sub, at, op, data)
	if len(recorder.keys) > 0 {
		m.noteChange(sub, at)
	}
	switch {
	case kind != errs.OK:
	case m.IsMessage(sub, op):
		m.journal.markDirty(sub, at, recorder.keys)
	default:
		if recorder.advisor != nil {
			op = recorder.advisor.Report(w, sub, op)
		}
		m.journal.add(Change{At: at, Sub: sub, Origin: origin, Op: op, Rows: recorder.echoed}, recorder.keys)
	}
	return kind, body
}

func (m *Machine) noteChange(sub ids.Subgroup, at hlc.Timestamp) {
	if int(sub) < len(m.changed) {
		m.changed[sub].Store(int64(at))
	}
}

func (m *Machine) applyEnvelope(
	tx *index.Tx, sub ids.Subgroup, at hlc.Timestamp, e *Envelope, data statemachine.DataRef,
) (errs.Kind, []byte) {
	w := tx.Writer(system, at)
	key := laneKey(e)
	s := getLane(w, key)
	if e.Incarnation < s.incarnation || uint64(e.Mount) <= getNumber(w, nodeKey(tableFence, e.Origin)) { // GR3
		return skip(w, errs.Fenced, nil)
	}
	if e.Incarnation == s.incarnation && e.Counter <= s.counter { // GR1
		for i := range s.results {
			if s.results[i].counter == e.Counter {
				return skip(w, errs.Duplicate, s.results[i].append(nil))
			}
		}
		return skip(w, errs.Moved, m.ownership(w)) // the first copy was rejected, or the router already has its result
	}
	if e.Seals != m.seals || getShard(w, m.id, sub).state != Owned { // GR2
		// The rejection uses up the counter. The router sends the operation again with a new
		// counter, and a delayed copy of this envelope may still come through another gateway. If
		// the subgroup had arrived by then, and the group applied that copy, the operation would
		// take effect twice.
		s.advance(e)
		w.PutUnversioned(key, s.encode())
		return skip(w, errs.Moved, m.ownership(w))
	}
	out := Outcome{Kind: e.Refusal, Timestamp: at}
	switch {
	case !s.allSucceeded(e): // GR11
		out.Kind, _ = skip(w, errs.Canceled, nil)
	case out.Kind == errs.OK:
		out.Kind, out.Body = m.apply(tx, sub, e.Origin, at, e.Op, data)
	}
	s.add(e, out)
	w.PutUnversioned(key, s.encode())
	return out.Kind, out.Body
}

// ownership returns the body of errs.Moved. While the engine replays its log, the list of subgroups
// is empty, but no caller receives a result then.
func (m *Machine) ownership(r index.Reader) []byte {
	o := Ownership{Seals: m.seals}
	for sub := range ids.Subgroup(len(m.states)) {
		if getShard(r, m.id, sub).state == Owned {
			o.Owned = append(o.Owned, sub)
		}
	}
	return o.encode()
}

// maxRegistryKey is the longest key in the registry, in bytes.
const maxRegistryKey = 256

func applyPut(w index.Writer, at hlc.Timestamp, op []byte) errs.Kind {
	p, ok := decodePut(op)
	key := append([]byte{tableRegistry}, p.Key...)
	switch {
	case !ok:
		return errs.Invalid
	case p.Revision != getNumber(w, key):
		return errs.Stale
	case len(p.Value) == 0:
		w.DeleteUnversioned(key)
	default:
		w.PutUnversioned(key, append(binary.AppendUvarint(nil, uint64(at)), p.Value...))
	}
	return errs.OK
}

func applyFence(w index.Writer, op []byte) errs.Kind {
	f, ok := decodeFence(op)
	if !ok {
		return errs.Invalid
	}
	key := nodeKey(tableFence, f.Origin)
	putNumbers(w, key, max(uint64(f.Mount), getNumber(w, key)))
	return errs.OK
}

func fenceOf(own index.Reader, origin ids.NodeID) uint32 {
	return uint32(getNumber(own, nodeKey(tableFence, origin)))
}

// References tells garbage collection which data in the log is in use. It adds the pieces of a
// move, to which rows of later imports may refer.
//
// The pieces come first. In the other order, a move could import a row after the scan of the rows,
// and then finish and forget its pieces before the scan of the pieces. Neither scan would find that
// row's data.
func (m *Machine) References(
	x *index.Index, root index.Reader, sub ids.Subgroup, fn func(statemachine.DataRef) error,
) (err error) {
	scanPieces(x.At(system, hlc.Latest), sub, func(_, value []byte) bool {
		err = fn(decodePiece(value))
		return err == nil
	})
	if err != nil {
		return err
	}
	return m.Application.References(x, root, sub, fn)
}

// Reference adds the rows in which a move records where the imported data is.
func (m *Machine) Reference(sub ids.Subgroup, key, value []byte) (statemachine.DataRef, bool) {
	if sub == system {
		return decodePiece(value), key[0] == tablePiece
	}
	return m.Application.Reference(sub, key, value)
}

// Relocate is the counterpart of Reference.
func (m *Machine) Relocate(sub ids.Subgroup, key, value []byte, ref statemachine.DataRef) []byte {
	if sub == system {
		return codec.AppendUvarints(nil, ref.LSN, uint64(ref.Off), uint64(ref.Len))
	}
	return m.Application.Relocate(sub, key, value, ref)
}

// Visible tells garbage collection which versions to keep. To the application's answer it adds what
// a Capture keeps, and all history of a subgroup that is being imported. The application cannot
// judge such a subgroup, because the rows that protect a version may not have arrived yet.
func (m *Machine) Visible(x *index.Index, root index.Reader) statemachine.RowFilter {
	visible := m.Application.Visible(x, root)
	retained := m.Retained(root)
	captures := m.journal.currentCaptures()
	return func(sub ids.Subgroup, v index.Version) bool {
		if sub == system {
			return retained.Has(v.Since)
		}
		for _, c := range captures {
			if c.keeps(v.Since, v.Until) {
				return true
			}
		}
		return ShardState(m.states[sub].Load()) == Incoming || visible(sub, v)
	}
}

// Clearings implements statemachine.Clearer.
func (m *Machine) Clearings() uint64 { return m.clearings.Load() }

// Grows reports whether a full disk refuses an operation. The application decides for its own
// operations. Of this package's operations only Import is refused, because fences and the steps
// that move a subgroup away must work on a full disk.
func (m *Machine) Grows(sub ids.Subgroup, op []byte) bool {
	inner, _, ok := Unwrap(op)
	return ok && m.Application.Grows(sub, inner) || isAction(op, Import)
}

// Optional asks the application about its own operations.
func (m *Machine) Optional(sub ids.Subgroup, op []byte) bool {
	inner, _, ok := Unwrap(op)
	return ok && m.Application.Optional(sub, inner)
}

// IsMessage implements statemachine.Messenger by asking the application about its own operations.
func (m *Machine) IsMessage(sub ids.Subgroup, op []byte) bool {
	inner, _, ok := Unwrap(op)
	return ok && m.messenger != nil && m.messenger.IsMessage(sub, inner)
}

// IsVolatile is like IsMessage.
func (m *Machine) IsVolatile(sub ids.Subgroup, op []byte) bool {
	inner, _, ok := Unwrap(op)
	return ok && m.messenger != nil && m.messenger.IsVolatile(sub, inner)
}

// Cost asks the application about its own operations.
func (m *Machine) Cost(op []byte) int64 {
	if inner, _, ok := Unwrap(op); ok {
		return m.Application.Cost(inner)
	}
	return 0
}

// Fence asks the application for a substitute of one of its operations, and puts the substitute
// into the same envelope, so that the router gets a result for its counter. The method implements
// statemachine.Machine, and has nothing to do with the operation Fence.
func (m *Machine) Fence(sub ids.Subgroup, op []byte, origin ids.NodeID, members []ids.NodeID) []byte {
	e, ok := decodeEnvelope(op)
	if !ok {
		return nil
	}
	e.Op = m.Application.Fence(sub, e.Op, e.Origin, members)
	if e.Op == nil {
		return nil
	}
	return e.Encode()
}
