package vfs

import (
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/fs/state"
)

// shell is a process that runs programs when it is told to.
type shell struct {
	state.Threads
	children uint64
	delay    time.Duration
}

func (*shell) Process(thread uint32) uint32 { return thread }
func (s *shell) Children(uint32) uint64     { return s.children }

func (s *shell) RunDelay(uint32) time.Duration { return s.delay }

// U32: only a process that does nothing but change files has a burst.
func TestBursts(t *testing.T) {
	const changes = 100
	for name, c := range map[string]struct {
		thread        uint32
		pause, waits  time.Duration // after each change
		starves       time.Duration // after each change, it waits for a processor
		spawns, stall int           // it runs a program at every spawns-th change, and sleeps at change stall
		want          int
	}{
		"tar":            {thread: 1, pause: time.Millisecond, want: changes - BurstChanges},
		"a slow cluster": {thread: 1, waits: time.Second, want: changes - BurstChanges},
		// The mount does not read the delay for the first change of a process, which is often its only one.
		"a busy machine":                    {thread: 1, starves: 2 * resumeGap, want: changes - BurstChanges - 1},
		"a paced program on a busy machine": {thread: 1, starves: time.Second, pause: burstGap + 1},
		"a script on a busy machine":        {thread: 1, starves: time.Second, spawns: 10},
		"a sleep on a busy machine": {
			thread: 1, starves: burstGap / 2, stall: 50, want: changes - BurstChanges - resumeChanges,
		},
		"a short sleep":     {thread: 1, stall: 50, want: changes - BurstChanges - resumeChanges},
		"a script":          {thread: 1, pause: time.Millisecond, spawns: 10},
		"a loop, then date": {thread: 1, pause: time.Millisecond, spawns: 80, want: 80 - BurstChanges},
		"a paced program":   {thread: 1, pause: burstGap + 1},
		"an unseen thread":  {},
	} {
		synctest.Test(t, func(t *testing.T) {
			sh, bs, queued := &shell{}, &bursts{}, 0
			caller := (&state.Callers{Threads: sh}).New(t.Context(), nil, state.Origin{Thread: c.thread})
			for i := 1; i <= changes; i++ {
				if bs.count(caller) {
					queued++
				}
				waited := bs.waiting(caller)
				time.Sleep(c.waits)
				waited()
				time.Sleep(c.starves)
				sh.delay += c.starves
				if time.Sleep(c.pause); i == c.stall {
					time.Sleep(5 * burstGap)
				} else if c.spawns > 0 && i%c.spawns == 0 {
					sh.children++
				}
			}
			if queued != c.want {
				t.Errorf("%s: %d changes are in a burst, want %d", name, queued, c.want)
			}
		})
	}
}
