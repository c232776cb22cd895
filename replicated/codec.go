package replicated

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"reflect"

	"dfs/internal/leaf/codec"
	"dfs/internal/streams/object"
	"dfs/replicated/internal/value"
)

// A message converts the arguments or replies of one Go type.
type message[V any] struct {
	plan   *value.Plan // nil for []byte, which is sent as it is
	opaque bool        // the application encodes a part of it
}

func newMessage[V any](newPlan func(reflect.Type) (*value.Plan, error)) (m message[V], err error) {
	if t := reflect.TypeFor[V](); t != reflect.TypeFor[[]byte]() {
		if m.plan, err = newPlan(t); err == nil {
			m.opaque = m.plan.HasOpaque()
		}
	}
	return m, err
}

// encode appends the encoding of v to buf. If buf is nil, the result may share memory with v.
func (m message[V]) encode(buf []byte, v V) ([]byte, error) {
	if m.plan != nil {
		return m.plan.AppendMessage(buf, new(v))
	}
	b := *any(&v).(*[]byte)
	if buf == nil {
		return b, nil
	}
	return append(buf, b...), nil
}

// decode decodes b with one of the methods of value.Plan. It copies what it keeps.
func (m message[V]) decode(b []byte, with func(*value.Plan, []byte, any) error) (v V, err error) {
	if m.plan == nil {
		*any(&v).(*[]byte) = append([]byte(nil), b...)
		return v, nil
	}
	decoded := new(V)
	err = outdated(with(m.plan, b, decoded))
	return *decoded, err
}

// decodeUpdate is value.Plan.DecodeArg for the log. The sender could decode the argument, so after
// any failure this host must stop: others execute the update.
func decodeUpdate(p *value.Plan, b []byte, ptr any) (err error) {
	defer func() {
		if failure := recover(); failure != nil {
			err = fmt.Errorf("panic: %v", failure)
		}
		if err != nil {
			err = fmt.Errorf("%w: %v; run a release that can decode it", object.ErrOutdated, err)
		}
	}()
	return p.DecodeArg(b, ptr)
}

// outdated marks the error of a decoder that has met an unknown field.
func outdated(err error) error {
	if errors.Is(err, value.ErrUnknownField) {
		return fmt.Errorf("%w: %v; run a release that has it", object.ErrOutdated, err)
	}
	return err
}

// A stateFormat writes and reads the snapshots of T. A snapshot begins with a header:
//
//	the length of the rest of the header
//	the version of the type
//	for a Snapshotter: the value.Shape of the fields that may be set
//	otherwise: a zero, and the value.Shape of the parts that encode themselves
//
// What Snapshot or MarshalBinary writes is opaque, and gob or JSON would drop a new field
// without an error. The shape lets the program refuse such a snapshot.
type stateFormat[T any] struct {
	plan    *value.Plan // of *T; nil for a Snapshotter
	shape   value.Shape // of what is opaque
	fields  int
	version uint32
}

func newStateFormat[T any]() (f stateFormat[T], err error) {
	if _, ok := any((*T)(nil)).(Snapshotter); ok {
		f.shape = value.ShapeOf(reflect.ValueOf(new(T)).Elem(), true)
		f.fields = f.shape.NumFields()
	} else if f.plan, err = value.NewPlan(reflect.TypeFor[*T]()); err == nil {
		f.shape, err = f.plan.OpaqueShape()
		f.fields = f.plan.NumFields() + f.shape.NumFields()
	} else {
		err = fmt.Errorf("%w, or implement Snapshotter", err)
	}
	return f, err
}

// install sets the fields of code that concern the state.
func (f stateFormat[T]) install(code *object.Type) {
	code.Snapshot = f.snapshot
	code.Restore = f.restore
	code.Release = uint64(f.version)<<32 | uint64(f.fields)
	if _, ok := any((*T)(nil)).(Digester); ok {
		code.Digest = func(state any, w io.Writer) error { return state.(Digester).Digest(w) }
	} else if f.plan != nil && !f.plan.AllOpaque() {
		code.Digest = func(state any, w io.Writer) error { return f.plan.WriteDigest(w, state) }
		code.Interruptible = true
	}
}

func (f stateFormat[T]) snapshot(state any, w io.Writer) error {
	header := binary.AppendUvarint(nil, uint64(f.version))
	if f.plan == nil {
		header = value.ShapeOf(reflect.ValueOf(state).Elem(), false).Append(header)
	} else {
		header = f.shape.Append(append(header, 0))
	}
	if _, err := w.Write(codec.AppendBytes(nil, header)); err != nil {
		return err
	}
	if f.plan == nil {
		return state.(Snapshotter).Snapshot(w)
	}
	return f.plan.WriteState(w, state)
}

func (f stateFormat[T]) restore(unbuffered io.Reader) (any, error) {
	r := bufio.NewReader(unbuffered)
	var header bytes.Buffer
	size, err := binary.ReadUvarint(r)
	if err == nil {
		_, err = io.CopyN(&header, r, int64(size))
	}
	if err == nil {
		err = f.checkHeader(header.Bytes())
	}
	if err != nil {
		return nil, err
	}
	if f.plan == nil {
		state := newState[T]()
		return state, any(state).(Snapshotter).Restore(r)
	}
	b, err := io.ReadAll(r)
	if err != nil {
		return nil, err
	}
	var state *T
	if err = f.plan.DecodeState(b, &state); err == nil && state == nil {
		err = errors.New("the snapshot has no state")
	}
	return state, outdated(err)
}

func (f stateFormat[T]) checkHeader(header []byte) error {
	d := codec.NewDecoder(header)
	version := d.Uint32()
	opaque := d.Len() > 0 && header[len(header)-d.Len()] != 0
	switch {
	case version > f.version:
		return fmt.Errorf("%w: the type has version %d there, and %d in this program",
			object.ErrOutdated, version, f.version)
	case opaque && f.plan != nil:
		return fmt.Errorf("%w: the state is a Snapshotter there, and not in this program", object.ErrOutdated)
	case !opaque && f.plan == nil:
		return errors.New("the state has become a Snapshotter; create another object, and copy the data")
	case d.Len() == 0 || version < f.version:
		return nil
	case !opaque:
		d.Byte()
	}
	written := value.ReadShape(&d)
	if !d.Done() {
		return errors.New("the header of the snapshot is malformed")
	}
	if !opaque {
		written.Restrict(f.shape) // the decoder finds an unknown field, if it is set
	}
	if path, found := f.shape.Lacks(written); found {
		return fmt.Errorf("%w: this program lacks the field %s; run a release that has it, or raise the "+
			"version of the type if the field was removed or renamed on purpose", object.ErrOutdated, path)
	}
	return nil
}
