package object

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"io"
	"math"
	"runtime/debug"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/streams"
)

// A Method identifies an update or a query within its type. It is stored in streams.
type Method uint32

// methodSize is the length of the Method with which a message begins.
const methodSize = 4

// MethodOf returns the Method with the given name: its FNV-1a hash.
func MethodOf(name string) Method {
	h := fnv.New32a()
	h.Write([]byte(name))
	return Method(h.Sum32())
}

// A Stamp says where an update is in the order.
type Stamp struct {
	Shard   int
	Version uint64
	Time    hlc.Timestamp
}

// A Type is the code of an object. Its functions must be deterministic, and must not retain arg.
type Type struct {
	Name     string
	New      func() any
	Snapshot func(state any, w io.Writer) error
	Restore  func(r io.Reader) (any, error)

	// The methods append their reply to buf.
	Updates map[Method]func(state any, at Stamp, arg, buf []byte) ([]byte, error)
	Queries map[Method]func(state any, arg, buf []byte) ([]byte, error)
}

// A Status says how a method has ended.
type Status byte

// The values of Reply.Status.
const (
	Returned Status = iota
	Failed          // it returned an error
	Panicked
)

// A Reply is the outcome of a method. Unless Status is Returned, Data is the text of the error or
// the panic. The caller must not modify Data.
type Reply struct {
	Status Status
	Data   []byte
}

func appendReply(b []byte, r Reply) []byte {
	return codec.AppendBytes(append(b, byte(r.Status)), r.Data)
}

// decodeReplies parses exactly n replies.
func decodeReplies(b []byte, n int) ([]Reply, error) {
	d := codec.NewDecoder(b)
	replies := codec.List(n, func() Reply {
		r := Reply{Status: Status(d.Byte()), Data: d.Bytes(math.MaxInt)}
		d.Require(r.Status <= Panicked)
		return r
	})
	if !d.Done() {
		return nil, errs.New(errs.Corrupt, "malformed replies")
	}
	return replies, nil
}

// A limit selects a prefix of a stream.
type limit struct {
	version uint64
	time    hlc.Timestamp
}

var unlimited = limit{math.MaxUint64, hlc.Latest}

func (l limit) includes(p streams.Position) bool { return p.Version <= l.version && p.Time <= l.time }

// A machine is one copy of a shard's state. It does no I/O.
type machine struct {
	typ   *Type
	shard int
	state any

	at      streams.Position // of the last entry that was executed in full
	version uint64           // of the last message; beyond at if a limit fell within an entry
	time    hlc.Timestamp    // of that message
	scratch []byte
}

func newMachine(typ *Type, shard int, state any, at streams.Position) *machine {
	return &machine{typ: typ, shard: shard, state: state, at: at, version: at.Version, time: at.Time}
}

// A panicError reports that an update has panicked, after which its machine is unusable.
type panicError struct {
	at    streams.Position // the version of the message and the time of its entry
	value string
	stack []byte
}

func (p *panicError) Error() string { return "panic: " + p.value }

// execute runs the messages of the next entry up to a version, and appends their replies to replies.
// It skips those for which panicked has a text. It fails with a *panicError, or with
// errs.NotSupported for an unknown method (OB2).
func (m *machine) execute(
	e *streams.Entry, upTo uint64, panicked func(streams.Position) (string, bool), replies []byte,
) (_ []byte, err error) {
	defer func() {
		if value := recover(); value != nil {
			err = &panicError{streams.Position{Version: m.version, Time: e.Time}, fmt.Sprint(value), debug.Stack()}
		}
	}()
	for version, message := range e.Messages() {
		if version <= m.version || version > upTo {
			continue
		}
		m.version, m.time = version, e.Time
		reply := Reply{Status: Panicked}
		if text, skip := panicked(streams.Position{Version: version, Time: e.Time}); skip {
			reply.Data = []byte(text)
		} else if reply, err = m.update(message); err != nil {
			return nil, err
		}
		replies = appendReply(replies, reply)
	}
	if e.Version <= upTo {
		m.at, m.version, m.time = e.Position, e.Version, e.Time
	}
	return replies, nil
}

// update runs one message. The reply is valid until the next call.
func (m *machine) update(message []byte) (Reply, error) {
	method, arg, ok := splitMessage(message)
	if !ok {
		return Reply{Failed, []byte("malformed message")}, nil
	}
	fn := m.typ.Updates[method]
	if fn == nil {
		return Reply{}, errs.New(errs.NotSupported,
			"version %d of shard %d calls an update (%08x) that type %q lacks in this program; run one that has it",
			m.version, m.shard, uint32(method), m.typ.Name)
	}
	data, err := fn(m.state, Stamp{Shard: m.shard, Version: m.version, Time: m.time}, arg, m.scratch[:0])
	if err != nil {
		return Reply{Failed, []byte(err.Error())}, nil
	}
	m.scratch = data
	return Reply{Data: data}, nil
}

func splitMessage(message []byte) (method Method, arg []byte, ok bool) {
	if len(message) < methodSize {
		return 0, nil, false
	}
	return Method(binary.LittleEndian.Uint32(message)), message[methodSize:], true
}

// query runs a query. It fails with errs.NotSupported if the type has no such method.
func (m *machine) query(method Method, arg []byte) (reply Reply, err error) {
	fn := m.typ.Queries[method]
	if fn == nil {
		return Reply{}, errs.New(errs.NotSupported, "the hosts of type %q have no such query", m.typ.Name)
	}
	defer func() {
		if value := recover(); value != nil {
			reply = Reply{Panicked, fmt.Append(nil, value)}
		}
	}()
	data, err := fn(m.state, arg, nil)
	if err != nil {
		return Reply{Failed, []byte(err.Error())}, nil
	}
	return Reply{Data: data}, nil
}

// snapshot encodes the state. sizeHint is the expected size.
func (m *machine) snapshot(sizeHint int) (_ []byte, err error) {
	defer recoverAs(&err, "snapshot", m.typ)
	buf := bytes.NewBuffer(make([]byte, 0, sizeHint+sizeHint/8))
	if err := m.typ.Snapshot(m.state, buf); err != nil {
		return nil, errs.Wrap(errs.Invalid, err, "snapshot of type %q", m.typ.Name)
	}
	return buf.Bytes(), nil
}

// restore returns the machine whose snapshot at a position r yields. It fails with errs.Invalid.
func restore(typ *Type, shard int, r io.Reader, at streams.Position) (_ *machine, err error) {
	defer recoverAs(&err, "restore", typ)
	state, err := typ.Restore(r)
	if err != nil {
		return nil, errs.Wrap(errs.Invalid, err, "restore of type %q", typ.Name)
	}
	return newMachine(typ, shard, state, at), nil
}

// recoverAs, when deferred, turns a panic of the application into errs.Invalid.
func recoverAs(err *error, what string, typ *Type) {
	if value := recover(); value != nil {
		*err = errs.New(errs.Invalid, "%s of type %q: panic: %v", what, typ.Name, value)
	}
}
