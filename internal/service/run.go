package service

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/tasks"
	"dfs/internal/service/interpose"
	"dfs/internal/service/order"
	"dfs/internal/streams"
	"dfs/internal/streams/client"
	"dfs/internal/streams/session"
)

const (
	// maxCrashesAtEntry is how often the server may die in the same entries before the copy gives
	// up.
	maxCrashesAtEntry = 3
	// maxCrashes is how often it may die anywhere without the copy having served in between.
	maxCrashes = 10
	// A copy gives up when it has diverged maxDivergences times within divergenceWindow.
	maxDivergences   = 5
	divergenceWindow = 10 * time.Minute

	retryDelay = 100 * time.Millisecond
	// stopTime is how long a stopping copy waits for its node or its server, except for a snapshot.
	stopTime = 5 * time.Second
)

// A copier is a running copy.
type copier struct {
	cfg     Config
	log     *slog.Logger
	id      streams.ID
	program *interpose.Program
	dir     *os.File
	front   *front

	// A copier with a goal serves no clients. It calls the goal when it has caught up, and again after
	// each entry until that fails or returns errStopped.
	goal       func(*term) error
	converting bool // the goal is that of convert
	keepAll    bool // an import must not evict data

	stopping <-chan struct{} // closed when the caller wants the copy to stop
	saving   atomic.Bool
	machine  *machine // nil if the next term must rebuild it

	before      hlc.Timestamp // a rebuild uses the last snapshot before this time
	crash       crash         // the last one
	repeats     int           // crashes in its entries
	crashes     int           // since the copy last served
	divergences []time.Time
	diverged    bool           // the copy has not served since the last of them
	conflict    order.Conflict // the last one that it has logged
	unsaved     bool           // its last checkpoint has failed
}

// A StartError says that a copy was refused before it joined its service.
type StartError struct{ error }

// Unwrap returns the reason.
func (e StartError) Unwrap() error { return e.error }

// Run runs a copy until ctx ends, and then returns nil. It outlasts failures of the server and the
// node, and fails only if it needs an operator (SV2).
func Run(ctx context.Context, cfg Config) error {
	c := newCopier(ctx, cfg)
	node := client.New(client.Config{Dial: cfg.Dial, Logger: cfg.Logger})
	defer node.Close()
	err := cfg.Validate()
	if err == nil {
		err = c.prepare("")
	}
	if err != nil {
		return StartError{err}
	}
	defer c.dir.Close()
	if c.front, err = listen(&c.cfg, c.program.Profile); err != nil {
		return StartError{err}
	}
	defer c.front.close()

	var group sync.WaitGroup
	defer group.Wait()
	alive, end := context.WithCancel(context.WithoutCancel(ctx))
	defer end()
	group.Go(func() { c.front.run(alive.Done()) })
	group.Go(func() { c.limitStop(alive, end) })

	// A command that cannot start must not become the command of the service.
	establish := func(s session.Session) error { return c.establish(ctx, s) }
	if err = c.try(ctx, ""); err == nil {
		err = node.Do(ctx, establish)
	}
	for err == errCheckpoint {
		if err = c.convert(ctx, alive, node); err == nil {
			err = node.Do(ctx, establish)
		}
	}
	if err != nil && ctx.Err() == nil {
		return StartError{err}
	}
	return c.runTerms(ctx, alive, node)
}

func newCopier(ctx context.Context, cfg Config) *copier {
	return &copier{
		cfg: cfg, log: cfg.Logger, id: streams.ID{Name: cfg.Name}, stopping: ctx.Done(), before: hlc.Latest,
		front: new(front), // without clients
	}
}

// runTerms runs terms until ctx ends or the goal is reached.
func (c *copier) runTerms(ctx, alive context.Context, node *client.Client) error {
	defer c.discard()
	for ctx.Err() == nil {
		s, err := node.Session(ctx)
		if err == nil {
			err = c.runTerm(alive, s)
		}
		if ctx.Err() != nil || err == errStopped {
			break
		}
		if err := c.recover(ctx, err); err != nil {
			return err
		}
	}
	return nil
}

// The directories of a copy, besides those of tasks.
const (
	serverDir = "server"
	trialDir  = "trial"   // of a server that tries a snapshot
	savedDir  = "saved"   // what that server has saved
	storeDir  = "storing" // a snapshot on its way to the stream
	loadDir   = "loading" // one that comes from the stream
)

func (c *copier) path(dir string) string { return filepath.Join(c.dir.Name(), dir) }

// prepare checks the command, and reserves a directory. The caller must close that.
func (c *copier) prepare(task string) (err error) {
	if c.program, err = interpose.Inspect(c.cfg.Command); err != nil {
		return err
	}
	if c.dir, err = lockDir(c.cfg.Data, c.cfg.Name, task); err != nil {
		return err
	}
	for _, dir := range []string{serverDir, trialDir, savedDir, storeDir, loadDir} {
		os.RemoveAll(c.path(dir)) // of a copy that was killed
	}
	return nil
}

