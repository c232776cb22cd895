package guard

import (
	"cmp"
	"context"
	"sync"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
	"dfs/shards/gateway"
	"dfs/shards/group"
)

// State is the node's access to all subgroups, in production its router.Router.
type State interface {
	Applied(ctx index.Scope, sub ids.Subgroup) index.Reader
	ReadLatest(ctx index.Scope, sub ids.Subgroup) (index.Reader, error)
	ReadAt(ctx index.Scope, sub ids.Subgroup, t hlc.Timestamp) (index.Reader, error)
	History(ctx index.Scope, sub ids.Subgroup, key []byte, fn func(since hlc.Timestamp, value []byte, deleted bool) bool)
	// Outage returns for how long the group of a subgroup has been unavailable.
	Outage(sub ids.Subgroup) (time.Duration, error)
}

// Config describes a client's grant and the node that enforces it.
type Config struct {
	Client      ids.NodeID
	Incarnation uint32
	Mount       uint32 // the incarnation that made the mount; 0 means Incarnation
	ReadOnly    bool
	Root        ids.Ino // 0 or ids.RootIno for the whole filesystem
	Manager     bool    // see clientlink.Grant
	Tenant      bool    // likewise
	NoLeases    bool    // refuse leases, so that the client cannot delay others
	WriteBack   bool    // allow exclusive leases

	State  State
	Shards int // number of data shards
	// Format is router.Router.Format.
	Format func() dataformat.Format
	// GroupDown reports whether any group lacks a quorum. It does not block.
	GroupDown func() bool
	// Stalled is router.Router.Stalled.
	Stalled func(context.Context) []ids.Subgroup
	// Fence stops the later operations of a lock holder. It fails with
	// errs.NotPermitted unless the holder is silent.
	Fence func(ctx context.Context, holder ids.NodeID, incarnation uint32) error
	// Now returns the wall clock, and MaxSkew by how much that of another node may be ahead.
	Now     func() time.Time
	MaxSkew time.Duration

	Scheduler *tasks.Scheduler // nil for the Go runtime
}

// A Guard is the gateway.Guard of one client connection.
type Guard struct {
	cfg      Config
	confined bool

	linked  cache[ids.Ino, link]              // the link through which a file was last reached
	until   cache[ids.Ino, hlc.Timestamp]     // the latest past timestamp at which an inode was found reachable
	credit  cache[ids.Quota, int64]           // bytes that may be written before a quota is checked again
	recalls cache[namespace.Blocker, instant] // when the guard first saw a recall that the client waits for

	fileRecalls cache[namespace.FileRecall, instant] // like recalls
	chunkCredit cache[ids.Quota, int64]              // like credit, for the reservations of chunks
	chunks      cache[fileChunk, int64]              // the size that the home shard is known to have recorded

	mu         sync.Mutex
	lockCredit int // lock requests before the client's locks are counted again
}

var _ gateway.Guard = (*Guard)(nil)

// New returns the Guard for a connection.
func New(cfg Config) *Guard { return &Guard{cfg: cfg, confined: cfg.Root > ids.RootIno} }

// Incarnation implements gateway.Guard.
func (g *Guard) Incarnation() uint32 { return g.cfg.Incarnation }

// Mount implements gateway.Guard.
func (g *Guard) Mount() uint32 { return cmp.Or(g.cfg.Mount, g.cfg.Incarnation) }

var (
	errForbidden = errs.New(errs.AccessDenied, "clients may not do this")
	errReadOnly  = errs.New(errs.ReadOnly, "the client is read-only")
	// errUnreachable does not tell whether the inode exists. NFS also reports ESTALE for a file
	// outside of the export.
	errUnreachable = errs.New(errs.Stale, "the inode does not exist or is outside of the client's directory")
)

// Check implements gateway.Guard.
func (g *Guard) Check(ctx context.Context, q gateway.Request) (gateway.Permit, error) {
	if err := g.awaitClock(ctx, q.Clock); err != nil || q.Access == gateway.AccessBarrier {
		return gateway.Permit{}, err
	}
	c := &check{Guard: g, ctx: index.NewScope(ctx), steps: maxSteps}
	c.now = c.newView(g.cfg.State.Applied(c.ctx, ids.Namespace), true)
	permit, err := c.decide(q)
	if kind := errs.KindOf(err); kind == errs.Stale || kind == errs.OverQuota {
		if err = c.refresh(); err == nil {
			permit, err = c.decide(q)
		}
	}
	if filter := permit.Filter; filter != nil {
		permit.Filter = func(row group.Row) (bool, error) {
			shown, err := filter(row)
			return shown, c.outcome(err)
		}
	}
	return permit, c.outcome(err)
}

