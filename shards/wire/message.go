package wire

import (
	"cmp"
	"encoding/binary"
	"math"

	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/landmark"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/versionlog/record"
)

// MaxMessage bounds the size of a message between routers, in bytes.
const MaxMessage = shards.MaxData + record.MaxOp + 4096

// MaxResponse is the longest response of a gateway.Handler, in bytes: the data of an operation, and a
// header.
const MaxResponse = shards.MaxData + 4096

// The numbers of a router's lanes, for group.Envelope.Lane. The methods of router.Router that return the
// lanes say what they are for.
const (
	ForegroundLane = iota
	BackgroundLane
	ProgramsLane
	LeasesLane
	FirstSideLane
	NumLanes = FirstSideLane + SideLanes
)

// SideLanes is the number of groups that the side lanes can keep busy at the same time.
const SideLanes = 12

const (
	// LaneBytes bounds the data that a lane holds for operations in flight.
	LaneBytes = 8 << 20
	// MaxRequests limits the unanswered requests of a session, including those of the lanes.
	MaxRequests = 512
)

// HeadRoom is enough for the bytes that precede the data of a request, apart from its operation, and
// for those that precede the body of a successful response.
const HeadRoom = 192

// A Verb is the first byte of a message. All but VerbResponse are requests.
type Verb byte

// The verbs, with the fields of a Request that they use.
const (
	VerbResponse    Verb = iota
	VerbOpen             // start a session; fails if the group lacks Version or Landmark
	VerbClose            // End the session; there is no response
	VerbSubmit           // submit Envelope and Data
	VerbSync             // wait until all completed operations are durable; see package gateway
	VerbReadLatest       // get a timestamp for a linearizable read
	VerbReadAt           // wait until the state at a timestamp is final
	VerbGet              // Key
	VerbScan             // up to Limit rows in [Key, End)
	VerbLast             // the last row in [Key, End)
	VerbHistory          // up to Limit versions of Key, from At backwards
	VerbHistoryKeys      // up to Limit keys in [Key, End) that have history
	VerbQuery            // gateway.Config.Query with Key as the request, for up to Limit bytes
	VerbTimeOf           // the timestamp of Version
	VerbCall             // the gateway.Handler named Key, with Data as the request
	VerbControl          // submit Key, an operation of package group, and Data; nodes only
	VerbChangedKeys      // up to Limit keys in [Key, End) that changed in (After, At]
	VerbFetch            // the current rows of Spans, and the results of their queries
	NumVerbs
)

// Flags modify a request.
type Flags byte

// The flags.
const (
	FlagHistorical Flags = 1 << iota // read through the machine's ReadAt
	FlagTracked                      // report later changes of the key; VerbCall: see router.Router.Ask
	FlagAdmitted                     // skip the check for disk space
	FlagEager                        // push changes without delay
)

// A Request goes from a conn to its session. The verb determines which fields are used.
type Request struct {
	Verb    Verb
	Flags   Flags
	Group   ids.Group
	Session uint64 // increases with each session of a router
	ID      uint64
	Clock   hlc.Timestamp
	Skipped uint32            // the router's value of group.SkipCounter
	Format  dataformat.Format // see router.Router.Format

	Sub      ids.Subgroup
	At       hlc.Timestamp
	After    hlc.Timestamp // VerbChangedKeys only
	Version  ids.Version
	Limit    int
	Key, End []byte         // a nil End means no bound
	Envelope group.Envelope // Incarnation is always set
	Data     []byte
	Spans    []Span            // VerbFetch only
	Landmark landmark.Landmark // VerbOpen only

	// Buffer, if it is set, holds Data and no other field. A conn borrows the Ref of the lane, and a
	// session has its own.
	Buffer *buffers.Ref

	Corked bool // not sent, so only a local replica corks
	Peeks  bool // see router.Router.PeekLatest; it is not encoded

	// The session sets these from what its Guard has said. They are not sent.
	Refusal error // of an operation
	Filter  func(group.Row) (bool, error)
}

// Size returns about how much memory the request takes, in bytes.
func (q *Request) Size() int {
	size := 128 + len(q.Key) + len(q.End) + len(q.Envelope.Op) + len(q.Data)
	for _, s := range q.Spans {
		size += 64 + len(s.Key) + len(s.Query)
	}
	return size
}

// Message returns the encoding of a conn's request, without a copy of the data if it can.
func (q *Request) Message() *buffers.Ref {
	if q.Buffer == nil {
		return buffers.Own(q.Encode())
	}
	return q.Buffer.Enclose(q.appendHead(make([]byte, 0, 2*HeadRoom)), len(q.Data), nil)
}

// Encode returns the encoding of the request, with a copy of the data.
func (q *Request) Encode() []byte { return append(q.appendHead(buffers.Get(q.Size())[:0]), q.Data...) }

