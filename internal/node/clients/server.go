package clients

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/api/clientlink"
	"dfs/internal/api/control"
	"dfs/internal/api/mountcall"
	"dfs/internal/identity"
	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/landmark"
	"dfs/internal/leaf/ration"
	"dfs/internal/linux/clock"
	"dfs/shards/registry"
)

// Backend is the rest of the node. Its methods must be safe for concurrent use.
type Backend interface {
	// Accept returns the gateway for one connection of a mount. send does not block.
	Accept(client ids.NodeID, incarnation, mount uint32, grant clientlink.Grant, send func(*buffers.Ref)) Gateway
	// Fence returns once no later operation of a mount can take effect.
	Fence(ctx context.Context, holder ids.NodeID, incarnation uint32) error
	// ReleaseLocks durably releases the locks and leases of a client's mounts up to incarnation.
	ReleaseLocks(ctx context.Context, client ids.NodeID, incarnation uint32) error
	// View returns what this node knows about the nodes, without blocking.
	View() View
	// Overview describes the cluster as this node sees it.
	Overview(ctx context.Context) (*control.Overview, error)
	// Watch reads the change feed. Unless root is 0, it returns only events below that directory.
	Watch(ctx context.Context, req mountcall.WatchRequest, root ids.Ino) (mountcall.WatchReply, error)
	// NewToken returns a client token that is not recorded yet.
	NewToken(lifetime time.Duration) (identity.Token, error)
	// Confine returns the grant for a directory, given its path below the root of another grant. The directory is
	// then durable. Confine fails with errs.NotFound or errs.NotDirectory.
	Confine(ctx context.Context, within clientlink.Grant, path string) (clientlink.Grant, error)
	// RefreshRoutes brings Placement up to date with the registry.
	RefreshRoutes(ctx context.Context) error
	// Placement returns the body of a clientlink.KindPlacement frame, or nil if it is not known
	// yet, and a channel that is closed when the routes change. It does not block.
	Placement() (body []byte, changed <-chan struct{})
}

// History is the node's replica of the root group. Its methods are those of shards.Node.
type History interface {
	Born() hlc.Timestamp
	Landmark() landmark.Landmark
	Lacks(landmark.Landmark) bool
}

// A Gateway serves the router messages of one connection.
type Gateway interface {
	Handle(msg []byte) error // an error closes the connection
	Close()
}

// View describes the nodes of the cluster.
type View struct {
	Serving bool                  // this node is part of a quorum
	InView  []ids.NodeID          // the members of the view; the first is the leader
	Nodes   []identity.Peer       // all configured nodes
	Members []ids.NodeID          // the nodes that may have files open, ascending
	Silent  map[ids.NodeID]uint32 // the last incarnation of each node whose locks may be revoked
	// Recovering means that history does not show yet what dfs node recover has lost. No client is served then.
	Recovering bool
}

// Config configures a Server. All fields are required.
type Config struct {
	Self     ids.NodeID
	Cluster  string
	Trust    func() identity.Trust // returns zero on a standalone node
	Shards   int
	MaxSkew  time.Duration
	Registry *registry.Client
	Root     History
	Backend  Backend
	Clock    func() time.Time
	Logger   *slog.Logger

	// Format returns the active format, as far as the node knows. Promised returns the format in the node's
	// identity, which decides whether a client is too old: a node that has just started knows only that format.
	Format, Promised func() dataformat.Format

	ClockReport func(serving bool) clock.Report
	// Lookup returns the present value of one key in the registry, at far less cost than Registry.Refresh.
	Lookup func(ctx context.Context, key string) ([]byte, error)
	// ServeProgram serves the connection of a program until that or ctx ends.
	ServeProgram func(ctx context.Context, p Program)
}

// A Server serves the clients that connect to one node. It is safe for concurrent use.
type Server struct {
	cfg       Config
	cached    atomic.Pointer[roll]
	rollback  atomic.Pointer[rollbackReport] // the latest, or nil
	greetings chan struct{}                  // semaphore of size maxGreetings
	strangers chan struct{}                  // semaphore of size maxStrangers
	turn      chan struct{}                  // semaphore of size 1; see lacksLandmark
	wake      chan struct{}                  // makes Run update the connections; capacity 1
	serving   sync.WaitGroup
	requests  ration.Pool[payer] // see charge

	mu       sync.Mutex
	conns    map[ids.NodeID]*conn         // at most one for each client; nil after Run
	programs map[*conn]bool               // the connections of programs
	silence  map[ids.NodeID]time.Duration // of the clients that this node must expire
	busy     map[ids.NodeID]bool          // clients whose record is being written; see write
	unserved time.Duration                // for how long this node has had no quorum

	buildReported map[ids.NodeID]time.Time // by program, for buildReportPeriod; see buildIsDueLocked
}

