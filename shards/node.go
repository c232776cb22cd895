package shards

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/errs"
	"dfs/internal/fabric"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/index"
	"dfs/internal/retention"
	"dfs/internal/sched"
	"dfs/multicast"
	"dfs/shards/statemachine"
	"dfs/sst"
	"dfs/versionlog"
	"dfs/versionlog/record"
	"dfs/views"
)

// Config is what a Node is made of. The owner opened the log and the index; the Node does not close them.
type Config struct {
	Machine StateMachine // the replicated application; the same on every node

	Self   views.Member
	Nodes  []views.Peer // the configured nodes of the cluster; a persisted view knows better
	Shards int          // data shards, at least 1; the same at every member, for ever
	// Replicas is how many nodes keep the data of a shard, the same at every member, for ever; 0 means DefaultReplicas.
	Replicas int
	Log      Log
	Index    *index.Index
	Durable  views.PersistentState // what SaveState saved last
	Floor    hlc.Timestamp         // what SaveFloor saved last
	LogLost  bool                  // the log that belonged to Durable is gone; so until this node is in a view again
	// NoOpenFiles promises that no program has a file open on this node before it enters a view.
	NoOpenFiles bool

	SaveState func(views.PersistentState) error // persist before returning
	SaveFloor func(hlc.Timestamp) error         // survive the end of the process; may be nil
	OnView    func(views.View)                  // a view was installed; called by whoever steps, must not block; may be nil
	OnNodes   func([]views.Peer)                // these belong to the cluster by now, says a view without this node; called like OnView
	Physical  func() hlc.Timestamp              // the wall clock
	Monotonic func() time.Duration              // a clock that nobody sets; nil: that of the Go runtime
	Work      func(fn func())                   // have fn run soon, beside the steps; nil: by goroutines
	GiveWay   func()                            // let others on this machine run first; nil: they have to wait
	Sync      func()                            // have Log.Sync called soon, then Synced; nil: Run does it
	Disk      func() Disk                       // the local disk; called often, by any goroutine; nil: unlimited
	Logger    *slog.Logger

	Relay     Relay // the way of large messages; "" means that the faster one is found out
	RelayFrom int   // bytes of data that make a message large; 0 means 128 KiB

	RingBytes int           // each member's ring at each other, a power of two; 0 means 16 MiB
	Heartbeat time.Duration // at least so often the row is pushed; 0 means 250 ms
	SyncAfter time.Duration // what nobody waits for is persisted after this; 0 means 50 ms
	// SuspectAfter is how long a peer may be silent, as long as this node itself is not held up, before it is taken to
	// be gone; 0 means 2 s. LeaseFor is how long after a sign of life that the others have answered this node may
	// answer reads of the present; 0 means a quarter of SuspectAfter, but two heartbeats at least.
	SuspectAfter time.Duration
	LeaseFor     time.Duration
	Soft         time.Duration // when no view is open for so long, calls fail until there is one; 0: they wait
	Grace        time.Duration // a start waits so long for nodes that it can do without; 0 means 1 s
	MaxSkew      time.Duration // how far the clocks of two nodes may be apart; 0 means 500 ms
	// CatchUp is for how long the order is kept for nodes that are away; 0 means a week. Who comes back later gets a copy of the
	// state, for which NewCopy makes an empty place. Of what is not kept no index can be made again, so Checkpoint makes a durable
	// copy of the present one before, and keep has it take the place of the last copy; it has nothing after upTo. It returns nil if
	// there cannot be a copy now. All are called beside the steps.
	CatchUp    time.Duration
	NewCopy    func() (Copy, error)
	Checkpoint func() (keep func(upTo ids.Version) error, err error)
}

// StateMachine is the application that a Node replicates.
type StateMachine = statemachine.Machine

// Relay says whether those who get the data of a large message pass it on to each other.
type Relay = multicast.Relay

