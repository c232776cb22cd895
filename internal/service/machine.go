package service

import (
	"context"
	"math"
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/service/interpose"
	"dfs/internal/service/order"
	"dfs/internal/streams"
)

// A machine is a server together with the position in the stream that it has reached.
type machine struct {
	core    *order.Core
	server  *interpose.Server // nil if it began in the current pause, or has saved in it
	unwatch func() bool       // undoes the server's tie to the life of the copy
	created hlc.Timestamp     // of the stream
	skipped int               // entries in the specification's list

	steps interpose.Batch
	first hlc.Timestamp // of the entries in steps
	local order.Local

	digest *job          // the one in progress
	report order.Message // which it completes

	// unverified says that the server has failed a check while it replayed. Another replay is
	// unlikely to do better, so the machine follows the stream until there is a new snapshot.
	unverified bool
	warned     bool // of different output in this epoch
	busy       bool // the last digest has failed, and that was logged
}

func newMachine(c *copier, state *streams.State, stored spec, from base) *machine {
	m := &machine{created: state.Created, skipped: len(stored.Skip)}
	m.local = order.Local{LogLimit: c.cfg.LogLimit, CheckInterval: c.cfg.CheckInterval, Timer: math.MaxInt64}
	cfg := order.Config{Saves: c.program.CanSave(), Skip: stored.Skip}
	m.core = order.New(cfg, &m.steps, from.Position, from.header)
	return m
}

// startServer starts the server of a checkpoint, or of the epoch that has just begun. The end of
// alive kills it. It fails with a crash.
func (m *machine) startServer(alive context.Context, c *copier, state string) error {
	cfg := c.serverConfig()
	cfg.Seed = m.core.Seed()
	cfg.Time = int64(m.core.Position().Time)
	cfg.State = state
	cfg.Consume = true
	cfg.Output = func(o interpose.Output) {
		if id := m.core.Output(o.Conn, o.Data); id != 0 {
			c.front.stage(id, o.Data, o.Closed)
		}
	}
	server, err := interpose.Start(alive, cfg)
	if err != nil {
		return crash{error: err}
	}
	m.server = server
	m.unwatch = context.AfterFunc(alive, func() { server.Close() })
	m.local.Timer = server.NextTimer()
	m.unverified = false
	m.warned = false
	return nil
}

func (m *machine) stopServer() {
	m.stopDigest()
	if m.server != nil {
		m.unwatch()
		m.server.Close()
		m.server = nil
	}
}

// died returns a channel that is closed if the server exits.
func (m *machine) died() <-chan struct{} {
	if m.server == nil {
		return nil
	}
	return m.server.Done()
}

// apply adds an entry to the steps.
func (m *machine) apply(e *streams.Entry) order.Effect {
	if m.steps.Steps() == 0 {
		m.first = e.Time
	}
	return m.core.Apply(e)
}

// run executes the steps, and stages their output. It fails with a crash.
func (m *machine) run() error {
	if m.steps.Steps() == 0 {
		return nil
	}
	began := time.Now()
	if err := m.server.Run(&m.steps); err != nil {
		return crash{err, m.first, m.core.Position().Time, hlc.Timestamp(m.server.ComputingSince())}
	}
	took := time.Since(began)
	m.local.Timer = m.server.NextTimer()
	m.local.CallCost = float64(took) / float64(m.steps.Calls())
	m.local.Work += took
	m.steps.Clear()
	return nil
}

// beginDigest begins the digest for the Check that was just applied. It abandons one that is still in
// progress. It fails with a crash.
func (m *machine) beginDigest() error {
	m.stopDigest()
	now := m.core.Position().Time
	m.local.Work = 0
	pending, err := m.server.Digest(int64(now))
	if err != nil {
		return crash{error: err, first: now, last: now}
	}
	m.local.Timer = m.server.NextTimer()
	m.local.Digesting = true
	m.report = m.core.NewReport()
	m.digest = startJob(context.Background(), func(ctx context.Context) (err error) {
		m.report.Sum.State, err = pending(ctx)
		return err
	})
	return nil
}

func (m *machine) stopDigest() {
	m.digest.stop()
	m.digest = nil
	m.local.Digesting = false
}

// A job is work in the background. The methods accept nil, which is no job.
type job struct {
	cancel context.CancelFunc
	done   chan struct{}
	err    error         // valid when done is closed
	took   time.Duration // likewise
}

func startJob(ctx context.Context, work func(context.Context) error) *job {
	ctx, cancel := context.WithCancel(ctx)
	j := &job{cancel: cancel, done: make(chan struct{})}
	began := time.Now()
	go func() {
		defer close(j.done)
		j.err = work(ctx)
		j.took = time.Since(began)
	}()
	return j
}

func (j *job) finished() <-chan struct{} {
	if j == nil {
		return nil
	}
	return j.done
}

// stop cancels the job and waits for it.
func (j *job) stop() {
	if j != nil {
		j.cancel()
		<-j.done
	}
}
