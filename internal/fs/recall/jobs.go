package recall

import (
	"context"
	"sync"
	"time"

	"dfs/internal/leaf/tasks"
	"dfs/shards/router"
)

// RetryInterval is the pause after a Job has failed.
const RetryInterval = 100 * time.Millisecond

// A Job is background work that has a goroutine only while there is something to do.
type Job struct {
	Run func(context.Context) error

	due, running bool
}

// IsRunningLocked reports whether the job has a goroutine.
func (j *Job) IsRunningLocked() bool { return j.running }

// Jobs runs the jobs of one holder, for as long as its router works.
type Jobs struct {
	Mu        *sync.Mutex // the holder's, which guards the jobs too
	Router    *router.Router
	Scheduler *tasks.Scheduler
}

// StartLocked makes a job run at least once more. The job is repeated until it succeeds or the router stops.
func (js *Jobs) StartLocked(j *Job) {
	j.due = true
	if j.running {
		return
	}
	j.running = true
	js.Scheduler.Go(func() {
		js.Mu.Lock()
		defer js.Mu.Unlock()
		for ctx := context.Background(); j.due && js.Router.Err() == nil; {
			j.due = false
			tasks.Unlocked(js.Mu, func() {
				for j.Run(ctx) != nil && js.Router.Err() == nil {
					_ = js.Scheduler.Sleep(ctx, RetryInterval)
				}
			})
		}
		j.running = false
	})
}
