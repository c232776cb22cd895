package loop

import "sync"

// workers is a small pool for background work, such as reading the log for peers. Its goroutines
// exist only while there is work.
type workers struct {
	mu      sync.Mutex
	queue   []func()
	running sync.WaitGroup
	count   int
	stopped bool
}

const maxWorkers = 2

func (w *workers) do(fn func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.stopped {
		return
	}
	w.queue = append(w.queue, fn)
	if w.count < maxWorkers {
		w.count++
		w.running.Go(w.work)
	}
}

func (w *workers) work() {
	for {
		w.mu.Lock()
		if len(w.queue) == 0 {
			w.count--
			w.mu.Unlock()
			return
		}
		fn := w.queue[0]
		w.queue = w.queue[1:]
		w.mu.Unlock()
		fn()
	}
}

// stop drops the queued work and waits for the running work.
func (w *workers) stop() {
	w.mu.Lock()
	w.queue = nil
	w.stopped = true
	w.mu.Unlock()
	w.running.Wait()
}
