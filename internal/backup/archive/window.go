package archive

import (
	"context"
	"sync"
	"sync/atomic"

	"dfs/internal/backup/format"
)

const (
	// windowRequests and windowBytes bound the objects that a reader downloads at a time. Most
	// objects of a long chain are small, so their cost is the latency. Large objects cost memory.
	windowRequests = 32
	windowBytes    = 4 * format.PackBytes
	// maxUnused bounds the objects that inOrder has asked for, and has not passed on yet. It exceeds
	// windowRequests, so that the other downloads go on while one request is repeated.
	maxUnused = 1024
	// maxUnusedBytes is the same bound in bytes. inOrder goes beyond windowBytes only while it waits.
	maxUnusedBytes = 4 * windowBytes

	// What a round and a full part count against windowBytes.
	roundSize = 1 << 10
	partSize  = windowBytes / 8
)

// A window counts the downloads that are under way.
type window struct {
	requests int
	bytes    int64
}

// enter adds a download of at most windowBytes, if the window has room.
func (w *window) enter(size int64) bool {
	if w.requests == windowRequests || w.bytes+size > windowBytes {
		return false
	}
	w.requests++
	w.bytes += size
	return true
}

func (w *window) leave(size int64) {
	w.requests--
	w.bytes -= size
}

func sameSize(size int64) func(int) int64 { return func(int) int64 { return size } }

// inOrder calls get for the numbers below count, and passes the results to use in ascending order. It returns the first
// error of either in that order.
//
// At most windowRequests calls of get run at a time. size returns what a result counts against
// windowBytes, from its call of get until its call of use. It must not exceed windowBytes.
//
// While the next result is late, the finished calls count only against maxUnusedBytes. Otherwise one
// request with a Retry-After of a second would stop all downloads of full packs for that second.
func inOrder[T any](
	ctx context.Context, count int, size func(int) int64, get func(context.Context, int) (T, error), use func(int, T) error,
) error {
	type result struct {
		value T
		err   error
	}
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make([]chan result, min(count, maxUnused)) // a ring
	for k := range results {
		results[k] = make(chan result, 1)
	}
	finished := make(chan struct{}, 1) // wakes the loop below
	var busy atomic.Int64              // bytes of the calls that have not finished
	numbers := make(chan int, len(results))
	defer func() {
		close(numbers)
		for range numbers { // no worker must begin another call
		}
	}()
	// A goroutine for each object would spend a tenth of its time growing its stack.
	for range min(count, windowRequests) {
		running.Go(func() {
			for i := range numbers {
				v, err := get(ctx, i)
				busy.Add(-size(i))
				results[i%len(results)] <- result{v, err}
				select {
				case finished <- struct{}{}:
				default:
				}
			}
		})
	}
	var asked int
	var bytes int64
	askAfter := func(taken int, limit int64) {
		for ; asked < min(count, taken+len(results)); asked++ {
			if bytes+size(asked) > limit || busy.Load()+size(asked) > windowBytes {
				return
			}
			bytes += size(asked)
			busy.Add(size(asked))
			numbers <- asked
		}
	}
	askAfter(0, windowBytes)
	for i := range count {
		for len(results[i%len(results)]) == 0 {
			askAfter(i, maxUnusedBytes)
			<-finished
		}
		r := <-results[i%len(results)]
		if r.err != nil {
			return r.err
		}
		bytes -= size(i)
		askAfter(i+1, windowBytes)
		if err := use(i, r.value); err != nil {
			return err
		}
	}
	return nil
}
