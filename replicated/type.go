package replicated

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"reflect"
	"slices"
	"sync"

	"dfs/internal/leaf/errs"
	"dfs/internal/streams"
	"dfs/internal/streams/object"
	"dfs/replicated/internal/value"
)

// An Initializer is a state whose zero value is not ready for use. Init prepares the state of a new
// shard, and one that is about to be restored by a [Snapshotter]. It must be deterministic.
type Initializer interface {
	Init()
}

// A Snapshotter is a state that writes and reads its own snapshots. Restore must produce a state that
// behaves exactly like the one that was written. Snapshot must not change the state, and should
// return when w fails: a replica interrupts a slow one in that way, and repeats it on a copy of the
// state.
//
// Unless a Snapshotter is a [Digester] too, its replicas compare their replies, and their snapshots
// only if those differ.
type Snapshotter interface {
	Snapshot(w io.Writer) error
	Restore(r io.Reader) error
}

// A Digester is a state that says what its replicas compare. Digest must write the same bytes for
// equal states, in all releases that run together, and so must not depend on the order of a map. It
// runs like Snapshot, which it may call if that has these properties.
type Digester interface {
	Digest(w io.Writer) error
}

// A Type is a Go type T with the methods that [NewUpdate] and [NewQuery] have added. A shard starts as
// the zero T. *T may implement [Initializer], [Snapshotter] and [Digester].
//
// Declare a type and its methods as package-level variables. Their mistakes, such as a name that is
// used twice, are reported by [Open].
type Type[T any] struct {
	mu     sync.Mutex
	code   object.Type
	format stateFormat[T]
	names  map[object.Method]string
	inner  []object.Method // the fields within arguments that encode themselves
	err    error           // the first mistake
}

// NewType returns a type without methods. name identifies it among all programs. It has 1 to 64
// letters, digits, '.', '_' and '-'.
func NewType[T any](name string) *Type[T] {
	format, err := newStateFormat[T]()
	type fn = func(any, object.Stamp, []byte, []byte) ([]byte, error)
	return &Type[T]{
		format: format, names: map[object.Method]string{}, err: cmp.Or(streams.CheckName(name), err),
		code: object.Type{
			Name: name, New: func() any { return newState[T]() },
			Updates: map[object.Method]fn{}, Queries: map[object.Method]fn{}, Timed: map[object.Method]bool{},
			Decoders: map[object.Method]func([]byte) error{},
		},
	}
}

// WithVersion sets the version of the type, which is 0 by default, and returns t. A program refuses
// the snapshots and exports of a later version. Raise it when an earlier release would misread the
// state although it has all its fields, for example after a change to the format of a
// [Snapshotter]. Also raise it after removing or renaming a field within a state or an argument that
// encodes itself. The program then accepts the data of earlier versions, whatever their fields.
func (t *Type[T]) WithVersion(version uint32) *Type[T] {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.format.version = version
	return t
}

func (t *Type[T]) version() uint32 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.format.version
}

// Name returns the name of the type.
func (t *Type[T]) Name() string { return t.code.Name }

func newState[T any]() *T {
	state := new(T)
	if s, ok := any(state).(Initializer); ok {
		s.Init()
	}
	return state
}

// method is what updates and queries have in common.
type method[T, A, R any] struct {
	typ *Type[T]
	id  object.Method
	arg message[A]
	err error // its mistake, which matters here if it was added after Open
	result[R]
}

// result is the part of a method that a caller needs to understand its replies.
type result[R any] struct {
	name  string
	reply message[R]
}

// decode turns the outcome of the method into its results.
func (r *result[R]) decode(reply object.Reply) (v R, err error) {
	if reply.Status == object.Returned || len(reply.Data) > 0 {
		if v, err = r.reply.decode(reply.Data, (*value.Plan).DecodeReply); err != nil {
			return *new(R), errs.Wrap(errs.Invalid, err, "replicated: %s: decode the reply", r.name)
		}
	}
	switch reply.Status {
	case object.Failed:
		err = &MethodError{reply.Text}
	case object.Panicked:
		err = &PanicError{r.name, reply.Text}
	}
	return v, err
}

// newMethod reserves a name in t, and calls register with t locked.
func newMethod[T, A, R any](t *Type[T], name string, register func(*method[T, A, R]) error) *method[T, A, R] {
	arg, argErr := newMessage[A](func(a reflect.Type) (*value.Plan, error) { return value.NewArgPlan(a, t.version) })
	reply, replyErr := newMessage[R](value.NewPlan)
	m := &method[T, A, R]{typ: t, id: object.MethodOf(name), arg: arg, result: result[R]{name, reply}}
	t.mu.Lock()
	defer t.mu.Unlock()
	err := cmp.Or(streams.CheckName(name), argErr, replyErr)
	if other, taken := t.names[m.id]; taken {
		err = fmt.Errorf("its name collides with method %q; rename one of them", other)
	}
	if err == nil {
		err = register(m)
	}
	if err != nil && t.err == nil {
		t.err = fmt.Errorf("method %q: %w", name, err)
	}
	t.names[m.id] = name
	m.err = err
	return m
}

// bind returns fn in the form that object.Type needs: it decodes the argument and encodes the
// reply.
func (m *method[T, A, R]) bind(
	fn func(*T, Stamp, A) (R, error), decode func(*value.Plan, []byte, any) error,
) func(any, object.Stamp, []byte, []byte) ([]byte, error) {
	return func(state any, at object.Stamp, encoded, buf []byte) ([]byte, error) {
		arg, err := m.arg.decode(encoded, decode)
		if err != nil {
			return nil, fmt.Errorf("decode the argument of %q: %w", m.name, err)
		}
		reply, failure := fn(state.(*T), newStamp(at), arg)
		if buf == nil {
			buf = []byte{} // the reply must not share memory with the state
		}
		if buf, err = m.reply.encode(buf, reply); err != nil {
			return nil, cmp.Or(failure, fmt.Errorf("%q was executed, but its reply cannot be encoded: %w", m.name, err))
		}
		return buf, failure
	}
}

// encodeArg prepares a call on a shard.
func (m *method[T, A, R]) encodeArg(s Shard[T], arg A) ([]byte, error) {
	if err := s.check(); err != nil {
		return nil, err
	}
	if s.typ != m.typ {
		return nil, errs.New(errs.NotSupported, "the method belongs to type %q, and the object has type %q",
			m.typ.Name(), s.typ.Name())
	}
	if m.err != nil {
		return nil, errs.New(errs.Invalid, "%v", m.err)
	}
	encoded, err := m.arg.encode(nil, arg)
	if err == nil && m.arg.opaque { // the hosts would stop at an argument that nobody can decode
		_, err = m.arg.decode(encoded, (*value.Plan).DecodeArg)
	}
	if err != nil {
		return nil, errs.Wrap(errs.Invalid, err, "encode the argument")
	}
	return encoded, nil
}

// freeze returns the code of the type with its present methods, or its first mistake.
func (t *Type[T]) freeze() (*object.Type, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.err != nil {
		return nil, errs.New(errs.Invalid, "type %q: %v", t.code.Name, t.err)
	}
	code := t.code
	code.Updates = maps.Clone(code.Updates)
	code.Queries = maps.Clone(code.Queries)
	code.Decoders = maps.Clone(code.Decoders)
	code.Signatures = slices.Clone(code.Signatures)
	code.Timed = maps.Clone(code.Timed)
	code.Fields = slices.Concat(code.Fields, t.inner) // a host announces only the first that fit
	t.format.install(&code)
	return &code, nil
}
