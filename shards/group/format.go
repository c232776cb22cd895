package group

import (
	"errors"
	"fmt"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// Format returns the format by whose rules the group applies its next operation, without blocking.
func (m *Machine) Format() dataformat.Format {
	return max(dataformat.Format(m.format.Load()), dataformat.First)
}

// Format is Machine.Format.
func (r *Replica) Format() dataformat.Format { return r.machine.Format() }

// raiseFormat raises the group's format to that of an operation (GR10).
func (m *Machine) raiseFormat(tx *index.Tx, at hlc.Timestamp, f dataformat.Format) {
	if f > m.Format() {
		m.format.Store(uint32(f))
		putNumbers(tx.Writer(system, at), []byte{tableFormat}, uint64(f))
	}
}

// Load implements statemachine.Dispatcher. An index can be newer than the binary although the replica has
// never applied a newer operation, for example after a state transfer.
func (m *Machine) Load(x *index.Index) error {
	own := x.At(system, hlc.Latest)
	m.seals = getNumber(own, []byte{tableSeals})
	m.format.Store(uint32(getNumber(own, []byte{tableFormat})))
	err := m.checkFormat(m.Format())
	for key, e := range Entries(x) {
		err = errors.Join(err, m.validateEntry(key, e.Value))
	}
	return err
}

var errMalformed = errors.New("it is malformed, or unknown to this release")

// ValidateOp implements statemachine.Dispatcher.
//
// The application's operation must exist in the format of its envelope. Suppose that a cluster is half
// upgraded, and a modified client sends a new kind of operation to a new gateway. That gateway can decode
// the operation, but its older peers would halt.
func (m *Machine) ValidateOp(sub ids.Subgroup, op []byte, dataLen int) error {
	switch {
	case isEnvelope(op):
		if e, ok := decodeEnvelope(op); ok {
			return m.validateEnvelope(sub, &e)
		}
		d := codec.NewDecoder(op[2:])
		if err := m.checkFormat(dataformat.Format(d.Uint32())); err != nil {
			return err
		}
	case isCode(op, codePut):
		if p, ok := decodePut(op); ok {
			return m.validateEntry(p.Key, p.Value)
		}
	case isCode(op, codeFence):
		if _, ok := decodeFence(op); ok {
			return nil
		}
	case isCode(op, codeStep):
		if s, ok := decodeStep(op, dataLen); ok && Begin <= s.Action && s.Action <= lastAction {
			return m.checkFormat(s.Format)
		}
	}
	return errMalformed
}

func (m *Machine) validateEnvelope(sub ids.Subgroup, e *Envelope) error {
	if err := m.checkFormat(e.Format); err != nil || e.Refusal != errs.OK {
		return err
	}
	return m.Validate(max(e.Format, dataformat.First), sub, e.Op)
}

func (m *Machine) validateEntry(key string, value []byte) error {
	if m.ValidateEntry == nil || len(value) == 0 {
		return nil
	}
	return m.ValidateEntry(key, value)
}

// checkFormat fails for a format that is newer than the replica's. An older format is no obstacle: a log
// may begin long before the last upgrade.
func (m *Machine) checkFormat(f dataformat.Format) error {
	if f > m.Formats.Newest {
		return fmt.Errorf("it has data format %d, and the binary supports %v", f, m.Formats)
	}
	return nil
}