// appendHead appends all that precedes the data.
func (q *Request) appendHead(b []byte) []byte {
	b = append(b, byte(q.Verb), byte(q.Flags))
	b = codec.AppendUvarints(b, uint64(q.Format), uint64(q.Group), q.Session, q.ID, uint64(q.Clock), uint64(q.Skipped),
		uint64(q.Sub), uint64(q.At), uint64(q.Version), uint64(q.Limit), uint64(q.Envelope.Incarnation))
	b = codec.AppendBytes(codec.AppendBytes(b, q.Key), q.End)
	if q.Verb == VerbChangedKeys {
		b = codec.AppendUvarints(b, uint64(q.After))
	}
	if q.Verb == VerbOpen {
		b = appendLandmark(b, q.Landmark)
	}
	if q.Verb == VerbFetch {
		b = appendSpans(b, q.Spans)
	}
	if e := &q.Envelope; q.Verb == VerbSubmit {
		b = codec.AppendUvarints(append(b, e.Lane), uint64(e.Mount), e.Counter, e.Oldest, e.Seals)
		if q.Format >= dataformat.Conditions {
			b = codec.AppendUvarints(b, uint64(e.After))
		}
		b = codec.AppendBytes(b, e.Op)
	}
	return binary.AppendUvarint(b, uint64(len(q.Data)))
}

// decoder adds this protocol's field types.
type decoder struct{ codec.Decoder }

func (d *decoder) upTo(limit uint64) uint64 {
	v := d.Uvarint()
	d.Require(v <= limit)
	return min(v, limit)
}

func (d *decoder) time() hlc.Timestamp { return hlc.Timestamp(d.upTo(math.MaxInt64)) }

func (d *decoder) format() dataformat.Format { return dataformat.Format(d.Uint32()) }

func appendLandmark(b []byte, l landmark.Landmark) []byte {
	return codec.AppendUvarints(b, uint64(l.Version), uint64(l.Time))
}

func (d *decoder) landmark() landmark.Landmark {
	return landmark.Landmark{Version: ids.Version(d.Uvarint()), Time: d.time()}
}

// optional reads a byte string, which is nil if it is empty.
func (d *decoder) optional(limit int) []byte {
	if b := d.Bytes(limit); len(b) > 0 {
		return b
	}
	return nil
}

// MaxOp is the longest operation of the application, in bytes.
const MaxOp = record.MaxOp - group.EnvelopeOverhead

// DecodeRequest parses a request for a cluster whose highest subgroup is maxSub. The result aliases
// b. It fails with errs.Corrupt.
func DecodeRequest(b []byte, maxSub int) (*Request, error) {
	d := decoder{codec.NewDecoder(b)}
	q := &Request{
		Verb: Verb(d.Byte()), Flags: Flags(d.Byte()), Format: d.format(), Group: ids.Group(d.upTo(math.MaxUint16)),
		Session: d.Uvarint(), ID: d.Uvarint(), Clock: d.time(), Skipped: d.Uint32(),
		Sub: ids.Subgroup(d.upTo(uint64(maxSub))),
		At:  d.time(), Version: ids.Version(d.Uvarint()), Limit: int(d.upTo(shards.MaxData)),
		Envelope: group.Envelope{Incarnation: d.Uint32()},
		Key:      d.optional(record.MaxOp), End: d.optional(record.MaxOp),
	}
	if q.Verb == VerbChangedKeys {
		q.After = d.time()
	}
	if q.Verb == VerbOpen {
		q.Landmark = d.landmark()
	}
	if q.Verb == VerbFetch {
		q.Spans = d.spans(maxSub)
	}
	if q.Verb == VerbSubmit {
		q.Envelope = group.Envelope{
			Lane: d.Byte(), Incarnation: q.Envelope.Incarnation, Mount: d.Uint32(),
			Counter: d.Uvarint(), Oldest: d.Uvarint(), Seals: d.Uvarint(),
		}
		if q.Format >= dataformat.Conditions {
			q.Envelope.After = d.Uint32()
		}
		q.Envelope.Op = d.Bytes(MaxOp)
		d.Require(q.Envelope.Lane < NumLanes && len(q.Envelope.Op) > 0)
	}
	q.Data = d.optional(shards.MaxData)
	d.Require(q.Verb > VerbResponse && q.Verb < NumVerbs)
	d.Require(len(q.Key) > 0 || q.Verb != VerbGet && q.Verb != VerbHistory)
	d.Require(len(q.Data) == 0 || q.Sub != ids.Namespace || q.Verb == VerbCall)
	if !d.Done() {
		return nil, errs.New(errs.Corrupt, "malformed request of %d bytes", len(b))
	}
	return q, nil
}

// A Response answers a request. With ID 0 it only carries changes and progress, or ends the session.
type Response struct {
	Format  dataformat.Format // the active format, as far as the gateway knows
	Group   ids.Group
	Session uint64
	ID      uint64
	Ended   bool      // the session is over; the conn must repeat its requests in another
	Kind    errs.Kind // the result of an operation, or why the request failed
	Text    string    // explains Kind

	At      hlc.Timestamp // of the operation or the read; VerbOpen: group.Replica.Rewound
	Version ids.Version   // the operation or the read is durable once this version is
	Durable ids.Version   // last version that is durable on all members
	Skipped uint32        // the group's value of group.SkipCounter
	Full    bool          // the group has no space for new data
	Slowed  bool          // see group.Replica.Throttled

	Landmark landmark.Landmark // the replica's latest landmark

	Body      []byte
	Rows      []group.Row
	More      bool      // Rows is incomplete
	Cacheable bool      // the row is current from At until a change reports otherwise
	Fetched   []Fetched // VerbFetch: the answers for a prefix of Request.Spans

	Reset   bool // changes were lost, so anything may have changed
	Changes []group.Change

	Buffer *buffers.Ref // holds Body, if it is set; not sent
}

