package shipper

import (
	"context"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"

	"dfs/internal/backup/format"
	"dfs/internal/backup/store"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
)

// maxWriters is how many objects a node makes or uploads at a time. It bounds the memory of a backup.
const maxWriters = 4

// writers lends a node's buffers to its runs.
type writers struct {
	slots chan struct{}
	idle  sync.Pool // of *format.Writer; the garbage collector frees them between rounds
}

func (ws *writers) take(ctx context.Context) (*format.Writer, error) {
	select {
	case ws.slots <- struct{}{}:
	case <-ctx.Done():
		return nil, tasks.Interrupted(ctx)
	}
	if w, ok := ws.idle.Get().(*format.Writer); ok {
		return w, nil
	}
	return new(format.Writer), nil
}

// give returns a writer, or only its slot if w is nil.
func (ws *writers) give(w *format.Writer) {
	if w != nil {
		ws.idle.Put(w)
	}
	<-ws.slots
}

// An uploader stores the objects of one run in the background.
type uploader struct {
	store   store.Store
	writers *writers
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
