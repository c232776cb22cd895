package outbox

import "time"

// The room bounds the wait of one change, but a program such as tar makes thousands. If a stream
// refilled the list after each of them, each would wait for a whole list, and no two steps would share
// a batch. So streams and series of small changes take turns:
//
//	stream  ====write====.........................====write====.............
//	series               |--wait for the list--|==run==|        |--wait--|==run==|
//	                     claim                 start   until    next
//
// While a series waits for the list, the disks are busy with the data of the streams. The series then
// runs for half as long as it has waited, and the streams write undisturbed for as long again. So the
// streams keep about three quarters of their time. A single change claims no turn.

const (
	// seriesGap is the longest pause within a series. On a busy machine, a program waits that long for a processor.
	seriesGap = 25 * time.Millisecond
	// minTurn and maxTurn bound how long a series runs.
	minTurn, maxTurn = 10 * time.Millisecond, 250 * time.Millisecond
	// startPatience is how long the streams wait at an empty list for a turn to start. The first change of
	// the turn usually needs a sync of their data.
	startPatience = 500 * time.Millisecond
	// turnPoll is how often a call that waits for the end of a turn looks at the clock.
	turnPoll = time.Millisecond
)

// turns says whose turn it is. Its times are those of Outbox.now.
type turns struct {
	calls   int           // small changes that are under way beside a stream
	process uint32        // that has claimed the turn, or wants it
	ended   time.Duration // when a change last ended; 0 if none has

	streamer uint32        // the process of the latest write of a stream
	streamed time.Duration // when that write came in; 0 if none has

	wanted             bool // a change that continues a series is waiting for the streams' turn to end
	claimed, started   bool
	since, until, next time.Duration // see the diagram; until is 0 while the list is in the way
	length             time.Duration // of the run
}

// begin counts a small change until end, and claims a turn if the change continues a series.
func (t *turns) begin(process uint32, now time.Duration) {
	if t.ended != 0 && now-t.ended < seriesGap {
		t.wanted = !t.claim(process, now)
	}
	t.calls++
}

// join is begin for a call that only prolongs the changes under way. It returns false if there are none.
func (t *turns) join() bool {
	if t.calls == 0 {
		return false
	}
	t.calls++
	return true
}

// end undoes begin or join. The first change that ends in a claimed turn starts the run.
func (t *turns) end(now time.Duration) {
	t.calls--
	t.ended = now
	t.wanted = t.wanted && t.calls > 0
	if t.claimed && !t.started {
		t.started = true
		t.length = min(max((now-t.since)/2, minTurn), maxTurn)
		t.until = now + t.length
	}
}

// claim reports whether the series have the turn, which they get unless it is the streams' turn.
func (t *turns) claim(process uint32, now time.Duration) bool {
	t.expire(now)
	if !t.claimed {
		t.process = process
	}
	if !t.claimed && now >= t.next {
		t.wanted = false
		t.claimed = true
		t.started = false
		t.since = now
		t.until = 0
		t.length = maxTurn
	}
	return t.claimed
}

// onEmptyList bounds the wait for the start of a claimed turn.
func (t *turns) onEmptyList(now time.Duration) {
	if t.claimed && t.until == 0 {
		t.until = now + startPatience
	}
}

// expire ends a turn that is over, or whose series is.
func (t *turns) expire(now time.Duration) {
	if t.claimed && (t.until != 0 && now >= t.until || t.calls == 0 && now-t.ended >= seriesGap) {
		t.claimed = false
		t.next = now + t.length
	}
}

// isClaimed reports whether streams must wait.
func (t *turns) isClaimed(now time.Duration) bool {
	if t.wanted {
		return t.claim(t.process, now)
	}
	t.expire(now)
	return t.claimed
}

// yield ends the turn that a process has claimed, if the process goes on with a stream. cp does so
// after it has created its file.
func (t *turns) yield(process uint32, now time.Duration) {
	if t.claimed && t.process == process {
		t.wanted = false
		t.claimed = false
		t.next = now
	}
}

func (t *turns) noteStream(process uint32, now time.Duration) {
	t.streamer = process
	t.streamed = now
}

// hasRivalLocked reports whether the changes of a process compete with a stream.
func (o *Outbox) hasRivalLocked(process uint32) bool {
	t := &o.turns
	return o.room.bytes > minRoom || len(o.room.waiting) > 0 ||
		t.streamer != process && t.streamed != 0 && o.now()-t.streamed < seriesGap
}

// beginChangeLocked calls turns.begin if a small change has a rival, and reports whether it has.
func (o *Outbox) beginChangeLocked(process uint32) bool {
	if !o.hasRivalLocked(process) {
		return false
	}
	o.turns.begin(process, o.now())
	return true
}

// endChange is turns.end for a callback.
func (o *Outbox) endChange() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.turns.end(o.now())
}

// mayBeginBatchLocked reports whether the streams let a step of a process begin a batch. The batch
// must be applied within batch.MaxLag, so the data ahead of it must take under half of that time.
func (o *Outbox) mayBeginBatchLocked(process uint32) bool {
	if !o.hasRivalLocked(process) {
		return true
	}
	now := o.now()
	return o.turns.claim(process, now) && o.room.bytes <= max(o.room.recent(now)/4, minRoom)
}
