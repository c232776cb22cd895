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

// writers lends a node's buffers to its runs. The pointers are weak, so that the garbage collector frees the buffers
// between rounds. A sync.Pool would do that too, but it keeps another one for each processor.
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

// give returns a writer, or only the right to make one if w is nil.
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

// packBytes returns how much data a pack should have. Under a low limit that is what a second can upload, so that
// a run still records its progress every few seconds.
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
				w = nil // a Create that has failed may still be reading its buffer
			}
			if errs.KindOf(err) == errs.Exists { // no other run has this name, so only the reply was lost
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
