package replicated

import (
	"bufio"
	"cmp"
	"fmt"
	"io"
	"maps"
	"sync"

	"dfs/internal/leaf/errs"
	"dfs/internal/streams"
	"dfs/internal/streams/object"
)

// An Initializer is a state whose zero value is not ready for use. Init prepares the state of a new
// shard, and one that is about to be restored by a [Snapshotter]. It must be deterministic.
type Initializer interface {
	Init()
}

// A Snapshotter is a state that writes and reads its own snapshots. Restore must produce a state that
// behaves exactly like the one that was written. Snapshot runs like a query: the replica's updates
// wait for it, and it must not change the state.
type Snapshotter interface {
	Snapshot(w io.Writer) error
	Restore(r io.Reader) error
}

// A Type is a Go type T with the methods that [NewUpdate] and [NewQuery] have added. A shard starts as
// the zero T. *T may implement [Initializer] and [Snapshotter].
//
// Declare a type and its methods as package-level variables. Their mistakes, such as a name that is
// used twice, are reported by [Open].
type Type[T any] struct {
	mu    sync.Mutex
	code  object.Type
	names map[object.Method]string
	err   error // the first mistake
}

// NewType returns a type without methods. name identifies it among all programs. It has 1 to 64
// letters, digits, '.', '_' and '-'.
func NewType[T any](name string) *Type[T] {
	t := &Type[T]{names: map[object.Method]string{}, err: streams.CheckName(name), code: object.Type{
		Name: name, New: func() any { return newState[T]() }, Snapshot: snapshot, Restore: restore[T],
		Updates: map[object.Method]func(any, object.Stamp, []byte, []byte) ([]byte, error){},
		Queries: map[object.Method]func(any, []byte, []byte) ([]byte, error){},
	}}
	if _, ok := any((*T)(nil)).(Snapshotter); !ok && t.err == nil {
		if err := checkType[T](); err != nil {
			t.err = fmt.Errorf("%w, or implement Snapshotter", err)
		}
	}
	return t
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

func snapshot(state any, w io.Writer) error {
	if s, ok := state.(Snapshotter); ok {
		return s.Snapshot(w)
	}
	return encoder.NewEncoder(w).Encode(state)
}

func restore[T any](r io.Reader) (any, error) {
	if _, ok := any((*T)(nil)).(Snapshotter); ok {
		state := newState[T]()
		return state, any(state).(Snapshotter).Restore(bufio.NewReader(r))
	}
	b, err := io.ReadAll(r)
	if err != nil {
		return nil, err
	}
	state := new(T)
	return state, decoder.Unmarshal(b, state)
}

// method is what updates and queries have in common.
type method[T, A, R any] struct {
	typ *Type[T]
	id  object.Method
	arg codec[A]
	result[R]
}

// result is the part of a method that a caller needs to understand its replies.
type result[R any] struct {
	name  string
	reply codec[R]
}

// decode turns the outcome of the method into its results.
func (r *result[R]) decode(reply object.Reply) (value R, err error) {
	switch reply.Status {
	case object.Failed:
		return value, &MethodError{string(reply.Data)}
	case object.Panicked:
		return value, &PanicError{r.name, string(reply.Data)}
	}
	if value, err = r.reply.decode(reply.Data); err != nil {
		err = errs.Wrap(errs.Invalid, err, "replicated: %s: decode the reply", r.name)
	}
	return value, err
}

// newMethod reserves a name in t, and calls register with t locked.
func newMethod[T, A, R any](t *Type[T], name string, register func(*method[T, A, R])) *method[T, A, R] {
	m := &method[T, A, R]{typ: t, id: object.MethodOf(name), arg: newCodec[A](), result: result[R]{name, newCodec[R]()}}
	t.mu.Lock()
	defer t.mu.Unlock()
	err := cmp.Or(streams.CheckName(name), checkType[A](), checkType[R]())
	if other, taken := t.names[m.id]; taken {
		err = fmt.Errorf("its name collides with method %q; rename one of them", other)
	}
	if err != nil && t.err == nil {
		t.err = fmt.Errorf("method %q: %w", name, err)
	}
	t.names[m.id] = name
	register(m)
	return m
}

// run decodes an argument, calls fn, and appends the reply to buf.
func (m *method[T, A, R]) run(encoded, buf []byte, fn func(A) (R, error)) ([]byte, error) {
	arg, err := m.arg.decode(encoded)
	if err != nil {
		return nil, fmt.Errorf("decode the argument of %q: %w", m.name, err)
	}
	reply, err := fn(arg)
	if err != nil {
		return nil, err
	}
	if buf, err = m.reply.append(buf, reply); err != nil {
		return nil, fmt.Errorf("%q was executed, but its reply cannot be encoded: %w", m.name, err)
	}
	return buf, nil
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
	encoded, err := m.arg.encode(arg)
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
	code.Updates, code.Queries = maps.Clone(code.Updates), maps.Clone(code.Queries)
	return &code, nil
}
