package node

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/tasks"
	"dfs/versionlog"
)

const (
	scrubStateName = "scrub" // in the directory of a replica

	firstScrubDelay = 10 * time.Minute // for a replica that has never been scrubbed
	scrubPollPeriod = 10 * time.Second // also how often a scrub saves its position
	recheckPeriod   = time.Minute      // for records that could not be repaired
	repairTime      = time.Second      // a corrupt record counts as a fault once its repair has taken so long
	maxSuspects     = 64
)

// scrubState is what a replica remembers about its scrubs. It is advisory: without it, the next scrub
// comes early. So its file has no checksum, and is not synced.
type scrubState struct {
	Finished time.Time `json:"finished,omitzero"` // the last complete scrub
	Began    time.Time `json:"began,omitzero"`    // the scheduled scrub that is in progress
	Part     int       `json:"part"`              // with From, the position of that one
	From     uint64    `json:"from"`

	// Suspects has the starts of the segments with records that could not be repaired.
	Suspects []versionlog.LSN `json:"suspects,omitempty"`
}

// A scrubSchedule scrubs one running replica from time to time. It is safe for concurrent use.
type scrubSchedule struct {
	replica  localReplica
	throttle *scrubThrottle
	every    time.Duration // from the end of one scrub to the start of the next; 0 for never
	now      func() time.Time
	inPlace  func() error // fails if the data directory is gone; nothing may be written then
	started  time.Time

	saving sync.Mutex // keeps the writes of the file in order
	mu     sync.Mutex
	state  scrubState
}

// runScrubs runs the schedule of a replica until ctx ends.
func (c *controlAPI) runScrubs(ctx context.Context, r localReplica) {
	s := &scrubSchedule{
		replica: r, throttle: c.throttles.of(r.dir.Path, c.activity), every: c.cfg.ScrubPeriod(),
		now: c.clock.Time, inPlace: c.data.CheckInPlace, started: c.clock.Time(),
	}
	s.load()
	c.schedules.Store(r.engine, s)
	defer c.schedules.Delete(r.engine)
	s.run(ctx)
}

func (s *scrubSchedule) path() string { return filepath.Join(s.replica.dir.Path, scrubStateName) }

// load reads the state. The log may have been replaced since it was saved, and only the starts of segments
// are valid positions in any log.
func (s *scrubSchedule) load() {
	text, err := os.ReadFile(s.path())
	st := &s.state
	log := s.replica.storage.Log
	if err != nil || json.Unmarshal(text, st) != nil || st.Part < 0 || st.Part >= scrubParts {
		*st = scrubState{}
	}
	if st.Part == scrubLog {
		start, _ := log.SegmentAround(versionlog.LSN(st.From))
		st.From = uint64(start)
	}
}

// update changes the state, and saves it if asked to.
func (s *scrubSchedule) update(save bool, change func(*scrubState)) {
	s.saving.Lock()
	defer s.saving.Unlock()
	s.mu.Lock()
	change(&s.state)
	text, _ := json.Marshal(s.state) // cannot fail
	s.mu.Unlock()
	if !save || s.inPlace() != nil {
		return
	}
	err := os.WriteFile(s.path()+".new", text, 0o600)
	if err == nil {
		err = os.Rename(s.path()+".new", s.path())
	}
	if err != nil {
		s.replica.log.Warn("cannot save the position of the scrub", "err", err)
	}
}

func (s *scrubSchedule) current() scrubState {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state
}

// due returns when the next scrub should begin, or when the present one has.
func (s *scrubSchedule) due(st scrubState) time.Time {
	switch {
	case !st.Began.IsZero():
		return st.Began
	case st.Finished.IsZero() || st.Finished.After(s.now()): // the clock was wrong
		return s.started.Add(min(s.every, firstScrubDelay))
	}
	return st.Finished.Add(s.every)
}

// finish records a complete scrub, be it that of a command.
func (s *scrubSchedule) finish() {
	s.update(true, func(st *scrubState) { *st = scrubState{Finished: s.now(), Suspects: s.suspects()} })
}

// suspects returns the present value for scrubState.Suspects.
func (s *scrubSchedule) suspects() (starts []versionlog.LSN) {
	for _, lsn := range s.replica.engine.Data().Unrepaired(0) {
		start, _ := s.replica.storage.Log.SegmentAround(lsn)
		starts = append(starts, start)
	}
	starts = slices.Compact(starts)
	return starts[:min(len(starts), maxSuspects)]
}