// Log is what a Node needs of the versioned log; *versionlog.Log is one.
type Log interface {
	Append(recs []record.Record) ([]versionlog.LSN, error)
	Settle() error
	Hurry(from versionlog.LSN)
	Sync() (versionlog.LSN, error)
	Reserve() error
	Reserved() bool
	End() versionlog.LSN
	Scan(from versionlog.LSN, fn func(versionlog.LSN, record.Record) error) error
	ReadData(lsn versionlog.LSN, off int, p []byte) error
	Head(lsn versionlog.LSN) (record.Record, error)
	Record(lsn versionlog.LSN) (record.Record, error)
	Heads(from versionlog.LSN, fn func(versionlog.LSN, record.Record) error) error
	Find(v ids.Version) (versionlog.LSN, error)
	Repair(lsn versionlog.LSN, rec record.Record) error
	Gap(lsn versionlog.LSN) (versionlog.Gap, error)
	Mend(g versionlog.Gap, ops []record.Record, copies map[versionlog.LSN]record.Record) error
	Locate(v ids.Version) (versionlog.LSN, ids.Version)
	Packable(upTo ids.Version) []uint64
	Pack(number uint64, how versionlog.Packing) (freed int64, settled bool, err error)
	Weigh(number uint64, how versionlog.Packing) (versionlog.Weight, error)
	HeadBytes(number uint64) int64
	Active() uint64
	Seal(number uint64) error
	Positions(number uint64) (from, to versionlog.LSN)
	Ended(number uint64) hlc.Timestamp
	Whole() (from versionlog.LSN, after ids.Version)
	Export() (*versionlog.Export, error)
	FindVersion(v ids.Version, of func(ids.Subgroup) bool) (hlc.Timestamp, bool, error)
}

