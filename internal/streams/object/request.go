package object

import (
	"encoding/binary"
	"slices"
	"sync"
	"time"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/internal/streams/client"
)

// A verb selects what a request asks of a member.
type verb byte

// The verbs, with the fields of request that they use.
const (
	verbQuery        verb = 1 + iota // method, arg
	verbQueryTime                    // method, arg, at.Time, which the caller has settled
	verbQueryVersion                 // method, arg, at.Version
	verbReplies                      // at: the replies of that batch
	verbState                        // at: a position at or after it, and the snapshot there
	verbCheckedState                 // like verbState, for a replica that has diverged
	verbExport                       // at.Time, which the caller has settled: the snapshot at that time
	verbPing                         // does nothing
	verbSnapshot                     // stores a snapshot
	verbWatch                        // at, arg: the updates after that position that pass a filter; see serveWatch
	verbVet                          // arg: fails unless the host can execute that batch
	verbRunning                      // handle: fails unless the replica is executing the query with that handle
	verbFetch                        // handle, section: a part of a long response
)

// A request is a call from one program to a replica in another.
type request struct {
	verb   verb
	stream streams.ID
	at     streams.Position
	method Method
	arg    []byte

	handle, section uint64

	own bool // the node of this program has delivered the batch; not encoded
}

func (q *request) encode() []byte {
	b := streams.AppendID(append(make([]byte, 0, 128+len(q.arg)), byte(q.verb)), q.stream)
	b = codec.AppendUvarints(streams.AppendPosition(b, q.at), uint64(q.method), q.handle, q.section)
	return append(b, q.arg...)
}

func decodeRequest(b []byte) (request, error) {
	d := codec.NewDecoder(b)
	q := request{
		verb: verb(d.Byte()), stream: streams.ReadID(&d), at: streams.ReadPosition(&d), method: Method(d.Uint32()),
		handle: d.Uvarint(), section: d.Uvarint(), arg: d.Take(d.Len()),
	}
	if !d.Done() || q.verb < verbQuery || q.verb > verbFetch { // OB6
		return request{}, errs.New(errs.Invalid, "malformed request to an object")
	}
	return q, nil
}

const (
	// responseLifetime is how long a long response waits for its next fetch.
	responseLifetime = 30 * time.Second
	// responseBytes is the size of the waiting responses from which a host takes on no more for
	// verbs that clients may use, and drops those that have waited for callTimeout.
	responseBytes = 64 << 20
)

// isPublic reports whether a confined client may use the verb.
func (v verb) isPublic() bool {
	return v.isQuery() || slices.Contains([]verb{verbReplies, verbWatch, verbRunning, verbFetch}, v)
}

func (v verb) isQuery() bool { return v == verbQuery || v == verbQueryTime || v == verbQueryVersion }

// responses holds the responses that are too long for one call, until they have been fetched.
type responses struct {
	sched *tasks.Scheduler

	mu      sync.Mutex
	pending []*response
}

type response struct {
	handle uint64
	data   []byte
	used   time.Duration
	public bool
}

// first returns the answer to a call: the number of sections in data, a handle to fetch the others,
// and the first section. It fails with errs.Busy while too many responses wait.
func (rs *responses) first(v verb, data []byte) ([]byte, error) {
	sections := max(1, (len(data)+client.SectionBytes-1)/client.SectionBytes)
	handle := uint64(0)
	if sections > 1 {
		handle = rs.sched.Random() // so that no client can fetch the response of another
		rs.expire()
		if !rs.admit(&response{handle, data, rs.sched.Now(), v.isPublic()}) {
			return nil, errs.New(errs.Busy, "too many long responses wait for their callers")
		}
		data = data[:client.SectionBytes]
	}
	head := codec.AppendUvarints(make([]byte, 0, len(data)+2*binary.MaxVarintLen64), uint64(sections), handle)
	return append(head, data...), nil
}

func (rs *responses) admit(added *response) bool {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if added.public && rs.isFullLocked() {
		rs.pending = slices.DeleteFunc(rs.pending, func(r *response) bool {
			return r.public && added.used-r.used > callTimeout
		})
		if rs.isFullLocked() {
			return false
		}
	}
	rs.pending = append(rs.pending, added)
	return true
}

func (rs *responses) isFullLocked() bool {
	size := 0
	for _, r := range rs.pending {
		if r.public {
			size += len(r.data)
		}
	}
	return size >= responseBytes
}

// fetch returns a section, and forgets the response with its last one.
func (rs *responses) fetch(handle, section uint64) ([]byte, error) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	i := slices.IndexFunc(rs.pending, func(r *response) bool { return r.handle == handle })
	if i < 0 || section > uint64(len(rs.pending[i].data)-1)/client.SectionBytes {
		return nil, errs.New(errs.Busy, "the response has expired")
	}
	r := rs.pending[i]
	rest := r.data[section*client.SectionBytes:]
	r.used = rs.sched.Now()
	if len(rest) <= client.SectionBytes {
		rs.pending = slices.Delete(rs.pending, i, i+1)
	}
	return rest[:min(len(rest), client.SectionBytes)], nil
}

func (rs *responses) expire() {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	now := rs.sched.Now()
	rs.pending = slices.DeleteFunc(rs.pending, func(r *response) bool { return now-r.used > responseLifetime })
}
