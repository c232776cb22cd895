package groups

import (
	"iter"
	"slices"
	"time"
)

// A task is a coroutine that stands in for a goroutine of a process.
type task struct {
	resume func() (struct{}, bool)
	stop   func()
	yield  func(struct{}) bool
	ready  func() bool // nil before the task has begun
	done   bool
	loop   bool // it is the event loop of an engine
}

// killed is the panic value that unwinds the tasks of a dead process.
type killed struct{}

// spawn runs fn as a new task.
func (p *process) spawn(fn func()) {
	if !p.dead {
		p.tasks = append(p.tasks, newTask(fn))
		p.wake()
	}
}

func newTask(fn func()) *task {
	t := &task{}
	t.resume, t.stop = iter.Pull(func(yield func(struct{}) bool) {
		defer func() {
			t.done = true
			if v := recover(); v != nil && v != (killed{}) {
				panic(asFailure(v))
			}
		}()
		t.yield = yield
		fn()
	})
	return t
}

// proceed runs a task until it blocks, if it is ready, and reports whether it was.
func (c *cluster) proceed(t *task) bool {
	if t.done || t.ready != nil && !t.ready() {
		return false
	}
	c.current = t
	t.resume()
	c.current = nil
	return true
}

// await suspends the running task until ready returns true.
func (p *process) await(ready func() bool) {
	if ready() {
		return
	}
	if t := p.c.current; t == nil || t.loop {
		fail("%s blocks an event loop", name(p.id))
	}
	p.c.current.suspend(ready)
}

func (t *task) suspend(ready func() bool) {
	t.ready = ready
	if !t.yield(struct{}{}) {
		panic(killed{})
	}
}

// awaitFor is like await, but for at most d.
func (p *process) awaitFor(d time.Duration, ready func() bool) {
	over := false
	p.after(d, func() { over = true })
	p.await(func() bool { return over || ready() })
}

// sleep suspends the running task for d.
func (p *process) sleep(d time.Duration) {
	over := false
	p.after(d, func() { over = true })
	p.await(func() bool { return over })
}

// runTasks resumes the tasks that can proceed, until there is none.
func (p *process) runTasks() {
	for again := true; again; {
		again = false
		for i := 0; i < len(p.tasks); i++ { // a task may add others
			again = p.c.proceed(p.tasks[i]) || again
		}
	}
	p.tasks = slices.DeleteFunc(p.tasks, func(t *task) bool { return t.done })
}

func (p *process) endTasks() {
	p.dead = true
	for _, r := range p.replicas {
		r.loop.stop()
	}
	for _, t := range p.tasks {
		p.c.current = t
		t.stop()
	}
	p.c.current, p.tasks = nil, nil
}