func (c Config) withDefaults() Config {
	if c.Replicas == 0 {
		c.Replicas = DefaultReplicas
	}
	if c.RingBytes == 0 {
		c.RingBytes = 16 << 20
	}
	if c.Heartbeat == 0 {
		c.Heartbeat = 250 * time.Millisecond
	}
	if c.SyncAfter == 0 {
		c.SyncAfter = 50 * time.Millisecond
	}
	if c.SuspectAfter == 0 {
		c.SuspectAfter = 2 * time.Second
	}
	if c.LeaseFor == 0 {
		c.LeaseFor = max(c.SuspectAfter/4, 2*c.Heartbeat)
	}
	if c.Grace == 0 {
		c.Grace = time.Second
	}
	if c.MaxSkew == 0 {
		c.MaxSkew = 500 * time.Millisecond
	}
	if c.CatchUp == 0 {
		c.CatchUp = 7 * 24 * time.Hour
	}
	if c.Monotonic == nil {
		start := time.Now()
		c.Monotonic = func() time.Duration { return time.Since(start) }
	}
	if c.OnView == nil {
		c.OnView = func(views.View) {}
	}
	if c.OnNodes == nil {
		c.OnNodes = func([]views.Peer) {}
	}
	if c.SaveFloor == nil {
		c.SaveFloor = func(hlc.Timestamp) error { return nil }
	}
	if c.GiveWay == nil {
		c.GiveWay = func() {}
	}
	if c.Disk == nil {
		c.Disk = func() Disk { return unlimited }
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return c
}

// Node hosts the replicas of one node. Step does all of its work; Run calls Step when something
// happened. Every other exported method may be called by any goroutine.
type Node struct {
	cfg     Config
	log     *slog.Logger
	bell    *fabric.Doorbell
	pulse   *time.Timer // rings when Step is due; nil without Run
	alarm   *time.Timer // rings when something has waited for a sync long enough; nil without Run
	opener  *time.Timer // rings when a view may open; nil without Run
	settler *time.Timer // rings when something has been patient long enough; nil without Run
	fatal   chan error

	acked []atomic.Uint64 // by subgroup: beyond the last of its operations that this node acknowledged (order.acked)

	// Owned by Step.
	fab          fabric.Fabric
	core         *views.Core
	clock        hlc.Clock
	unset        hlc.Timestamp // the wall clock when Monotonic was 0, as long as nobody sets it
	view         *activeView
	orders       []*order
	origins      map[ids.NodeID]origin
	savedOrigins int // how many of them the index knows
	subs         []SubgroupStatus
	fetching     *fetch
	cut          *CutError      // the log is to end there before the next view is installed; nil: where it does
	source       ids.NodeID     // that sent a piece of its log last
	asked        []fetchRequest // to be answered when the log here is complete
	served       map[ids.NodeID]fetchPlace
	sending      map[ids.NodeID]*sending // the state, to others
	sent         []*sending              // those that are over; there are few in a life
	copying      *copying                // the state of another node is being got
	leaving      *copying                // it was, and what that had opened is not closed yet
	copyNumber   uint64                  // of the last attempt
	copyAfter    time.Duration           // the next one is not to begin before
	repairs      map[ids.Version]*repairs
	mends        []*mending
	peers        peers
	opening      bool          // all members have installed the view; it is opened when the leases on the last one are over
	lastOpen     time.Duration // when a view was seen to be open last
	full         bool          // the own disk has no room for new data
	absence      absence
	whole        bool          // all data that the view's layouts give this node is here, durably
	changes      []*Change     // Reconfigure waits for them
	events       []event       // being handled
	beat         hlc.Timestamp // the last heartbeat
	syncing      bool          // a sync was asked for and has not ended
	hot          time.Duration // of Monotonic: until then every delivery is synced at once: someone is calling fsync
	asking       time.Duration // until then someone here is
	applied      appliedMark
	homes        homes         // of data, by the layouts of the last view
	aims         homes         // of data, by those of the view that this node fetches for
	lacks        []lack        // by subgroup
	written      []ids.Version // by subgroup: no operation behind that has data of it
	missing      []lack        // of what is not counted in lacks: nobody had it
	fill         *filling      // what is lacking is being got
	fillNumber   uint64        // of the last request for it
	fillWait     time.Duration // for the answer to that, if it is more than usual
	filledEnd    versionlog.LSN
	durable      versionlog.LSN // of the log
	wantWhole    bool           // a sync will tell whether this node is whole
	reads        []*unitRead    // being answered by others
	readNumber   uint64
	toldAwaited  time.Duration // when the log said last that reads wait for nodes
	toldBehind   bool          // the log says that this node catches up
	onApply      []func(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte)
	onAck        func(sub ids.Subgroup, op []byte)
	pins         func() retention.Pins // see OnSweep

	settled    map[uint64]*settledSegment // segments that were packed as far as it is worth it; Sweep's
	truncation truncation
	base       base                   // Sweep's
	fetched    atomic.Pointer[moment] // see noteFetched
	exports    atomic.Int32           // how many copies of the state others are getting

	patient   bool         // something lies here undelivered, for nobody seems to wait for it
	settling  atomic.Bool  // settler runs
	attentive atomic.Int32 // how many wait for what others do
	reserving atomic.Bool  // the log's next segment is being made

	disks   disks
	units   units
	workers workers

	failed     atomic.Pointer[error]
	volume     atomic.Int64                 // see AppliedBytes
	bornAt     atomic.Int64                 // applied.born, for others
	lease      atomic.Int64                 // of Monotonic: until then the present may be read here
	ending     atomic.Bool                  // the view is wedged: nothing is vouched for any more
	reading    atomic.Bool                  // it was, since the last heartbeat
	configured atomic.Pointer[[]views.Peer] // of the last view
	woken      atomic.Bool                  // goroutines that waited
	low        atomic.Bool                  // another member's disk has no room for new data

	// mu guards what the methods for other goroutines share with Step. Nothing else is locked while
	// it is held.
	mu       sync.Mutex
	inbox    []event
	building int           // reservations being filled
	built    *sync.Cond    // building became 0
	room     chan struct{} // closed and replaced when there may be room, a view, or the end
	closed   bool
	gone     chan struct{} // closed with it
	hopeless bool          // no view was open for Config.Soft
	waiters  []*waiter
	held     []heldAnswer
	due      []func()      // to be called without mu
	floor    hlc.Timestamp // moments up to here may have been answered about
	members  []ids.NodeID  // of the view that was open last
	headway  headway
}

// activeView is the view that this node is in.
type activeView struct {
	views.View
	rank   ids.Rank
	table  *sst.Table
	snap   *sst.Snapshot
	homes  homes             // of data, by the configured and by the settled nodes
	open   bool              // every member has its regions registered
	trim   bool              // the trim was delivered
	unsure bool              // see views.Effect
	sent   [64]time.Duration // when the own heartbeats were sent, by number modulo 64
	heard  []uint64          // the last heartbeat of each member that was seen
	reads  []int             // of each, how many in a row said that the present is read there

	compared bool // see comparePasts
}

func (v *activeView) memberIDs() (nodes []ids.NodeID) {
	for _, m := range v.Members {
		nodes = append(nodes, m.Node)
	}
	return nodes
}

// event is something that happened outside of Step.
type event struct {
	kind eventKind
	peer ids.NodeID
	msg  []byte
	lsn  versionlog.LSN
	err  error

	status  chan<- Status
	change  *Change
	repair  *repair
	version ids.Version
	unit    *unitRead
	fill    *filling
	mending *mending
	found   found
	place   *fetchPlace
	given   int // bytes of the log here, with msg
	copy    *copying
	rows    [][]byte
	segment uint64
	done    chan struct{}
}

type eventKind int

const (
	peerUp eventKind = iota
	peerDown
	peerMessage
	logSynced
	statusAsked
	changeAsked
	repairAsked
	readAsked
	lackFound
	answerMade
	rowsFound
	sealAsked
	repairMade
	mendAsked
	gapMended
	pieceTaken
	copyLeft
	missingWanted
)

// New recovers the state from the log and returns a node that knows no peers yet: give Events to a
// fabric, then call Start.
func New(cfg Config) (*Node, error) {
	n := &Node{
		cfg: cfg.withDefaults(), bell: fabric.NewDoorbell(), fatal: make(chan error, 1),
		room: make(chan struct{}), gone: make(chan struct{}), origins: map[ids.NodeID]origin{}, served: map[ids.NodeID]fetchPlace{}, sending: map[ids.NodeID]*sending{},
		repairs: map[ids.Version]*repairs{}, settled: map[uint64]*settledSegment{},
	}
	n.subs, n.acked = make([]SubgroupStatus, n.cfg.Shards+1), make([]atomic.Uint64, n.cfg.Shards+1)
	n.built = sync.NewCond(&n.mu)
	n.configured.Store(&n.cfg.Nodes)
	if nodes := cfg.Durable.View.Nodes; nodes != nil {
		n.configured.Store(&nodes)
	}
	n.log = n.cfg.Logger
	n.disks.reports = map[ids.NodeID]diskReport{}
	n.noteDisk(n.cfg.Self.Node, diskReport{Disk: n.cfg.Disk()})
	// So that an answer to an earlier life, which a source may send over the next link, is none to this one.
	n.readNumber = uint64(n.cfg.Self.Incarnation) << 32
	n.fillNumber, n.copyNumber = n.readNumber, n.readNumber
	n.peers = newPeers(n.cfg.Monotonic())
	n.unset = n.cfg.Physical() - hlc.Timestamp(n.cfg.Monotonic())
	layout := NewLayout(n.cfg.Shards)
	for g, l := range layout.Groups {
		n.orders = append(n.orders, n.newOrder(ids.Group(g), l))
	}
	n.clock.Observe(n.cfg.Floor)
	n.floor = n.cfg.Floor
	if n.cfg.Work == nil {
		n.cfg.Work = n.workers.do
	}
	n.homes = newHomes(cfg.Durable.View.Placements(), n.cfg.Shards, n.cfg.Replicas)
	if err := n.recover(); err != nil {
		return nil, err
	}
	n.whole = cfg.Durable.View.ID > 0 && !n.lacksAny(&n.homes)
	n.core = views.New(views.Config{
		Self: n.cfg.Self, Nodes: n.cfg.Nodes, State: n.cfg.Durable, LogStatus: n.ends, Grace: n.cfg.Grace, MaxSkew: n.cfg.MaxSkew,
		ReplicasOf: n.keepers, CompleteUpTo: n.fullUpTo, LastWritten: func() []ids.Version { return n.written[1:] },
	})
	return n, nil
}

// Events is what the fabric of this node must call.
func (n *Node) Events() fabric.Events {
	return fabric.Events{
		Up:      func(p ids.NodeID) { n.post(event{kind: peerUp, peer: p}) },
		Down:    func(p ids.NodeID, err error) { n.post(event{kind: peerDown, peer: p, err: err}) },
		Message: func(p ids.NodeID, msg []byte) { n.post(event{kind: peerMessage, peer: p, msg: msg}) },
		Wake:    n.notify,
		Drained: n.attend,
	}
}

// stepsAtHand is how often a goroutine that is not the node's own steps in one go.
const stepsAtHand = 2

// Start begins to look for the first view over the fabric.
func (n *Node) Start(f fabric.Fabric) {
	n.fab = f
	for _, o := range n.orders {
		o.newRings(len(n.cfg.Nodes), n.cfg.RingBytes) // so much at once has garbage collected, for which the first view would wait
	}
	n.carryOut(n.core.Start(n.cfg.Monotonic()))
	n.fab.Flush()
	n.notify()
}

// Synced says that a sync of the log ended: everything below lsn is durable, or err.
func (n *Node) Synced(lsn versionlog.LSN, err error) {
	n.post(event{kind: logSynced, lsn: lsn, err: err})
}

func (n *Node) post(e event) {
	n.enqueue(e)
	n.notify()
}

func (n *Node) enqueue(e event) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.inbox = append(n.inbox, e)
}