// outcome returns the error of a decision. One that rests on a failed read neither admits nor refuses.
func (c *check) outcome(err error) error {
	if failed := c.ctx.ReadErr(); failed != nil {
		return unavailable(failed)
	}
	if c.steps <= 0 && errs.KindOf(err) == errs.Stale { // the client would take that for the end of the rows
		return errs.New(errs.TooLarge, "the request takes more than %d steps to authorize", maxSteps)
	}
	return err
}

// unavailable turns an error of the node into one that makes the client try again.
func unavailable(err error) error {
	return errs.Wrap(errs.Unavailable, err, "authorize a request")
}

// maxClockWait is the longest wait for the wall clock to reach a client's.
const maxClockWait = 5 * time.Second

// awaitClock keeps a client from moving the timestamps of a group into the future. It waits instead
// of refusing, because an honest client may have learned its clock from another node.
func (g *Guard) awaitClock(ctx context.Context, clock hlc.Timestamp) error {
	ahead := time.Duration(clock-hlc.FromTime(g.cfg.Now())) - g.cfg.MaxSkew
	if ahead <= 0 {
		return nil
	}
	if ahead > maxClockWait {
		return errs.New(errs.Unavailable, "the client's clock is %v too far ahead", ahead)
	}
	if g.cfg.Scheduler.Sleep(ctx, ahead) != nil {
		return unavailable(ctx.Err())
	}
	return nil
}

// A check is the authorization of one request.
type check struct {
	*Guard
	ctx   index.Scope
	now   *view // the newest namespace
	fresh bool  // now comes from a linearizable read
	steps int   // rows that the check may still examine (GD7)

	groupStalls *bool // the result of Config.Stalled, once it has been called
}

// refresh prepares a second decision, which is final.
func (c *check) refresh() error {
	names, err := c.cfg.State.ReadLatest(c.ctx, ids.Namespace)
	if err != nil {
		return unavailable(err)
	}
	c.now = c.newView(names, true)
	c.fresh = true
	c.steps = maxSteps
	return nil
}

// decide fails with errs.Stale or errs.OverQuota if a fresh state might change the outcome.
func (c *check) decide(q gateway.Request) (permit gateway.Permit, err error) {
	switch {
	case q.Access == gateway.AccessQuery:
		err = c.query(q)
	case q.Access == gateway.AccessCall:
		err = c.call(q)
	case q.Access != gateway.AccessSubmit:
		permit.Filter, err = c.read(q)
	case !c.mayAuthor(q):
		err = errForbidden
	case q.Sub == ids.Namespace:
		permit.Op, err = c.namespaceOp(q.Op)
		permit.Op = namespace.WithAuthor(permit.Op, namespace.AuthorOf(q.Op))
	default:
		permit.Op, err = c.dataOp(q)
	}
	return permit, err
}

// mayAuthor reports whether an operation names no other author than the client (GD1).
func (c *check) mayAuthor(q gateway.Request) bool {
	authorOf := contents.AuthorOf
	if q.Sub == ids.Namespace {
		authorOf = namespace.AuthorOf
	}
	node := authorOf(q.Op).Node
	return node == 0 || node == c.cfg.Client
}

// An instant is a reading of the monotonic clock. The zero value stands for never.
type instant struct {
	at    time.Duration
	valid bool
}

func (g *Guard) instant() instant { return instant{g.cfg.Scheduler.Now(), true} }

// since returns the time that has passed since an instant, or 0 for never.
func (g *Guard) since(i instant) time.Duration {
	if !i.valid {
		return 0
	}
	return g.cfg.Scheduler.Now() - i.at
}

// cacheEntries bounds each cache of a connection.
const cacheEntries = 1 << 13

// A cache is a map that is emptied when it is full. The zero value is ready for concurrent use.
type cache[K comparable, V any] struct {
	mu      sync.Mutex
	entries map[K]V
}

// get returns the value of key, or the zero value.
func (c *cache[K, V]) get(key K) V {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.entries[key]
}

// update replaces the value of key with the result of fn, which it returns.
func (c *cache[K, V]) update(key K, fn func(old V) V) V {
	c.mu.Lock()
	defer c.mu.Unlock()
	value := fn(c.entries[key])
	if c.entries == nil || len(c.entries) >= cacheEntries {
		c.entries = map[K]V{}
	}
	c.entries[key] = value
	return value
}

func (c *cache[K, V]) put(key K, value V) { c.update(key, func(V) V { return value }) }
