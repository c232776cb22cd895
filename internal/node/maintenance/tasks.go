package maintenance

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/fs/fsstore"
	fsstate "dfs/internal/fs/state"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/linux/clock"
	"dfs/namespace"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/remote"
	"dfs/shards/router"
	"dfs/versionlog"
)

// Config configures Tasks. All fields except MountPoint and CompressionPeriod are required.
type Config struct {
	Router     *router.Router
	Shards     int    // number of data shards
	MountPoint string // prefix of the paths in reports

	Clock    *clock.Clock
	Capacity func() shards.Capacity // of the cluster; must not block
	// Stored returns the groups other than the root of which the node has a replica. all is false if it may
	// have other data too, such as on a disk that does not work.
	Stored func() (groups []ids.Group, all bool)
	// CompressionPeriod replaces the constant of that name in a simulator, whose runs last for seconds.
	CompressionPeriod time.Duration
}

// Tasks is the maintenance of one node. It is safe for concurrent use. Its commands wait while a
// group that they need is unavailable, and fail with errs.Interrupted if their context ends.
type Tasks struct {
	cfg       Config
	scheduler *tasks.Scheduler // the router's
	started   time.Time
	rules     ruleCache
	gauges    sync.Map // *gauge by *group.Replica
	erasers   sync.Map // *eraser by ids.Group

	scans    atomic.Int32  // see maxScans
	scanning fsstate.Mutex // held while one of them runs

	compressionTurns compressionTurns

	lastGC        atomic.Pointer[control.GC]
	lastRetention atomic.Pointer[control.Retention]
}

// New returns the tasks of a node, and registers their methods with the router.
func New(cfg Config) *Tasks {
	cfg.CompressionPeriod = cmp.Or(cfg.CompressionPeriod, CompressionPeriod)
	scheduler := cfg.Router.Scheduler()
	t := &Tasks{cfg: cfg, scheduler: scheduler, started: scheduler.Instant()}
	t.scanning.Scheduler = scheduler
	t.rules.scheduler = scheduler
	t.rules.mu.Scheduler = scheduler
	t.rules.fetch = func(ctx context.Context, q rulesRequest) (rulesPage, error) {
		return rulesMethod.CallNamespace(ctx, cfg.Router, q)
	}
	rulesMethod.Handle(cfg.Router, serveRules)
	retentionMethod.Handle(cfg.Router, serveRetention)
	currentRetentionMethod.Handle(cfg.Router, serveCurrentRetention)
	fsstore.UsageMethod.Handle(cfg.Router, t.serveUsage)
	usageSurveyMethod.Handle(cfg.Router, t.serveUsageSurvey)
	chargedMethod.Handle(cfg.Router, serveCharged)
	unchargedMethod.Handle(cfg.Router, serveUncharged)
	gaugeMethod.Handle(cfg.Router, t.serveGauge)
	surveyMethod.Handle(cfg.Router, t.serveSurvey)
	reportMethod.Handle(cfg.Router, t.serveReport)
	allowanceMethod.Handle(cfg.Router, t.serveAllowance)
	return t
}

// A Replica is a local replica of a group.
type Replica struct {
	*group.Replica
	Log      *versionlog.Log
	KV       Store              // below the index
	Disk     func() shards.Disk // must not block
	Dir      string             // holds Log and KV
	Logger   *slog.Logger
	IsLeader func() bool // reports whether this node is the first member of the group's view
}

// A Store is the part of index.Pebble with which garbage collection reclaims the space of deleted rows.
type Store interface {
	Size() int64
	Flush() error
	Compact(context.Context) error
}

// worker runs the tasks of one replica.
type worker struct {
	*Tasks
	Replica
	gauge         gauge
	eraser        eraser
	compressor    compressor
	activity      activity
	reconfigured  atomic.Bool   // budgets changed since the last census
	drops         atomic.Uint64 // number of applied operations that delete a shard
	garbageAt     atomic.Int64  // timestamp of the last operation whose garbage needs no history to expire
	lateDeletions lateDeletions
	background    tasks.Group
	settled       rules   // see settledRules; owned by runGC
	settling      []rules // the later copies, oldest first
}

