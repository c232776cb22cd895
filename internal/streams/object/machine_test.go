package object

import (
	"encoding/binary"
	"slices"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/internal/streams"
)

// OB2: a machine stops at an update that its type lacks.
func TestUnknownUpdateIsNotSkipped(t *testing.T) {
	var executed []uint64
	typ := &Type{Updates: map[Method]func(any, Stamp, []byte, []byte) ([]byte, error){
		1: func(_ any, at Stamp, _, buf []byte) ([]byte, error) {
			executed = append(executed, at.Version)
			return buf, nil
		},
	}}
	e := streams.Entry{Position: streams.Position{Version: 3, Time: 1}, Sender: 1}
	for _, method := range []uint32{1, 2, 1} {
		e.Data = streams.AppendMessage(e.Data, binary.LittleEndian.AppendUint32(nil, method))
	}
	m := newMachine(typ, 0, nil, e.Prev)
	_, err := m.execute(&e, e.Version, new(panics).lookup(e.Time), nil)
	if errs.KindOf(err) != errs.NotSupported || !slices.Equal(executed, []uint64{1}) || m.at != e.Prev {
		t.Errorf("executed %v up to %v, with error %v", executed, m.at, err)
	}
}
