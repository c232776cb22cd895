package shipper

import (
	"cmp"
	"context"
	"sync/atomic"
	"weak"

	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"

	"dfs/internal/backup/format"
	"dfs/internal/backup/store"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
)

// maxWriters is how many objects a node makes or uploads at a time. It bounds the memory of a backup.
const maxWriters = 4

// writers lends a node's buffers to its runs. The pointers are weak, so that Go's garbage collector
// frees the buffers between rounds. A sync.Pool would free them too, but keeps a separate buffer
// for each processor.
type writers chan weak.Pointer[format.Writer]

func newWriters() writers {
	ws := make(writers, maxWriters)
	for range maxWriters {
		ws.give(nil)
	}
	return ws
}

func (ws writers) take(ctx context.Context) (*format.Writer, error) {
	select {
	case idle := <-ws:
		return cmp.Or(idle.Value(), new(format.Writer)), nil
	case <-ctx.Done():
		return nil, tasks.Interrupted(ctx)
	}
}

// give returns a writer that take has lent. If w is nil, a later take allocates a new writer.
func (ws writers) give(w *format.Writer) { ws <- weak.Make(w) }

// An uploader stores the objects of one run in the background.
type uploader struct {
	store   store.Store
	writers writers
	limiter *rate.Limiter
	cancel  context.CancelCauseFunc // of the run

	running errgroup.Group
	bytes   atomic.Int64 // stored so far
}

// packBytes returns how much data a pack should have: at most what the bandwidth limit allows in
// one second. A run records progress only when its packs are stored, and at 16 KiB per second a
// full pack would take four minutes.
func (u *uploader) packBytes() int { return int(min(u.limiter.Limit(), format.PackBytes)) }

// send ends the object of w, stores it under each of names, and gives w back. A failure cancels the run.
func (u *uploader) send(ctx context.Context, w *format.Writer, names ...string) {
	u.running.Go(func() error {
		object, err := w.End()
		for _, name := range names {
			if err == nil {
				err = u.store.Create(ctx, name, object, u.limiter.WaitN)
			}
			if err != nil {
				w = nil // do not reuse the buffer, which a failed Create may still be reading
			}
			// No other run uses this name. So the store has repeated a request whose reply was
			// lost, and the object is this run's own.
			if errs.KindOf(err) == errs.Exists {
				err = nil
			}
			u.bytes.Add(int64(len(object)))
		}
		if err != nil {
			u.cancel(err)
		}
		u.writers.give(w)
		return err
	})
}

// wait returns when all objects so far are stored.
func (u *uploader) wait() error { return u.running.Wait() }
