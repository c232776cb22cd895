package object

import (
	"encoding/binary"
	"errors"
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

// ErrOutdated is in the chain of an error of a Type's function if a later release of the type has
// written the input, and this one would lose a part of it.
var ErrOutdated = errors.New("another release has written the data")

// A Type is the code of an object. Its functions must be deterministic, and must not retain arg.
type Type struct {
	Name     string
	New      func() any
	Snapshot func(state any, w io.Writer) error
	Restore  func(r io.Reader) (any, error)
	// Digest writes the same bytes for equal states. If it is nil, the replicas compare replies.
	Digest func(state any, w io.Writer) error
	// Interruptible says that Snapshot and Digest call w at short intervals, and stop at its error.
	Interruptible bool
	// Release is greater in a program whose state has more fields or a later version.
	Release uint64

	// The methods append their reply to buf, and may return one together with an error.
	Updates map[Method]func(state any, at Stamp, arg, buf []byte) ([]byte, error)
	Queries map[Method]func(state any, at Stamp, arg, buf []byte) ([]byte, error)
	// Decoders has a function for each update that only decodes its argument. It may be nil.
	Decoders map[Method]func(arg []byte) error
	// Timed has the queries that need the present time, and not only that of the last update.
	Timed map[Method]bool
	// Fields identifies each field of the updates' arguments, and Signatures each update together with
	// all its fields; see Shard.Require.
	Fields, Signatures []Method
}

// A Status says how a method has ended.
type Status byte

// The values of Reply.Status.
const (
	Returned Status = iota
	Failed          // it returned an error
	Panicked
)

// A Reply is the outcome of a method. The caller must not modify Data.
type Reply struct {
	Status Status
	Data   []byte // what the method has appended
	Text   string // of the error or the panic
}

func replyOf(data []byte, err error) Reply {
	if err != nil {
		return Reply{Failed, data, err.Error()}
	}
	return Reply{Data: data}
}

func appendReply(b []byte, r Reply) []byte {
	b = codec.AppendBytes(append(b, byte(r.Status)), r.Data)
	if r.Status != Returned {
		b = codec.AppendBytes(b, r.Text)
	}
	return b
}

// decodeReplies parses exactly n replies.
func decodeReplies(b []byte, n int) ([]Reply, error) {
	d := codec.NewDecoder(b)
	replies := codec.List(n, func() Reply {
		r := Reply{Status: Status(d.Byte()), Data: d.Bytes(math.MaxInt)}
		d.Require(r.Status <= Panicked)
		if r.Status != Returned {
			r.Text = d.String(math.MaxInt)
		}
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
// errs.NotSupported for an unknown method or field (OB2).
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
		m.version = version
		m.time = e.Time
		reply := Reply{Status: Panicked}
		if text, skip := panicked(streams.Position{Version: version, Time: e.Time}); skip {
			reply.Text = text
		} else if reply, err = m.update(message); err != nil {
			return nil, err
		}
		replies = appendReply(replies, reply)
	}
	if e.Version <= upTo {
		m.at = e.Position
		m.version = e.Version
		m.time = e.Time
	}
	return replies, nil
}

// update runs one message. The reply is valid until the next call.
func (m *machine) update(message []byte) (Reply, error) {
	method, arg, ok := splitMessage(message)
	if !ok {
		return Reply{Status: Failed, Text: "malformed message"}, nil
	}
	fn := m.typ.Updates[method]
	if fn == nil {
		return Reply{}, errs.New(errs.NotSupported,
			"version %d of shard %d calls an update (%08x) that type %q lacks in this program; run one that has it",
			m.version, m.shard, uint32(method), m.typ.Name)
	}
	data, err := fn(m.state, Stamp{Shard: m.shard, Version: m.version, Time: m.time}, arg, m.scratch[:0])
	if errors.Is(err, ErrOutdated) {
		return Reply{}, errs.Wrap(errs.NotSupported, err, "version %d of shard %d", m.version, m.shard)
	}
	if data != nil {
		m.scratch = data
	}
	return replyOf(data, err), nil
}

// vet fails with errs.NotSupported if a message of a batch would stop a replica (OB2), and with
// errs.TooLarge if it would exhaust its memory.
func (t *Type) vet(batch []byte) (err error) {
	defer recoverAs(&err, "decoding an argument", t)
	for d := codec.NewDecoder(batch); d.Len() > 0; {
		method, arg, _ := splitMessage(d.Bytes(streams.MaxData))
		if t.Updates[method] == nil {
			return errs.New(errs.NotSupported, "a host of type %q lacks the update", t.Name)
		}
		if decode := t.Decoders[method]; decode != nil {
			if err := decode(arg); errs.KindOf(err) == errs.TooLarge {
				return err
			} else if err != nil {
				return errs.New(errs.NotSupported, "a host of type %q cannot decode the argument: %v", t.Name, err)
			}
		}
	}
	return nil
}

func splitMessage(message []byte) (method Method, arg []byte, ok bool) {
	if len(message) < methodSize {
		return 0, nil, false
	}
	return Method(binary.LittleEndian.Uint32(message)), message[methodSize:], true
}

// query runs a query at a time, or at that of the state if that is later. It fails with
// errs.NotSupported if the type lacks the method or a field of the argument.
func (m *machine) query(method Method, now hlc.Timestamp, arg []byte) (reply Reply, err error) {
	fn := m.typ.Queries[method]
	if fn == nil {
		return Reply{}, errs.New(errs.NotSupported, "the hosts of type %q have no such query", m.typ.Name)
	}
	defer func() {
		if value := recover(); value != nil {
			reply = Reply{Status: Panicked, Text: fmt.Sprint(value)}
		}
	}()
	data, err := fn(m.state, Stamp{Shard: m.shard, Version: m.version, Time: max(now, m.time)}, arg, nil)
	if errors.Is(err, ErrOutdated) {
		return Reply{}, errs.Wrap(errs.NotSupported, err, "query of shard %d", m.shard)
	}
	return replyOf(data, err), nil
}

// encode passes the state to Type.Snapshot or Type.Digest. It fails with errs.Invalid.
func (m *machine) encode(write func(any, io.Writer) error, w io.Writer) (err error) {
	defer recoverAs(&err, "encoding", m.typ)
	if err := write(m.state, w); err != nil {
		return errs.Wrap(errs.Invalid, err, "encoding of type %q", m.typ.Name)
	}
	return nil
}

// restore returns the machine whose snapshot at a position r yields. It fails with errs.Invalid, or
// with errs.NotSupported if the snapshot is of a later release (OB11).
func restore(typ *Type, shard int, r io.Reader, at streams.Position) (_ *machine, err error) {
	defer recoverAs(&err, "restore", typ)
	state, err := typ.Restore(r)
	if errors.Is(err, ErrOutdated) {
		return nil, errs.Wrap(errs.NotSupported, err, "snapshot of shard %d of type %q", shard, typ.Name)
	} else if err != nil {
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