// limitStop ends alive if stopping takes too long.
func (c *copier) limitStop(alive context.Context, end func()) {
	select {
	case <-c.stopping:
	case <-alive.Done():
		return
	}
	for tasks.Sleep(alive, stopTime) && c.saving.Load() {
	}
	end()
}

func (c *copier) serverConfig() interpose.Config {
	return interpose.Config{
		Program: c.program, Dir: c.path(serverDir), Waiting: c.front.setWaiting,
		Log: c.cfg.ServerLog, Timeout: c.cfg.StepTimeout,
	}
}

// discard kills the server, so that the next term rebuilds it.
func (c *copier) discard() {
	if c.machine != nil {
		c.machine.stopServer()
		c.machine = nil
	}
}

// The reasons for which a term ends, besides a crash and the errors of its session.
var (
	errExcluded = errs.New(errs.Unavailable, "the cluster has removed this copy while its node was cut off")
	errAborted  = errs.New(errs.Stale, "a snapshot was abandoned")
	errDiverged = errs.New(errs.Corrupt, "this copy has diverged from the others")
)

// A crash is the death of the server while it executed the entries from first to last. They are
// zero if it was idle.
type crash struct {
	error
	first, last hlc.Timestamp
	computing   hlc.Timestamp // the entry since which it had been working on some request, or 0
}

func (c crash) Unwrap() error { return c.error }

// recover prepares the next term after one that ended with err, or returns why there is none (SV2).
func (c *copier) recover(ctx context.Context, err error) error {
	var died crash
	delay := retryDelay
	switch {
	case errors.Is(err, interpose.ErrProcessor):
		return hint.Add(err, "while a copy runs on another machine, restart the servers: %s", c.command("--restart"))
	case errors.As(err, &died):
		if err := c.countCrash(died); err != nil {
			return err
		}
		c.log.Warn("restarting the server", "cause", err)
		c.discard()
		delay *= time.Duration(c.crashes * c.crashes)
	case err == errDiverged:
		if err := c.countDivergence(); err != nil {
			return err
		}
		c.log.Warn("this copy has diverged from the others; rebuilding it")
		c.discard()
	case errors.Is(err, errs.Stale):
		c.log.Info("rebuilding the server", "cause", err)
		c.discard()
	case errors.Is(err, errs.NoSpace):
		c.log.Warn("not serving: the cluster has no space for the service's input")
		delay = 2 * time.Second
	case errors.Is(err, errs.Unavailable):
		c.log.Warn("not serving", "cause", err)
	case errors.Is(err, errs.NotFound):
		return errs.New(errs.NotFound, "service %s was deleted", c.id.Name)
	default:
		return c.withLossHint(err)
	}
	tasks.Sleep(ctx, delay)
	return nil
}

// countCrash fails if restarting is futile. After a crash the machine executes the same entries one
// at a time, so that the next crash names one of them.
func (c *copier) countCrash(died crash) error {
	if died.first == 0 || died.first < c.crash.first || died.last > c.crash.last {
		c.repeats = 0
	}
	c.crash = died
	c.repeats++
	c.crashes++
	switch {
	case c.repeats >= maxCrashesAtEntry:
		err := errs.Wrap(errs.IO, died.error, "the server fails each time it executes entry %d of service %s",
			int64(died.last), c.id.Name)
		advice := fmt.Sprint("if all copies report this entry, no client was answered for it: restart them with --skip ",
			int64(died.last))
		if died.computing != 0 {
			advice += fmt.Sprintf(", which also ends the running statements; only if that fails, use --force --skip %d: "+
				"the server has been busy since that entry, but clients may have been answered for it",
				int64(died.computing))
		}
		return hint.Add(err, "%s", advice)
	case c.crashes >= maxCrashes:
		return errs.Wrap(errs.IO, died.error, "the server has failed %d times in a row", c.crashes)
	}
	return nil
}

func (c *copier) countDivergence() error {
	c.diverged = true
	c.divergences = append(c.divergences, time.Now())
	if slices.IndexFunc(c.divergences, func(t time.Time) bool { return time.Since(t) < divergenceWindow }) >
		len(c.divergences)-maxDivergences {
		return nil
	}
	return hint.Add(errs.New(errs.IO, "this copy of service %s has diverged from the others %d times in %v",
		c.id.Name, maxDivergences, divergenceWindow),
		"the server is not deterministic with this configuration and workload, or this machine is faulty")
}

// command returns the command line for an action on the service.
func (c *copier) command(action string) string {
	return "dfs replicate --data " + hint.Quote(c.cfg.Data) + " --name " + c.id.Name + " " + action
}
