package node

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/api/health"
	"dfs/internal/host/config"
)

// While there are writers, a scrub works a fortieth of the time, even if most of its steps meet none.
func TestScrubThrottle(t *testing.T) {
	for _, c := range []struct {
		writeEvery, idleFactor time.Duration
		least, most            float64 // share of the time
	}{
		{time.Microsecond, 0, 0.024, 0.026},
		{5 * time.Millisecond, 0, 0.024, 0.026},
		{5 * time.Millisecond, idlePauseFactor, 0.02, 0.04},
		{time.Hour, idlePauseFactor, 0.24, 0.26},
		{time.Hour, 0, 1, 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			const step = 1100 * time.Microsecond
			began, worked := time.Now(), time.Duration(0)
			throttle := new(scrubThrottles).of(t.TempDir(), func() uint64 {
				return uint64(time.Since(began) / c.writeEvery)
			})
			for ; time.Since(began) < time.Minute; worked += step {
				must(t, throttle.do(t.Context(), c.idleFactor, func() error { time.Sleep(step); return nil }))
			}
			if share := float64(worked) / float64(time.Since(began)); share < c.least || share > c.most {
				t.Errorf("%+v: the scrub works %.3f of the time", c, share)
			}
		})
	}
}

// The scheduled scrub finds damage that nobody reads, continues where it was before a restart, and
// remembers what it could not repair.
func TestScheduledScrub(t *testing.T) {
	const marker = "this text will rot"
	c := mountConfig(t)
	c.ScrubEvery = new(config.Duration)
	l := startNode(t, c)
	must(t, os.WriteFile(filepath.Join(c.Mount, "file"), bytes.Repeat([]byte(marker), 1000), 0o600))
	l.release()
	c.Mount = ""
	segment := filepath.Join(filesOf(c), "segments", "segment-0000000000")
	flip := func() {
		f, err := os.OpenFile(segment, os.O_RDWR, 0)
		must(t, err)
		defer f.Close()
		b := make([]byte, 1<<20)
		_, _ = f.ReadAt(b, 0)
		at := bytes.Index(b, []byte(marker)) + 100
		_, err = f.WriteAt([]byte{b[at] ^ 1}, int64(at))
		must(t, err)
	}
	awaitStatus := func(what string, ok func(*control.Status) bool) (st *control.Status) {
		t.Helper()
		eventually(t, what, func() bool {
			st, _ = control.GetStatus(t.Context(), c.Data)
			return st != nil && ok(st)
		})
		return st
	}
	isCorrupt := func(st *control.Status) bool { return st.Health.Has(health.Corrupt) }
	saved := func() (st scrubState) {
		text, _ := os.ReadFile(filepath.Join(filesOf(c), scrubStateName))
		_ = json.Unmarshal(text, &st)
		return st
	}
	save := func(text string) {
		must(t, os.WriteFile(filepath.Join(filesOf(c), scrubStateName), []byte(text), 0o600))
	}

	// A scrub that had passed the damage before a restart does not read it again.
	*c.ScrubEvery = config.Duration(time.Hour)
	startNode(t, c).shutdown() // the next start replays nothing
	flip()
	save(`{"began": "2020-01-01T00:00:00Z", "part": 1}`)
	l = startNode(t, c)
	eventually(t, "the end of the scrub", func() bool { return !saved().Finished.IsZero() })
	if st := awaitStatus("a status", func(*control.Status) bool { return true }); st.Scrub.Corrupt != 0 {
		t.Errorf("the scrub has started over: %+v", st.Scrub)
	}
	l.shutdown()

	// A position inside a record, as after a rebuild, is not mistaken for damage.
	save(`{"began": "2020-01-01T00:00:00Z", "from": 4097}`)
	l = startNode(t, c)
	if st := awaitStatus("the damage", isCorrupt); st.Scrub.Corrupt != 1 || st.Health.Verdict != control.Degraded ||
		!strings.Contains(st.Health.Summary, "group 1") {
		t.Errorf("%+v, %+v", st.Scrub, st.Health)
	}
	eventually(t, "the end of the scrub", func() bool { return !saved().Finished.IsZero() })
	l.shutdown()

	l = startNode(t, c)
	awaitStatus("the damage after a restart", isCorrupt)
	l.shutdown()

	flip()
	*c.ScrubEvery = config.Duration(time.Second)
	began := time.Now()
	l = startNode(t, c)
	st := awaitStatus("the next scrub", func(st *control.Status) bool { return st.Scrub.Finished.After(began) })
	if st.Health.Verdict != control.OK || len(saved().Suspects) > 0 {
		t.Errorf("after the damage has gone: %+v, %+v", st.Health, saved())
	}
	l.shutdown()
}