// Failure returns the response for a request that failed with err.
func Failure(err error) *Response { return &Response{Kind: errs.KindOf(err), Text: err.Error()} }

// Err returns nil if the request succeeded.
func (p *Response) Err() error {
	if p.Kind == errs.OK {
		return nil
	}
	return errs.New(p.Kind, "%s", cmp.Or(p.Text, p.Kind.Error()))
}

// Message returns the encoding of a session's response, without a copy of the body if it can. It
// releases p.Buffer, whose bytes must begin with the body.
func (p *Response) Message() *buffers.Ref {
	if p.Buffer == nil {
		return buffers.Own(p.Encode())
	}
	defer p.Buffer.Release()
	return p.Buffer.Enclose(p.appendHead(make([]byte, 0, HeadRoom)), len(p.Body), p.appendTail(nil))
}

// Encode returns the encoding of the response, with a copy of the body.
func (p *Response) Encode() []byte {
	size := 128 + len(p.Body)
	for _, f := range p.Fetched {
		size += 128 + len(f.Data)
	}
	return p.appendTail(append(p.appendHead(buffers.Get(size)[:0]), p.Body...))
}

// appendHead appends all that precedes the body.
func (p *Response) appendHead(b []byte) []byte {
	b = append(b, byte(VerbResponse))
	b = codec.AppendUvarints(b, uint64(p.Format), uint64(p.Group), p.Session, p.ID, uint64(p.Kind),
		uint64(p.At), uint64(p.Version), uint64(p.Durable), uint64(p.Skipped))
	b = appendLandmark(b, p.Landmark)
	for _, flag := range [...]bool{p.Ended, p.Full, p.Slowed, p.More, p.Cacheable, p.Reset} {
		b = codec.AppendBool(b, flag)
	}
	return binary.AppendUvarint(codec.AppendBytes(b, p.Text), uint64(len(p.Body)))
}

// appendTail appends all that follows the body.
func (p *Response) appendTail(b []byte) []byte {
	b = group.AppendRows(b, p.Rows)
	b = binary.AppendUvarint(b, uint64(len(p.Changes)))
	for _, c := range p.Changes {
		b = codec.AppendUvarints(b, uint64(c.At), uint64(c.Sub), uint64(c.Origin))
		b = group.AppendRows(codec.AppendList(codec.AppendBytes(b, c.Op), c.Keys), c.Rows)
	}
	b = binary.AppendUvarint(b, uint64(len(p.Fetched)))
	for _, f := range p.Fetched {
		b = codec.AppendBytes(group.AppendRows(binary.AppendUvarint(b, uint64(f.At)), f.Rows), f.Data)
	}
	return b
}

// DecodeResponse is like DecodeRequest.
func DecodeResponse(b []byte, maxSub int) (*Response, error) {
	d := decoder{codec.NewDecoder(b)}
	d.Require(Verb(d.Byte()) == VerbResponse)
	p := &Response{
		Format: d.format(), Group: ids.Group(d.upTo(math.MaxUint16)), Session: d.Uvarint(), ID: d.Uvarint(),
		Kind: errs.Kind(d.upTo(math.MaxUint16)), At: d.time(),
		Version: ids.Version(d.Uvarint()),
		Durable: ids.Version(d.Uvarint()), Skipped: d.Uint32(), Landmark: d.landmark(),
		Ended: d.Bool(), Full: d.Bool(), Slowed: d.Bool(), More: d.Bool(), Cacheable: d.Bool(), Reset: d.Bool(),
		Text: d.String(MaxMessage), Body: d.optional(MaxMessage), Rows: group.ReadRows(&d.Decoder),
	}
	p.Changes = codec.List(d.Count(d.Len()/5), func() group.Change {
		return group.Change{
			At: d.time(), Sub: ids.Subgroup(d.upTo(uint64(maxSub))), Origin: ids.NodeID(d.Uint32()),
			Op: d.optional(record.MaxOp), Keys: codec.List(d.Count(MaxMessage), d.Uvarint),
			Rows: group.ReadRows(&d.Decoder),
		}
	})
	p.Fetched = codec.List(d.Count(MaxSpans), func() Fetched {
		return Fetched{d.time(), group.ReadRows(&d.Decoder), d.optional(MaxFetchBytes)}
	})
	d.Require(!p.More || len(p.Rows) > 0)
	if !d.Done() {
		return nil, errs.New(errs.Corrupt, "malformed response of %d bytes", len(b))
	}
	return p, nil
}
