package router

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

// MaxResponse is the longest response of a Handler, in bytes: the data of an operation, and a
// header.
const MaxResponse = shards.MaxData + 4096

// headRoom is enough for the bytes that precede the data of a request, apart from its operation, and
// for those that precede the body of a successful response.
const headRoom = 192

// A verb is the first byte of a message. All but verbResponse are requests.
type verb byte

const (
	verbResponse    verb = iota
	verbOpen             // start a session; see checkLandmark and checkVersion
	verbClose            // end the session; there is no response
	verbSubmit           // submit envelope and data
	verbSync             // wait until all completed operations are durable; see session.sync
	verbReadLatest       // get a timestamp for a linearizable read
	verbReadAt           // wait until the state at a timestamp is final
	verbGet              // key
	verbScan             // up to limit rows in [key, end)
	verbLast             // the last row in [key, end)
	verbHistory          // up to limit versions of key, from at backwards
	verbHistoryKeys      // up to limit keys in [key, end) that have history
	verbQuery            // Config.Query with key as the request, for up to limit bytes
	verbTimeOf           // the timestamp of version
	verbCall             // the Handler named key, with data as the request
	verbControl          // submit key, an operation of package group, and data; nodes only
	verbChangedKeys      // up to limit keys in [key, end) that changed in (after, at]
	verbFetch            // the current rows of spans, and the results of their queries
	numVerbs
)

// flags modify a request.
type flags byte

const (
	flagHistorical flags = 1 << iota // read through the machine's ReadAt
	flagTracked                      // report later changes of the key; verbCall: see Ask
	flagAdmitted                     // skip the check for disk space
	flagEager                        // push changes without delay
)

// A request goes from a conn to its session. The verb determines which fields are used.
type request struct {
	verb    verb
	flags   flags
	group   ids.Group
	session uint64 // increases with each session of a router
	id      uint64
	clock   hlc.Timestamp
	skipped uint32            // the router's value of group.SkipCounter
	format  dataformat.Format // see Router.Format

	sub      ids.Subgroup
	at       hlc.Timestamp
	after    hlc.Timestamp // verbChangedKeys only
	version  ids.Version
	limit    int
	key, end []byte         // a nil end means no bound
	envelope group.Envelope // Incarnation is always set
	data     []byte
	spans    []Span            // verbFetch only
	landmark landmark.Landmark // verbOpen only

	// buffer, if it is set, holds data and no other field. A conn borrows the Ref of the lane, and a
	// session has its own.
	buffer *buffers.Ref

	corked bool // not sent, so only a local replica corks
	peeks  bool // see Router.PeekLatest; it is not encoded

	// The session sets the verdict, which is not sent.
	verdict
}

func (q *request) size() int {
	size := 128 + len(q.key) + len(q.end) + len(q.envelope.Op) + len(q.data)
	for _, s := range q.spans {
		size += 64 + len(s.Key) + len(s.Query)
	}
	return size
}

// message returns the encoding of a conn's request, without a copy of the data if it can.
func (q *request) message() *buffers.Ref {
	if q.buffer == nil {
		return buffers.Own(q.encode())
	}
	return q.buffer.Enclose(q.appendHead(make([]byte, 0, 2*headRoom)), len(q.data), nil)
}

func (q *request) encode() []byte { return append(q.appendHead(buffers.Get(q.size())[:0]), q.data...) }