// Woken reports whether something happened since it was asked last, so that Step has work: for those who call
// Step themselves. Step is also due when Due has passed.
func (n *Node) Woken() bool { return n.bell.Rung() }

// notify says that there is something for Step to do.
func (n *Node) notify() { n.bell.Ring() }

// attend does what is to be done if nobody else is at it. It is for goroutines that would only wait for it: to wake another one
// costs more than a step.
func (n *Node) attend() {
	n.bell.RingAndRun(n.Step, stepsAtHand)
	n.makeWay()
}

// Run has the node stepped until ctx ends or it fails, and returns nil in the first case. Most steps are taken by
// the goroutines of the fabric and of callers; Run takes what they leave, and the heartbeat. Nobody steps
// before it is called or after it returned.
func (n *Node) Run(ctx context.Context) error {
	endSyncing := func() {}
	if n.cfg.Sync == nil {
		var err error
		if endSyncing, err = n.beginSyncing(); err != nil {
			n.Close()
			return err
		}
	}
	defer func() {
		endSyncing()
		n.workers.end()
		n.endTransfers()
		n.Close()
	}()
	n.pulse = time.AfterFunc(n.cfg.Heartbeat/2, n.notify)
	defer n.pulse.Stop()
	n.alarm = time.AfterFunc(n.cfg.SyncAfter, n.notify)
	defer n.alarm.Stop()
	n.opener = time.AfterFunc(n.cfg.Heartbeat, n.notify)
	defer n.opener.Stop()
	n.settler = time.AfterFunc(multicast.MaxDeliveryDelay, func() {
		n.settling.Store(false)
		n.notify()
	})
	defer n.settler.Stop()
	n.bell.Run(n.Step)
	for {
		select {
		case <-ctx.Done():
			n.bell.Stop()
			n.goodbye()
			return nil
		case err := <-n.fatal:
			n.bell.Stop()
			return err
		case <-n.bell.Handoff():
			n.bell.Run(n.Step)
		}
	}
}

