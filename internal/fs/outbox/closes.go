package outbox

import (
	"context"
	"maps"
	"slices"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/shards/router"
)

// Other nodes and the change feed learn from a contents.Closed that files were closed after being
// written. A report changes nothing, and a crash may lose it. So a report is no entry: it follows only
// the entries of its own file, and neither ends a batch nor waits for a stream.

const (
	// closeDelay is how long reports are collected.
	closeDelay = 100 * time.Millisecond
	// downAfter is the outage from which a report does not wait for its group.
	downAfter = time.Second
)

// closeReports has the files whose reports have not been sent.
type closeReports struct {
	inos      []ids.Ino
	sending   bool // a call of SendCloses has taken reports
	scheduled bool // a goroutine will call SendCloses
}

// ReportClose makes the Outbox report within 100 ms that a file was closed. handle is the
// Write.Handle of the file's writes, or nil. ReportClose does not block.
//
// An open entry takes the report along if it has the whole run of writes. With only the end of a
// run, the entry might fail, and watchers would hear of the earlier writes and never of the close.
func (o *Outbox) ReportClose(ino ids.Ino, handle any) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if e := o.tailLocked(); e != nil && handle != nil && e.write.Handle == handle && e.write.Begins && len(e.write.Parts) == 1 {
		e.closes = true
		return
	}
	o.addClosesLocked(ino)
}

func (o *Outbox) addClosesLocked(inos ...ids.Ino) {
	c := &o.closes
	c.inos = append(c.inos, inos...)
	if c.scheduled || o.router.Err() != nil {
		return
	}
	c.scheduled = true
	o.tasks.Go(func() {
		ctx := context.Background()
		_ = o.tasks.Sleep(ctx, closeDelay) // ctx does not end
		o.mu.Lock()
		c.scheduled = false
		o.mu.Unlock()
		o.SendCloses(ctx)
	})
}

// SendCloses sends the reports now, so that they precede the caller's next changes. It also waits for
// the reports that a concurrent call has taken. Otherwise, in "echo x >f; mv f g", the rename could
// overtake the report, and watchers would see the close under the name g.
//
// If a group is down, SendCloses keeps its reports for later. Every rename and removal calls SendCloses,
// so the outage of one data shard would otherwise block them all.
func (o *Outbox) SendCloses(ctx context.Context) {
	o.mu.Lock()
	defer o.mu.Unlock()
	c := &o.closes
	for c.sending {
		if o.waitLocked(ctx, 0) != nil {
			return // the caller is being killed
		}
	}
	inos := c.inos
	if len(inos) == 0 {
		return
	}
	c.inos = nil
	c.sending = true
	unsent := inos
	if o.passLocked(ctx, o.lastOfFilesLocked(inos)) == nil {
		tasks.Unlocked(&o.mu, func() { unsent = o.submitCloses(ctx, inos) })
	}
	if len(unsent) > 0 {
		o.addClosesLocked(unsent...)
	}
	c.sending = false
	o.changed.Broadcast()
}

// lastOfFilesLocked returns the number of an entry from which on no entry creates or writes some files.
func (o *Outbox) lastOfFilesLocked(inos []ids.Ino) uint64 {
	isQueued := slices.ContainsFunc(inos, o.writeBack.queue.Creates) // watchers miss a file that has no name yet
	e := o.lastLocked(o.last, func(e *entry) bool {
		return e.batch != nil && isQueued || e.batch == nil && slices.Contains(inos, e.write.Ino)
	})
	if e == nil {
		return 0
	}
	return e.number
}

// submitCloses submits the reports for some files, and returns the files whose reports it could not submit.
func (o *Outbox) submitCloses(ctx context.Context, inos []ids.Ino) (unsent []ids.Ino) {
	byGroup := map[ids.Group][]ids.Ino{} // a report must reach the replicas of its file
	for _, ino := range inos {
		group, _ := o.router.Locate(o.shardOf(ino))
		byGroup[group] = append(byGroup[group], ino)
	}
	for _, group := range slices.Sorted(maps.Keys(byGroup)) {
		for inos := range slices.Chunk(byGroup[group], contents.MaxBatch) {
			call, err := o.submitClosed(ctx, inos)
			if err != nil {
				unsent = append(unsent, inos...)
				continue
			}
			call.Then(func() {
				if _, err := call.Wait(context.Background()); errs.KindOf(err) == errs.Unavailable {
					o.mu.Lock()
					defer o.mu.Unlock()
					o.addClosesLocked(inos...)
				}
			})
		}
	}
	return unsent
}

// submitClosed submits one report, unless the group of its files is down or goes down.
func (o *Outbox) submitClosed(ctx context.Context, inos []ids.Ino) (call *router.Call, _ error) {
	sub := o.shardOf(inos[0])
	op := contents.Closed{Inos: inos}.Encode()
	err := index.NewScope(ctx).Wait(func(ctx context.Context) (err error) {
		for {
			if outage, err := o.router.Outage(sub); outage >= downAfter || err != nil || o.router.Err() != nil {
				return errs.Unavailable
			}
			limited, cancel := o.tasks.WithTimeout(ctx, pollInterval)
			call, err = o.lane.Submit(limited, sub, op, nil, router.SubmitOptions{Optional: true})
			cancel()
			if errs.KindOf(err) != errs.Interrupted || ctx.Err() != nil {
				return err
			}
		}
	})
	return call, err
}
