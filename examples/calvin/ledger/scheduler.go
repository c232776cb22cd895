package ledger

// minShare is the number of transactions that repays the cost of starting a worker.
const minShare = 64

// A scheduler is Calvin's lock manager. One goroutine requests all locks of each transaction in the
// order of the batch, and each lock is granted in the order of its requests. A transaction
// therefore waits only for earlier ones, and there are no deadlocks.
type scheduler struct {
	locks   [accounts]lock
	queues  map[Account][]request // the requests that wait, oldest first
	missing []int                 // for each transaction, how many of its requests wait
	ready   []int                 // the transactions that hold all their locks and have not started
}

// A lock is held by one writer or by any number of readers.
type lock struct {
	holders   int32
	exclusive bool
	queued    bool // it has an entry in scheduler.queues
}

type request struct {
	txn       int
	exclusive bool
}

// run calls execute with the index of each transaction, on up to the given number of goroutines,
// and returns when all calls have returned (LG1, LG2).
func (s *scheduler) run(batch Batch, workers int, execute func(txn int)) {
	s.requestLocks(batch)
	work := func(share []int) []int {
		for _, txn := range share {
			execute(txn)
		}
		return share
	}
	var done chan []int
	for busy := 0; busy > 0 || len(s.ready) > 0; {
		switch {
		case busy == 0 && len(s.ready) <= minShare:
			s.releaseLocks(batch, work(s.take(minShare)))
		case busy < workers && len(s.ready) > 0:
			if done == nil {
				done = make(chan []int)
			}
			share := s.take(max(minShare, len(s.ready)/(workers-busy)))
			go func(done chan<- []int) { done <- work(share) }(done)
			busy++
		default:
			s.releaseLocks(batch, <-done)
			busy--
		}
	}
}

// take removes up to n transactions from those that are ready.
func (s *scheduler) take(n int) (share []int) {
	n = min(n, len(s.ready))
	share = s.ready[:n]
	s.ready = s.ready[n:]
	return share
}

func (s *scheduler) requestLocks(batch Batch) {
	if s.queues == nil {
		s.queues = make(map[Account][]request)
	}
	s.missing = make([]int, len(batch))
	s.ready = make([]int, 0, len(batch))
	for i, t := range batch {
		for _, a := range t.Reads {
			s.acquire(a, request{txn: i})
		}
		for _, a := range t.Writes {
			s.acquire(a, request{txn: i, exclusive: true})
		}
		if s.missing[i] == 0 {
			s.ready = append(s.ready, i)
		}
	}
}

func (s *scheduler) releaseLocks(batch Batch, finished []int) {
	for _, i := range finished {
		for _, a := range batch[i].Reads {
			s.release(a)
		}
		for _, a := range batch[i].Writes {
			s.release(a)
		}
	}
}

// acquire grants a request or queues it. No request overtakes one that waits.
func (s *scheduler) acquire(a Account, r request) {
	if l := &s.locks[a]; l.queued || !l.grant(r) {
		l.queued = true
		s.queues[a] = append(s.queues[a], r)
		s.missing[r.txn]++
	}
}

// release gives up one hold on a lock, and grants the requests that can then proceed.
func (s *scheduler) release(a Account) {
	l := &s.locks[a]
	l.holders--
	if l.holders > 0 || !l.queued {
		return
	}
	queue := s.queues[a]
	for ; len(queue) > 0 && l.grant(queue[0]); queue = queue[1:] {
		txn := queue[0].txn
		s.missing[txn]--
		if s.missing[txn] == 0 {
			s.ready = append(s.ready, txn)
		}
	}
	l.queued = len(queue) > 0
	if l.queued {
		s.queues[a] = queue
	} else {
		delete(s.queues, a)
	}
}

// grant adds a holder, unless the request conflicts with the present ones.
func (l *lock) grant(r request) bool {
	if l.holders > 0 && (l.exclusive || r.exclusive) {
		return false
	}
	l.holders++
	l.exclusive = r.exclusive
	return true
}
