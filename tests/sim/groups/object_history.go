package groups

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/streams"
	"dfs/internal/streams/object"
)

// objectHistory is all that the programs and the state machine of streams have seen in a run.
type objectHistory struct {
	updates    []*update    // by ID
	executions []*execution // by ID; the first stands for the initial state
	executed   map[place]*execution
	entries    map[place]*entry
	queries    []*query
	handles    []*handle
}

// A place is a position in a stream. A crash makes a stream reuse versions, but not places.
type place struct {
	stream streams.ID
	streams.Position
}

func (p place) String() string {
	return fmt.Sprintf("version %d of %v at %v", p.Version, p.stream, time.Duration(p.Time-epoch))
}

// An entry is what the state machine has appended. Those of a stream form a tree, like effects.
type entry struct {
	streams.Entry
	stream   streams.ID
	appended moment
	survived bool
}

// An update is what a program has sent.
type update struct {
	id     int
	handle *handle
	stream streams.ID
	panics bool

	station    *station      // of the program when it called Send, or nil
	causes     int           // how many of the station's observations precede that call
	floor      hlc.Timestamp // the latest time that the station's mount had seen
	sameNode   bool          // the station was still running at the delivery
	at         place         // as Delivered has reported it
	delivered  moment
	replies    []object.Reply
	noReply    bool // Reply has failed with errs.Stale
	durable    bool
	lost       bool // Durable has failed with errs.Stale
	executions []*execution
}

// An execution is one run of an update, which is the same on all replicas. The state of a shard is
// the ID of the last one, so every reply says which history it belongs to.
type execution struct {
	id     int
	update *update
	at     place
	prev   *execution
}

func (e *execution) String() string {
	if e.update == nil {
		return "the initial state"
	}
	return fmt.Sprintf("update %d as %v", e.update.id, e.at)
}

// A query is a call of Shard.Query that has returned.
type query struct {
	object.Query
	stream       streams.ID
	began, ended moment
	result       *execution // nil after an error
	kind         errs.Kind
}

// An observation is a place that a program has learned of through a station.
type observation struct {
	place
	seen moment
}

// recordEntry notes the entry that an operation on a stream has appended, and reports whether there
// is a new one.
func (w *world) recordEntry(op, reply []byte) bool {
	o, _ := streams.DecodeOp(op)
	result, _ := streams.DecodeResult(reply)
	e, ok := streams.Delivered(&o, &result, nil)
	at := place{o.Stream, e.Position}
	switch old := w.entries[at]; {
	case !ok:
	case old == nil:
		w.entries[at] = &entry{Entry: e, stream: o.Stream, appended: w.s.tick()}
		if e.IsView() {
			w.s.note(0, "%v is view %v of epoch %d: %v %v", at, viewText(e.Members), e.Epoch, o.Code, o.Member)
			w.disturbView()
		}
		return true
	case old.Prev != e.Prev || old.Sender != e.Sender:
		fail("GS12: %v is both %+v and %+v", at, old.Entry, e)
	}
	return false
}

// viewText formats members, with a star for those that are ready.
type viewText streams.Members

func (v viewText) String() (text string) {
	for _, m := range v {
		text += fmt.Sprint(" ", m.ID, map[bool]string{true: "*"}[m.Ready])
	}
	return "{" + text + " }"
}

// The methods of the simulated type.
const (
	methodUpdate object.Method = 1 + iota
	methodQuery
)

// A shardState is the state of the simulated type.
type shardState struct {
	last     *execution
	poisoned bool // an update has panicked in it
}

// objectType returns the type of the object with the given name.
func (w *world) objectType(name string) *object.Type {
	t := &object.Type{
		Name: "recorder",
		New:  func() any { return &shardState{last: w.executions[0]} },
		Snapshot: func(state any, out io.Writer) error {
			_, err := out.Write(append(tag(w.use(state).id), make([]byte, w.stateBytes)...))
			return err
		},
		Digest: func(state any, out io.Writer) error {
			w.digests++
			_, err := out.Write(tag(w.use(state).id))
			return err
		},
		Restore: func(in io.Reader) (any, error) {
			b, err := io.ReadAll(in)
			if err != nil || len(b) != tagLen+w.stateBytes {
				return nil, errors.Join(err, fmt.Errorf("a snapshot of %d bytes", len(b)))
			}
			w.restores++
			return &shardState{last: w.execution(b)}, nil
		},
		Updates: map[object.Method]func(any, object.Stamp, []byte, []byte) ([]byte, error){
			methodUpdate: func(state any, at object.Stamp, arg, buf []byte) ([]byte, error) {
				e, s := w.execute(w.use(state), w.update(arg), placeOf(name, at)), state.(*shardState)
				s.last = e
				s.poisoned = e.update.panics
				if s.poisoned {
					panic("a simulated bug")
				}
				return append(buf, tag(e.id)...), nil
			},
		},
		Queries: map[object.Method]func(any, object.Stamp, []byte, []byte) ([]byte, error){
			methodQuery: func(state any, _ object.Stamp, _, buf []byte) ([]byte, error) {
				return append(buf, tag(w.use(state).id)...), nil
			},
		},
	}
	if w.stateBytes == 0 { // the replicas compare their replies instead
		t.Digest = nil
	}
	return t
}

func streamOf(name string, shard int) streams.ID {
	return streams.ID{Name: name, Shard: uint16(shard + 1)}
}

func placeOf(name string, at object.Stamp) place {
	return place{streamOf(name, at.Shard), streams.Position{Version: at.Version, Time: at.Time}}
}

func (h *objectHistory) update(b []byte) *update { return h.updates[binary.LittleEndian.Uint32(b)] }

func (h *objectHistory) execution(b []byte) *execution {
	return h.executions[binary.LittleEndian.Uint32(b)]
}

// failSoon is fail for the methods of an object, whose panics a replica would catch.
func (w *world) failSoon(format string, args ...any) { w.s.after(0, func() { fail(format, args...) }) }

// use returns the last execution in a state.
func (w *world) use(state any) *execution {
	s := state.(*shardState)
	if s.poisoned {
		w.failSoon("GS13: a replica uses the state in which %v has panicked", s.last)
	}
	return s.last
}

// execute returns the execution at a place, and checks that all replicas agree on it (GS13).
func (w *world) execute(prev *execution, u *update, at place) *execution {
	e := w.executed[at]
	if e == nil {
		e = &execution{id: len(w.executions), update: u, at: at, prev: prev}
		w.executions, w.executed[at], u.executions = append(w.executions, e), e, append(u.executions, e)
		if u.panics {
			w.panics++
		}
	}
	if e.update != u || e.prev != prev || u.stream != at.stream {
		w.failSoon("GS13: one replica executes %v after %v, and another update %d after %v", e, e.prev, u.id, prev)
	}
	return e
}
