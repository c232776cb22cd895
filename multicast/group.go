package multicast

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/sst"
	"dfs/versionlog/record"
)

// Slot is a position in the total order of a view. In a group of n members, slot k of rank r
// has position k*n+r.
type Slot uint64

// Seq is the sequence number of a delivered message within its view, starting at 1 (M10).
type Seq uint64

// Range is a contiguous byte range of a ring.
type Range struct{ Off, Len int }

// Delivery is a delivered message.
type Delivery struct {
	Sender    ids.Rank      // rank in the view
	Seq       Seq           // sequence number in the view
	Timestamp hlc.Timestamp // final timestamp, also stored in Record
	// Record points into the ring and is valid until Logged. Its version and timestamp are set; the
	// fields that the log assigns are not.
	Record record.Record
}

// Effects is the work that Step leaves to the caller, in addition to WritesFor. The next Step
// reuses its slices.
type Effects struct {
	Deliveries []Delivery // log and apply these in order, then call Logged
	// More requests another Step right after Logged, because the batch limit was reached or ring
	// space can be released.
	More bool
}

// MemberError reports invalid input from the member at Rank. The caller should treat that member as
// faulty (M11).
type MemberError struct {
	Rank ids.Rank
	Err  error // of kind errs.Corrupt
}

func (e *MemberError) Error() string {
	return fmt.Sprintf("multicast from member %d: %v", e.Rank, e.Err)
}

// Unwrap returns the cause.
func (e *MemberError) Unwrap() error { return e.Err }

// Config configures a Group.
type Config struct {
	Table *sst.Table
	View  ids.ViewID
	// Rings holds one ring per member, by rank: this node's own ring and its mirrors of the
	// others. A member's ring has the same size everywhere, a power of two from MinRing to 4 GiB.
	// Rings need not be zeroed.
	Rings [][]byte
	Clock *hlc.Clock    // the node's clock, which the group reads and advances
	After hlc.Timestamp // all timestamps of the view are later; equal on all members

	// Subgroups is the exclusive upper bound for the subgroup of a received message. Zero disables
	// the check.
	Subgroups int
	Relay     Relay // how large messages are sent; default RelayAuto
	RelayFrom int   // minimum data bytes to relay; default 128 KiB

	// MaxInFlight limits this node's messages that are reserved but not yet logged by all members.
	// It must be equal on all members. The default is 65536.
	MaxInFlight   int
	MaxQuiet      int           // released bytes of peers' rings that force a push; default 1/8 of the least
	MaxBatch      int           // messages delivered per step; default 512
	MaxBatchBytes int           // record bytes delivered per step; default 8 MiB
	MaxAhead      hlc.Timestamp // nanoseconds that a peer's clock may be ahead; default 10 s
}

const (
	defaultInFlight = 1 << 16
	// A batch of this size takes on the order of 10 ms to apply, well within a heartbeat interval
	// even under CPU contention.
	defaultBatch      = 512
	defaultBatchBytes = 8 << 20
	defaultAhead      = hlc.Timestamp(10e9)
	defaultRelayFrom  = 128 << 10
	maxRing           = 1 << 32
)

// MinRing is the size of the smallest ring in bytes.
const MinRing = 1 << 12

func (c Config) withDefaults() Config {
	if c.Relay == "" {
		c.Relay = RelayAuto
	}
	if c.RelayFrom == 0 {
		c.RelayFrom = defaultRelayFrom
	}
	if c.MaxInFlight == 0 {
		c.MaxInFlight = defaultInFlight
	}
	if c.MaxQuiet == 0 && len(c.Rings) > 0 {
		c.MaxQuiet = len(slices.MinFunc(c.Rings, func(a, b []byte) int { return len(a) - len(b) })) / 8
	}
	if c.MaxBatch == 0 {
		c.MaxBatch = defaultBatch
	}
	if c.MaxBatchBytes == 0 {
		c.MaxBatchBytes = defaultBatchBytes
	}
	if c.MaxAhead == 0 {
		c.MaxAhead = defaultAhead
	}
	return c
}