// appendHead appends all that precedes the data.
func (q *request) appendHead(b []byte) []byte {
	b = append(b, byte(q.verb), byte(q.flags))
	b = codec.AppendUvarints(b, uint64(q.format), uint64(q.group), q.session, q.id, uint64(q.clock), uint64(q.skipped),
		uint64(q.sub), uint64(q.at), uint64(q.version), uint64(q.limit), uint64(q.envelope.Incarnation))
	b = codec.AppendBytes(codec.AppendBytes(b, q.key), q.end)
	if q.verb == verbChangedKeys {
		b = codec.AppendUvarints(b, uint64(q.after))
	}
	if q.verb == verbOpen {
		b = appendLandmark(b, q.landmark)
	}
	if q.verb == verbFetch {
		b = appendSpans(b, q.spans)
	}
	if e := &q.envelope; q.verb == verbSubmit {
		b = codec.AppendUvarints(append(b, e.Lane), uint64(e.Mount), e.Counter, e.Oldest, e.Seals)
		if q.format >= dataformat.Conditions {
			b = codec.AppendUvarints(b, uint64(e.After))
		}
		b = codec.AppendBytes(b, e.Op)
	}
	return binary.AppendUvarint(b, uint64(len(q.data)))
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

// maxOp is the longest operation of the application, in bytes.
const maxOp = record.MaxOp - group.EnvelopeOverhead

// decodeRequest parses a request for a cluster whose highest subgroup is maxSub. The result aliases
// b. It fails with errs.Corrupt.
func decodeRequest(b []byte, maxSub int) (*request, error) {
	d := decoder{codec.NewDecoder(b)}
	q := &request{
		verb: verb(d.Byte()), flags: flags(d.Byte()), format: d.format(), group: ids.Group(d.upTo(math.MaxUint16)),
		session: d.Uvarint(), id: d.Uvarint(), clock: d.time(), skipped: d.Uint32(),
		sub: ids.Subgroup(d.upTo(uint64(maxSub))),
		at:  d.time(), version: ids.Version(d.Uvarint()), limit: int(d.upTo(shards.MaxData)),
		envelope: group.Envelope{Incarnation: d.Uint32()},
		key:      d.optional(record.MaxOp), end: d.optional(record.MaxOp),
	}
	if q.verb == verbChangedKeys {
		q.after = d.time()
	}
	if q.verb == verbOpen {
		q.landmark = d.landmark()
	}
	if q.verb == verbFetch {
		q.spans = d.spans(maxSub)
	}
	if q.verb == verbSubmit {
		q.envelope = group.Envelope{
			Lane: d.Byte(), Incarnation: q.envelope.Incarnation, Mount: d.Uint32(),
			Counter: d.Uvarint(), Oldest: d.Uvarint(), Seals: d.Uvarint(),
		}
		if q.format >= dataformat.Conditions {
			q.envelope.After = d.Uint32()
		}
		q.envelope.Op = d.Bytes(maxOp)
		d.Require(q.envelope.Lane < numLanes && len(q.envelope.Op) > 0)
	}
	q.data = d.optional(shards.MaxData)
	d.Require(q.verb > verbResponse && q.verb < numVerbs)
	d.Require(len(q.key) > 0 || q.verb != verbGet && q.verb != verbHistory)
	d.Require(len(q.data) == 0 || q.sub != ids.Namespace || q.verb == verbCall)
	if !d.Done() {
		return nil, errs.New(errs.Corrupt, "malformed request of %d bytes", len(b))
	}
	return q, nil
}

// A response answers a request. With id 0 it only carries changes and progress, or ends the session.
type response struct {
	format  dataformat.Format // the active format, as far as the gateway knows
	group   ids.Group
	session uint64
	id      uint64
	ended   bool      // the session is over; the conn must repeat its requests in another
	kind    errs.Kind // the result of an operation, or why the request failed
	text    string    // explains kind

	at      hlc.Timestamp // of the operation or the read; verbOpen: group.Replica.Rewound
	version ids.Version   // the operation or the read is durable once this version is
	durable ids.Version   // last version that is durable on all members
	skipped uint32        // the group's value of group.SkipCounter
	full    bool          // the group has no space for new data
	slowed  bool          // see group.Replica.Throttled

	landmark landmark.Landmark // the replica's latest landmark

	body      []byte
	rows      []group.Row
	more      bool      // rows is incomplete
	cacheable bool      // the row is current from at until a change reports otherwise
	fetched   []fetched // verbFetch: the answers for a prefix of request.spans

	reset   bool // changes were lost, so anything may have changed
	changes []group.Change

	buffer *buffers.Ref // holds body, if it is set; not sent
}

// failure returns the response for a request that failed with err.
func failure(err error) *response { return &response{kind: errs.KindOf(err), text: err.Error()} }

// err returns nil if the request succeeded.
func (p *response) err() error {
	if p.kind == errs.OK {
		return nil
	}
	return errs.New(p.kind, "%s", cmp.Or(p.text, p.kind.Error()))
}

// message returns the encoding of a session's response, without a copy of the body if it can. It
// releases p.buffer, whose bytes must begin with the body.
func (p *response) message() *buffers.Ref {
	if p.buffer == nil {
		return buffers.Own(p.encode())
	}
	defer p.buffer.Release()
	return p.buffer.Enclose(p.appendHead(make([]byte, 0, headRoom)), len(p.body), p.appendTail(nil))
}

func (p *response) encode() []byte {
	size := 128 + len(p.body)
	for _, f := range p.fetched {
		size += 128 + len(f.data)
	}
	return p.appendTail(append(p.appendHead(buffers.Get(size)[:0]), p.body...))
}

// appendHead appends all that precedes the body.
func (p *response) appendHead(b []byte) []byte {
	b = append(b, byte(verbResponse))
	b = codec.AppendUvarints(b, uint64(p.format), uint64(p.group), p.session, p.id, uint64(p.kind),
		uint64(p.at), uint64(p.version), uint64(p.durable), uint64(p.skipped))
	b = appendLandmark(b, p.landmark)
	for _, flag := range [...]bool{p.ended, p.full, p.slowed, p.more, p.cacheable, p.reset} {
		b = codec.AppendBool(b, flag)
	}
	return binary.AppendUvarint(codec.AppendBytes(b, p.text), uint64(len(p.body)))
}

// appendTail appends all that follows the body.
func (p *response) appendTail(b []byte) []byte {
	b = group.AppendRows(b, p.rows)
	b = binary.AppendUvarint(b, uint64(len(p.changes)))
	for _, c := range p.changes {
		b = codec.AppendUvarints(b, uint64(c.At), uint64(c.Sub), uint64(c.Origin))
		b = group.AppendRows(codec.AppendList(codec.AppendBytes(b, c.Op), c.Keys), c.Rows)
	}
	b = binary.AppendUvarint(b, uint64(len(p.fetched)))
	for _, f := range p.fetched {
		b = codec.AppendBytes(group.AppendRows(binary.AppendUvarint(b, uint64(f.at)), f.rows), f.data)
	}
	return b
}

// decodeResponse is like decodeRequest.
func decodeResponse(b []byte, maxSub int) (*response, error) {
	d := decoder{codec.NewDecoder(b)}
	d.Require(verb(d.Byte()) == verbResponse)
	p := &response{
		format: d.format(), group: ids.Group(d.upTo(math.MaxUint16)), session: d.Uvarint(), id: d.Uvarint(),
		kind: errs.Kind(d.upTo(math.MaxUint16)), at: d.time(),
		version: ids.Version(d.Uvarint()),
		durable: ids.Version(d.Uvarint()), skipped: d.Uint32(), landmark: d.landmark(),
		ended: d.Bool(), full: d.Bool(), slowed: d.Bool(), more: d.Bool(), cacheable: d.Bool(), reset: d.Bool(),
		text: d.String(MaxMessage), body: d.optional(MaxMessage), rows: group.ReadRows(&d.Decoder),
	}
	p.changes = codec.List(d.Count(d.Len()/5), func() group.Change {
		return group.Change{
			At: d.time(), Sub: ids.Subgroup(d.upTo(uint64(maxSub))), Origin: ids.NodeID(d.Uint32()),
			Op: d.optional(record.MaxOp), Keys: codec.List(d.Count(MaxMessage), d.Uvarint),
			Rows: group.ReadRows(&d.Decoder),
		}
	})
	p.fetched = codec.List(d.Count(maxSpans), func() fetched {
		return fetched{d.time(), group.ReadRows(&d.Decoder), d.optional(MaxFetchBytes)}
	})
	d.Require(!p.more || len(p.rows) > 0)
	if !d.Done() {
		return nil, errs.New(errs.Corrupt, "malformed response of %d bytes", len(b))
	}
	return p, nil
}