func (s *scrubSchedule) run(ctx context.Context) {
	var rechecked time.Time
	for period := time.Second; tasks.Sleep(ctx, tasks.Aligned(period)); {
		if engine := s.replica.engine; !engine.Serving() || engine.Rebuilder().Damaged() { // it may be replaced
			continue
		}
		if time.Since(rechecked) >= recheckPeriod {
			s.recheck(ctx)
			rechecked = time.Now()
		}
		period = scrubPollPeriod
		if s.every == 0 {
			continue
		}
		wait := s.due(s.current()).Sub(s.now())
		period = min(max(wait, time.Second), period)
		if wait > 0 {
			continue
		}
		if err := s.advance(ctx); err != nil && ctx.Err() == nil {
			s.replica.log.Warn("the scrub will continue later", "reason", err)
			period = recheckPeriod
		}
	}
}

// advance continues the scheduled scrub until it ends or it is time for a recheck.
func (s *scrubSchedule) advance(ctx context.Context) error {
	s.update(false, func(st *scrubState) {
		if st.Began.IsZero() {
			st.Began = s.now()
		}
	})
	defer s.update(true, func(*scrubState) {})
	for began, saved := time.Now(), time.Now(); ctx.Err() == nil && time.Since(began) < recheckPeriod; {
		at := s.current()
		out := new(control.Scrub)
		if at.Began.IsZero() { // a command has overtaken it
			return nil
		}
		req := control.ScrubRequest{Part: at.Part, From: at.From}
		err := s.throttle.do(ctx, idlePauseFactor, func() error {
			if err := s.inPlace(); err != nil {
				return err
			}
			return s.replica.scrub(ctx, req, out)
		})
		for _, damage := range out.Damaged {
			s.replica.log.Error("the scrub has found damage that it cannot repair", "damage", damage)
		}
		switch {
		case err != nil:
			return err
		case out.Rebuild != nil:
			return errors.New(out.Rebuild.Reason)
		case out.Done:
			s.replica.log.Info("scrubbed the replica", "began", at.Began)
			s.finish()
			return nil
		}
		save := time.Since(saved) >= scrubPollPeriod || len(out.Damaged) > 0
		if save {
			saved = time.Now()
		}
		s.update(save, func(st *scrubState) {
			if !st.Began.IsZero() {
				st.Part = out.Part
				st.From = out.Next
				st.Suspects = s.suspects()
			}
		})
	}
	return nil
}

// recheck scrubs the segments with records that could not be repaired: a peer with a good copy may be back,
// or the records may have expired. After a restart, that also makes the engine find them again.
func (s *scrubSchedule) recheck(ctx context.Context) {
	saved := s.current().Suspects
	for _, start := range slices.Compact(slices.Sorted(slices.Values(slices.Concat(saved, s.suspects())))) {
		from, end := s.replica.storage.Log.SegmentAround(start)
		for done := false; !done && from < end; {
			err := s.throttle.do(ctx, idlePauseFactor, func() error {
				r, err := s.replica.engine.Scrub(from, scrubStepBytes)
				from = r.Next
				done = r.Done
				return err
			})
			if err != nil || ctx.Err() != nil {
				return
			}
		}
	}
	if now := s.suspects(); ctx.Err() == nil && !slices.Equal(now, saved) {
		s.update(true, func(st *scrubState) { st.Suspects = now })
	}
}

// scrubStatus sums up the schedules of the running replicas.
func (c *controlAPI) scrubStatus() *control.ScrubStatus {
	sum := &control.ScrubStatus{
		Every:   c.cfg.ScrubPeriod(),
		Corrupt: c.repairs.Corrupt.Load(), Repaired: c.repairs.Repaired.Load(), Rebuilds: c.repairs.Rebuilds.Load(),
	}
	first := true
	for _, v := range c.schedules.Range {
		s := v.(*scrubSchedule)
		st := s.current()
		if first || st.Finished.Before(sum.Finished) {
			sum.Finished = st.Finished
		}
		if due := s.due(st); s.every > 0 && (first || due.Before(sum.Due)) {
			sum.Due = due
		}
		first = false
		if s.every > 0 && !st.Began.IsZero() {
			sum.Running = true
			if st.Part == scrubLog {
				sum.Remaining += max(0, int64(s.replica.storage.Log.End())-int64(st.From))
			}
		}
		sum.Unrepaired += len(s.replica.engine.Data().Unrepaired(repairTime))
	}
	return sum
}