// member is the local state for one member of the group, which may be this node.
type member struct {
	rank          ids.Rank
	ring          []byte        // local copy of the member's ring
	q             queue         // the member's unreleased messages
	arrived       uint64        // index in q of the first message that the last step received
	seen          uint64        // number of slots whose metadata has been parsed into q
	parsed        uint64        // total ring bytes parsed into q
	released      uint64        // total ring bytes logged locally; for this node, logged by all
	used          uint64        // position just past the last message received from the member
	lastAck       uint64        // Group.receipts at the last acknowledgement sent to the member
	received      uint64        // slots received from the member; for this node, slots used
	stamp         hlc.Timestamp // stamp of the member's latest message
	frontier      hlc.Timestamp // the member's Frontier as of the last step
	done          uint64        // slot index just past the member's last delivered message
	head          uint64        // position of the next message to deliver, or none
	stable        uint64        // slots below this are received by all, or within the trim
	preTrimStable uint64        // value of stable before Trim overwrote it
	limit         uint64        // slots from here on are nulls; none until the group is trimmed
	wantPersisted Seq           // the member's WantPersisted
}

// none is a sentinel that is greater than any position.
const none = 1<<64 - 1

func (m *member) record(e *entry) record.Record {
	start := (e.end - uint64(e.size)) & uint64(len(m.ring)-1)
	return m.ring[start : start+uint64(e.size) : start+uint64(e.size)]
}

// columns caches the group's SST columns. The slices are indexed by rank.
type columns struct {
	tail, sent, delivered, persisted, frontier, wantPersisted, wantFrontier, wantDelivered sst.Column

	received, forwarded []sst.Column
}

// Group is one member's state for the total order of one view. It is not safe for concurrent use.
type Group struct {
	cfg     Config
	table   *sst.Table
	clock   *hlc.Clock
	col     columns
	self    int      // this node's rank
	members []member // by rank
	outbox  Outbox
	effects Effects
	err     error // first *MemberError; stops receiving, publishing and delivery
	wedged  bool
	trimmed []uint64 // argument of Trim, or nil

	// Sending.
	ready            []span      // committed messages that are not yet published
	runEnds          []uint64    // the slot after each recent run of local messages; see mayPublish
	writes           []ringWrite // ranges of the local ring that the last step published
	selector         relaySelector
	tail             uint64 // total bytes published in the local ring
	releasedMessages uint64 // number of local messages whose ring space is released
	minPeerDelivered uint64 // minimum Delivered over all peers
	maxPeerDelivered uint64 // maximum Delivered over all peers; earlier messages are stable

	// Relaying.
	forwards []forward // shares that the last step queued for forwarding
	route    []Share   // scratch space for Route

	// Delivering.
	seq           Seq           // last delivered message
	timestamp     hlc.Timestamp // timestamp of message seq, or Config.After
	acked         Slot          // position just past the last received message
	logged        Seq           // last logged and applied message
	loggedTime    hlc.Timestamp // timestamp of message logged, or Config.After
	unpushedBytes int           // bytes of peers' rings released since Logged last forced a push
	unpushedMsgs  int           // peers' messages released since Logged last forced a push

	receipts uint64 // number of messages received from peers
	backlog  backlog

	// Persistence and time.
	minPeerPersisted Seq           // minimum Persisted over all peers
	wantedSeq        Seq           // maximum WantPersisted over all peers
	willWant         Seq           // the request of WillWantPersisted, until the next Step
	timeFrontier     hlc.Timestamp // last result of TimeFrontier
}

// New returns a Group for one view. The group's columns in the local row must still be zero. It
// returns errs.Invalid if cfg is invalid.
func New(cfg Config) (*Group, error) {
	cfg = cfg.withDefaults()
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	l := cfg.Table.Layout()
	g := &Group{
		cfg: cfg, table: cfg.Table, clock: cfg.Clock, members: make([]member, l.Members), self: int(cfg.Table.Self()),
		timestamp: cfg.After, loggedTime: cfg.After, timeFrontier: cfg.After,
		col: columns{
			tail:          l.Tail(),
			sent:          l.Sent(),
			delivered:     l.Delivered(),
			persisted:     l.Persisted(),
			frontier:      l.Frontier(),
			wantPersisted: l.WantPersisted(),
			wantFrontier:  l.WantFrontier(),
			wantDelivered: l.WantDelivered(),
		},
	}
	for i := range g.members {
		rank := ids.Rank(i)
		g.members[i] = member{rank: rank, ring: cfg.Rings[i], stamp: cfg.After, frontier: cfg.After, limit: none}
		g.col.received = append(g.col.received, l.Received(rank))
		g.col.forwarded = append(g.col.forwarded, l.Forwarded(rank))
	}
	g.outbox = Outbox{ring: cfg.Rings[g.self], limit: uint64(cfg.MaxInFlight)}
	g.clock.Observe(cfg.After)
	return g, nil
}