// New returns a Server. The caller must call Run.
func New(cfg Config) *Server {
	return &Server{
		cfg: cfg, greetings: make(chan struct{}, maxGreetings), wake: make(chan struct{}, 1),
		conns: map[ids.NodeID]*conn{}, programs: map[*conn]bool{}, busy: map[ids.NodeID]bool{},
		requests:  ration.Pool[payer]{Lifetime: requestLifetime},
		strangers: make(chan struct{}, maxStrangers), turn: make(chan struct{}, 1),
		buildReported: map[ids.NodeID]time.Time{},
	}
}

// Disconnect closes the connections of all clients, which then connect again.
func (s *Server) Disconnect(reason error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.conns {
		c.Close(reason)
	}
	s.closeProgramsLocked(reason)
}

// roll returns the client records of the registry's latest snapshot.
func (s *Server) roll() *roll {
	snapshot, changed := s.cfg.Registry.Snapshot()
	l := s.cached.Load()
	if l == nil || l.changed != changed {
		l = newRoll(snapshot, changed)
		s.cached.Store(l)
	}
	return l
}

// Members returns the IDs of the mounted clients in ascending order. The caller must not modify
// the result.
func (s *Server) Members() []ids.NodeID { return s.roll().members }

// Attached is like Members, and includes the expired clients that may continue.
func (s *Server) Attached() []ids.NodeID { return s.roll().attached }

// Silent reports whether id is a client whose locks may be revoked.
func (s *Server) Silent(id ids.NodeID) bool {
	l := s.roll()
	r := l.records[id]
	return id.IsClient() && id <= l.last && (r == nil || !r.live())
}

// Clients lists all clients. It waits for a quorum.
func (s *Server) Clients(ctx context.Context) ([]control.Client, error) {
	_, err := s.cfg.Registry.Refresh(ctx)
	return s.roll().describe(), err
}

// Behind lists the clients that have not connected under the present authority yet, as far as this node
// knows.
func (s *Server) Behind() (all []control.Client) {
	l := s.roll()
	generation := s.cfg.Trust().Generation
	for _, c := range l.describe() {
		if r := l.records[ids.ClientID(c.Number)]; !r.Revoked && r.Generation < generation {
			all = append(all, c)
		}
	}
	return all
}

// Versions says what the clients that are not revoked have run last, as far as this node knows.
func (s *Server) Versions() (all []control.ClientVersion) {
	l := s.roll()
	for _, c := range l.describe() {
		if r := l.records[ids.ClientID(c.Number)]; !r.Revoked {
			all = append(all, control.ClientVersion{Number: c.Number, Name: c.Name, State: c.State, Build: r.Build})
		}
	}
	return all
}

// Status lists the clients that are mounted or expired, as far as this node knows.
func (s *Server) Status() []control.Client {
	all := slices.DeleteFunc(s.roll().describe(), func(c control.Client) bool {
		return c.State != control.ClientMounted && c.State != control.ClientExpired
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range all {
		if c := s.conns[ids.ClientID(all[i].Number)]; c != nil && c.home {
			all[i].Losses = c.losses
		}
	}
	return all
}

// rollbackReportLifetime is for how long a node shows that a client has noticed a rollback.
const rollbackReportLifetime = time.Hour

// A rollbackReport says that a valid client has presented a landmark which the root group lacks.
type rollbackReport struct {
	client ids.NodeID
	at     time.Time
}

// RollbackWitness returns the client that has last told this node of a rollback of the cluster, if one has within
// the past hour. That is no proof, because a modified client can make up a landmark.
func (s *Server) RollbackWitness() (client ids.NodeID, ok bool) {
	r := s.rollback.Load()
	if r == nil || s.cfg.Clock().Sub(r.at) >= rollbackReportLifetime {
		return 0, false
	}
	return r.client, true
}
