package service

import (
	"context"
	"errors"
	"io"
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

	// unverified says that the server has failed a check while it replayed. Another replay is
	// unlikely to do better, so the machine follows the stream until a new epoch replaces its
	// state.
	unverified bool
	warned     bool // of different output in this epoch
}

func newMachine(c *copier, state *streams.State, stored spec, at streams.Position, header order.Header) *machine {
	m := &machine{created: state.Created, skipped: len(stored.Skip)}
	m.local = order.Local{LogLimit: c.cfg.LogLimit, CheckInterval: c.cfg.CheckInterval, Timer: math.MaxInt64}
	m.core = order.New(order.Config{Digests: c.program.CanDigest(), Saves: c.program.CanSave(), Skip: stored.Skip},
		&m.steps, at, header)
	return m
}

// startServer starts the server of the epoch that has just begun. The end of alive kills it.
func (m *machine) startServer(alive context.Context, c *copier, state io.Reader) error {
	cfg := c.serverConfig()
	cfg.Seed, cfg.Time, cfg.State = m.core.Seed(), int64(m.core.Position().Time), state
	cfg.Output = func(o interpose.Output) {
		if id := m.core.Output(o.Conn, o.Data); id != 0 {
			c.front.stage(id, o.Data, o.Closed)
		}
	}
	server, err := interpose.Start(alive, cfg)
	if err != nil {
		return err
	}
	m.server, m.unwatch = server, context.AfterFunc(alive, func() { server.Close() })
	m.local.Timer, m.unverified, m.warned = server.NextTimer(), false, false
	return nil
}

func (m *machine) stopServer() {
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
		return crash{err, m.first, m.core.Position().Time}
	}
	m.steps.Reset()
	m.local.Timer = m.server.NextTimer()
	m.local.Work += time.Since(began)
	return nil
}

// check returns the report for the Check that was just applied. It fails with a crash.
func (m *machine) check() (order.Message, error) {
	var digest [32]byte
	if now, began := m.core.Position().Time, time.Now(); m.core.WantsDigest() {
		var err error
		if digest, err = m.server.Digest(int64(now)); err != nil && !errors.Is(err, interpose.ErrBusy) {
			return order.Message{}, crash{err, now, now}
		}
		m.local.Timer, m.local.Work, m.local.DigestCost = m.server.NextTimer(), 0, time.Since(began)
	}
	return m.core.Record(digest), nil
}