// validate returns an error that lists all problems with c, or nil.
func (c Config) validate() error {
	var problems []string
	addProblem := func(format string, args ...any) { problems = append(problems, fmt.Sprintf(format, args...)) }
	if c.Table == nil || c.Clock == nil {
		return errs.New(errs.Invalid, "multicast: Table and Clock are required")
	}
	if members := c.Table.Layout().Members; len(c.Rings) != members {
		addProblem("there are %d Rings for %d members", len(c.Rings), members)
	}
	for i, ring := range c.Rings {
		if n := len(ring); n < MinRing || n > maxRing || n&(n-1) != 0 {
			addProblem("Rings[%d] has %d bytes; sizes must be powers of two from %d to %d",
				i, n, MinRing, maxRing)
		}
	}
	if c.MaxInFlight < 0 || c.MaxQuiet < 0 || c.MaxBatch < 0 || c.MaxBatchBytes < 0 ||
		c.MaxAhead < 0 || c.After < 0 || c.RelayFrom < 0 {
		addProblem("MaxInFlight %d, MaxQuiet %d, MaxBatch %d, MaxBatchBytes %d, "+
			"MaxAhead %d, After %d and RelayFrom %d must not be negative",
			c.MaxInFlight, c.MaxQuiet, c.MaxBatch, c.MaxBatchBytes, c.MaxAhead, c.After, c.RelayFrom)
	}
	if problems != nil {
		return errs.New(errs.Invalid, "multicast: %s", strings.Join(problems, "; "))
	}
	return nil
}

// Outbox returns the Outbox through which this member sends messages.
func (g *Group) Outbox() *Outbox { return &g.outbox }

// Step makes all progress that snapshot s allows: it receives, publishes collected messages, sends
// nulls and delivers. now is the physical time. The effects may be empty and are valid until the
// next Step.
//
// Any error is a *MemberError and is permanent: later calls return it without receiving, publishing
// or delivering (M11).
func (g *Group) Step(s *sst.Snapshot, now hlc.Timestamp) (*Effects, error) {
	g.effects.Deliveries = g.effects.Deliveries[:0]
	g.effects.More = false
	g.writes = g.writes[:0]
	g.forwards = g.forwards[:0]
	for i := range g.members {
		g.members[i].arrived = g.members[i].q.complete
	}
	g.updatePersistence(s)
	if g.wedged || g.err != nil {
		return &g.effects, g.err
	}
	physical := now
	now = max(now, g.clock.Last())
	reference := g.referenceTime(now)
	for i := range g.members {
		m := &g.members[i]
		if i == g.self {
			continue
		}
		err := g.checkRow(s, m, reference)
		if err == nil {
			err = g.scanRing(s, m, reference)
		}
		if err == nil {
			err = g.receive(s, m)
		}
		if err != nil {
			return &g.effects, g.fail(m.rank, err)
		}
	}
	g.announceForwards()
	g.minPeerDelivered = none
	g.maxPeerDelivered = 0
	for i := range g.members {
		if i != g.self {
			delivered := s.Get(g.members[i].rank, g.col.delivered)
			g.minPeerDelivered = min(g.minPeerDelivered, delivered)
			g.maxPeerDelivered = max(g.maxPeerDelivered, delivered)
		}
	}
	g.free()
	g.publish(now)
	all := g.maybeFlush(physical)
	if budget := g.deliveryBudget(); budget > 0 {
		g.deliverStable(s, now, budget)
	}
	g.sendAcks(s, all)
	g.updateFrontiers(s, now)
	g.effects.More = g.effects.More || g.releasedMessages != g.outbox.releasedMessages || g.canFree() ||
		len(g.ready) > 0 && len(g.effects.Deliveries) > 0 // see mayPublish
	return &g.effects, nil
}

// referenceTime returns the time against which peers' timestamps are validated: the later of now
// and the highest frontier already accepted. A backward jump of the local clock thus does not make
// peers look faulty, even if they send only promises.
func (g *Group) referenceTime(now hlc.Timestamp) hlc.Timestamp {
	for i := range g.members {
		now = max(now, g.members[i].frontier)
	}
	return now
}

// fail stops the group and discards the step's pending writes. It attributes err to member m,
// unless err is already a *MemberError.
func (g *Group) fail(m ids.Rank, err error) error {
	var other *MemberError
	if !errors.As(err, &other) {
		other = &MemberError{Rank: m, Err: err}
	}
	g.err = other
	g.writes = g.writes[:0]
	g.forwards = g.forwards[:0]
	return g.err
}