// beginSyncing has the log synced beside the steps when they ask for it, until end is called.
func (n *Node) beginSyncing() (end func(), err error) {
	bell, err := sched.NewBell()
	if err != nil {
		return nil, err
	}
	n.cfg.Sync = bell.Ring
	var ending atomic.Bool
	var syncer sync.WaitGroup
	syncer.Go(func() {
		defer sched.Reserve(1)()
		var turns sched.Rescheduler
		for bell.Wait(); !ending.Load(); bell.Wait() {
			lsn, err := n.cfg.Log.Sync()
			n.enqueue(event{kind: logSynced, lsn: lsn, err: err})
			n.attend()
			turns.MaybeYield()
		}
	})
	return func() {
		ending.Store(true)
		bell.Ring()
		syncer.Wait()
		_ = bell.Close()
	}, nil
}

// Close ends all waiting: nothing is submitted any more.
func (n *Node) Close() {
	defer n.callBack()
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.closed {
		return
	}
	n.closed = true
	gone := errs.New(errs.Unavailable, "the node was stopped")
	for _, o := range n.orders {
		for call := range o.calls.all() {
			n.finishLocked(call, Result{}, gone)
		}
		o.calls = queue[*Call]{}
	}
	for _, h := range n.held { // it has happened, and whoever reads at a node that was left out cannot ask here any more
		n.finishLocked(h.call, h.result, nil)
	}
	for _, w := range n.waiters {
		n.endLocked(w, gone)
	}
	n.waiters = nil
	close(n.room)
	close(n.gone)
}

// fail stops this replica: it must not acknowledge anything any more.
func (n *Node) fail(err error) {
	var cut *CutError
	var copied *CopiedError
	if errors.As(err, &cut) || errors.As(err, &copied) {
		n.Abandon(err)
	} else if n.failed.CompareAndSwap(nil, &err) {
		n.log.Error("this replica stops", "err", err)
		n.fatal <- err
	}
}

// Abandon stops this replica, which is to start anew. A function that OnApply was given may call it: then nothing that was under way is
// sent again.
func (n *Node) Abandon(why error) {
	if n.failed.CompareAndSwap(nil, &why) {
		n.log.Warn("this replica starts anew", "why", why)
		n.fatal <- why
	}
}

// Err returns why this replica stopped, or nil.
func (n *Node) Err() error {
	if e := n.failed.Load(); e != nil {
		return *e
	}
	return nil
}

// OnApply has fn called with each operation in the order of delivery, from the goroutine that steps: fn
// must not block. The state shows then what the operation did, and no read that must see it was answered
// before. Call it before Start.
func (n *Node) OnApply(fn func(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte)) {
	n.onApply = append(n.onApply, fn)
}