// Attach adds a replica whose engine has not started. The caller must call run, which performs the
// replica's tasks until ctx ends.
func (t *Tasks) Attach(r Replica) (run func(ctx context.Context)) {
	w := &worker{Tasks: t, Replica: r}
	w.background.Scheduler = t.scheduler
	w.activity.scheduler = t.scheduler
	enforcements := make(chan namespace.Op, maxUnlogged)
	r.Engine.OnApply(w.applyHook(enforcements))
	r.Engine.OnApply(w.activity.onApply)
	r.Engine.OnApply(w.noteStreamTrim)
	r.Engine.OnApply(w.lateDeletions.onApply)
	r.Engine.OnApply(w.noteDefragment)
	w.eraser.staging = r.Engine
	t.erasers.Store(r.ID, &w.eraser)
	t.gauges.Store(r.Replica, &w.gauge)
	return func(ctx context.Context) {
		defer t.gauges.Delete(r.Replica)
		defer t.erasers.CompareAndDelete(r.ID, &w.eraser)
		all := []func(context.Context){
			w.runGC, w.runRetention, w.runScopes, w.runGauge, w.runBudgets, w.runExpiry, w.runQuotas, w.runDefragmenter,
			w.runCollector, w.runChunkAudits,
		}
		if r.ID == group.Root { // it has no files, and there is one on each node
			all = []func(context.Context){w.runGC, w.reportErasures}
		}
		for _, task := range all {
			w.background.Go(func() { task(ctx) })
		}
		w.logEnforcements(ctx, enforcements)
		w.background.Wait()
	}
}

// leads reports whether this replica runs the tasks that concern the whole filesystem. A task that
// has read the namespace must check again before it acts: the rows of a subgroup that has moved
// disappear.
func (w *worker) leads() bool { return w.IsLeader() && remote.Owns(w.Replica.Replica, ids.Namespace) }

func (t *Tasks) now() hlc.Timestamp { return t.cfg.Clock.Now() }

// submit replicates an operation and waits until it is applied.
func (t *Tasks) submit(ctx context.Context, sub ids.Subgroup, op []byte) (shards.Result, error) {
	call, err := t.cfg.Router.Background().Submit(ctx, sub, op, nil, router.SubmitOptions{})
	if err != nil {
		return shards.Result{}, err
	}
	return call.Wait(ctx)
}

// submit is Tasks.submit for an operation that was derived from the replica's index. It refuses once a read
// of that has failed, since rows may then have seemed absent.
func (w *worker) submit(ctx context.Context, sub ids.Subgroup, op []byte) (shards.Result, error) {
	if err := w.Index.Err(); err != nil {
		return shards.Result{}, err
	}
	return w.Tasks.submit(ctx, sub, op)
}

// configure replicates a namespace operation and waits until it is durable on all replicas. what
// names the setting in the error for a failed operation.
func (t *Tasks) configure(ctx context.Context, what string, op namespace.Op) error {
	result, err := t.submit(ctx, ids.Namespace, op.Encode())
	if err == nil {
		err = t.cfg.Router.Sync(ctx, ids.Namespace)
	}
	if err == nil && result.Kind != errs.OK {
		err = errs.New(result.Kind, "the %s was refused: %v", what, result.Kind)
	}
	return err
}

// dataOwners returns the groups that own data shards, and those shards.
func (t *Tasks) dataOwners() (groups []ids.Group, subs map[ids.Group][]ids.Subgroup) {
	groups, subs = t.cfg.Router.Owners()
	names := groups[0]
	subs[names] = subs[names][1:]
	if len(subs[names]) == 0 {
		groups = groups[1:]
	}
	return groups, subs
}

// isDown reports whether the group that owns sub has been down for a second.
func (t *Tasks) isDown(sub ids.Subgroup) bool {
	outage, _ := t.cfg.Router.Outage(sub)
	return outage >= time.Second
}

// whileUp returns a context that also ends when one of subs is down.
func (t *Tasks) whileUp(ctx context.Context, subs ...ids.Subgroup) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	t.scheduler.Go(func() {
		defer cancel()
		for t.scheduler.Sleep(ctx, 100*time.Millisecond) == nil && !slices.ContainsFunc(subs, t.isDown) {
		}
	})
	return ctx, cancel
}
