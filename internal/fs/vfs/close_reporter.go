package vfs

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
)

// closeReporter announces to other nodes and to the change feed that files were closed after being
// written. Reports are batched and asynchronous, but precede this node's later renames and
// removals. A crash loses pending reports.
type closeReporter struct {
	store Store
	ops   *submitter
	log   *slog.Logger

	wake  chan struct{}
	count atomic.Int32 // len(inos) plus the reports that flush has taken, for a lock-free fast path

	flushMu state.Mutex // held from taking a batch until it is submitted
	mu      sync.Mutex
	inos    []ids.Ino
}

const (
	closeFlushDelay   = 100 * time.Millisecond
	closeFinalTimeout = time.Second // for the last flush, at unmount
)

func newCloseReporter(store Store, ops *submitter, log *slog.Logger) *closeReporter {
	return &closeReporter{
		store: store, ops: ops, log: log, wake: make(chan struct{}, 1),
		flushMu: state.Mutex{Scheduler: store.Scheduler()},
	}
}

// closeRun ends h's write run if the run has reached the state least, and arranges for the report.
// If the file's creation is still queued, the queue reports the close. If the run's writes are still
// in a batch, the batch does.
func (c *closeReporter) closeRun(h *Handle, least runState) {
	if !h.endRun(least) {
		return
	}
	queued := h.fills.Swap(false) && c.store.Leases().Close(h.File.Ino)
	if !queued && !c.ops.coalescer.reportClose(h) {
		c.add(h.File.Ino)
	}
}

// add queues the report that a file was closed.
func (c *closeReporter) add(ino ids.Ino) {
	c.mu.Lock()
	c.inos = append(c.inos, ino)
	c.count.Add(1)
	c.mu.Unlock()
	tasks.Poke(c.wake)
}

// flush submits the pending reports. It also waits for the reports that a concurrent flush has
// taken. Otherwise, in "echo x >f; mv f g", the rename could overtake the background flush, and
// watchers would see the close under the name g.
func (c *closeReporter) flush(ctx context.Context) {
	if c.count.Load() == 0 {
		return
	}
	if c.flushMu.Lock(ctx) != nil {
		return // the caller is being killed
	}
	defer c.flushMu.Unlock()
	c.mu.Lock()
	inos := c.inos
	c.inos = nil
	c.mu.Unlock()
	defer c.count.Add(-int32(len(inos)))
	groups := map[ids.Group][]ids.Ino{} // a report must reach the replicas of its file
	for _, ino := range inos {
		_ = c.store.Leases().AwaitCreated(ctx, ino) // watchers miss the report of a file that has no name yet
		group, _ := c.store.Locate(c.store.DataShard(ino))
		groups[group] = append(groups[group], ino)
	}
	for _, group := range slices.Sorted(maps.Keys(groups)) {
		c.submit(ctx, groups[group])
	}
}

// submit submits the reports for files of one group. If the group is down, submit keeps the reports
// for later instead of waiting. Every rename and removal waits for flush, so the outage of one data
// shard would otherwise block them all.
func (c *closeReporter) submit(ctx context.Context, inos []ids.Ino) {
	for batch := range slices.Chunk(inos, contents.MaxBatch) {
		sub := c.store.DataShard(batch[0])
		var call state.Call
		err := state.UnlessDown(ctx, c.store, sub, func(ctx index.Scope) (err error) {
			call, err = c.ops.submit(ctx, sub, contents.Closed{Inos: batch}.Encode(), nil, state.SubmitOptions{})
			return err
		})
		repeat := func() {
			for _, ino := range batch {
				c.add(ino)
			}
		}
		if err == nil {
			call.Then(func() {
				if _, err := call.Wait(context.Background()); state.KindOf(err) == errs.Unavailable {
					repeat()
				}
			})
		} else if errors.Is(err, state.ErrGroupDown) {
			repeat()
		} else if err != nil {
			c.log.Warn("failed to report closed files; watchers will miss them", "files", len(batch), "error", err)
		}
	}
}

// run flushes reports until ctx ends, and once more after that.
func (c *closeReporter) run(ctx context.Context) {
	state.RunBatched(ctx, c.store.Scheduler(), c.wake, closeFlushDelay, closeFinalTimeout, c.flush)
}

// ReportClosed ends the version of a file that was changed through Submit, and tells watchers that
// the file was closed.
func (fs *FS) ReportClosed(ino ids.Ino) {
	fs.onOtherClose(ino)
	fs.closes.add(ino)
}

// FlushCloses submits the reports of ReportClosed now, so that they precede the caller's next
// operations.
func (fs *FS) FlushCloses(ctx context.Context) { fs.closes.flush(ctx) }
