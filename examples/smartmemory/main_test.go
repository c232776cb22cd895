package main

import (
	"fmt"
	"log"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"dfs/replicated/replicatedtest"
	"dfs/tests/testenv"
)

// A console collects output while callbacks may still add to it.
type console struct {
	mu   sync.Mutex
	text strings.Builder
}

func (c *console) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.text.Write(p)
}

func (c *console) find(pattern string) []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return regexp.MustCompile("(?m)"+pattern).FindAllString(c.text.String(), -1)
}

// expect computes the sensors at a time from the acknowledgements. It shares no code with the model.
func expect(acks []ack, at time.Time) map[string]Sensor {
	sensors := map[string]Sensor{}
	for _, a := range acks {
		if a.at.After(at) {
			continue
		}
		s := sensors[a.Sensor]
		s.Latest, s.Model.Readings = a.Reading, a.Round+1
		if a.Round == 0 {
			s.Model.Mean = a.Value
		}
		off := a.Value - s.Model.Mean
		if limit := 5 * s.Model.Deviation; a.Round >= 20 && (off > limit || off < -limit) {
			s.Kept = append(s.Kept, a.Reading)
			s.Model.Streak++
		} else {
			s.Model.Mean += off / min(a.Round+1, 16)
			s.Model.Deviation += (max(off, -off) - s.Model.Deviation) / min(a.Round+1, 16)
			s.Model.Streak = 0
		}
		sensors[a.Sensor] = s
	}
	return sensors
}

func TestSmartMemory(t *testing.T) {
	ctx, rng, out := t.Context(), testenv.Rand(t), new(console)
	b, err := newBuilding(ctx, replicatedtest.Start(t, nodes), log.New(out, "", 0))
	if err != nil {
		t.Fatal(err)
	}
	byRound, err := b.stream(ctx, 0)
	if err != nil {
		t.Fatal(err)
	}
	if err := b.chart(ctx, byRound); err != nil {
		t.Fatal(err)
	}
	acks := slices.Concat(byRound...)

	// Each incident raises one alert in its third round, and the glitches raise none.
	alerts := out.find(`^ALERT.*`)
	for sensor, in := range incidents {
		if len(out.find(fmt.Sprintf(`^ALERT +%s .* round %d$`, sensor, in.from+3))) != 1 || len(alerts) != len(incidents) {
			t.Errorf("want one alert for %s, and %d in all; got %q", sensor, len(incidents), alerts)
		}
	}
	for begun := time.Now(); out.find(`^node 3 stops\n(.*\n)*view +[^3\n]*\n(.*\n)*view .*3`) == nil; {
		if time.Sleep(time.Millisecond); time.Since(begun) > time.Minute {
			t.Fatalf("want a view without node 3 and then one with it; got %q", out.find(`^view.*`))
		}
	}
	if lines := out.find(`^[a-z]+-\d +[▁-█]{60} +kept`); len(lines) != len(rooms)*sensorsPerRoom {
		t.Errorf("the chart has the lines %q", lines)
	}

	// Every node has the same cuts, also in the middle of a round and just before a reading.
	for i := range 30 {
		at := acks[rng.IntN(len(acks))].at.Add(-time.Duration(i % 2))
		got, err := sensorsAt(ctx, b.stores[i%nodes], at)
		if want := expect(acks, at); err != nil || !reflect.DeepEqual(got, want) {
			t.Fatalf("node %d at %v: %v\n got %v\nwant %v", i%nodes+1, at, err, got, want)
		}
		for _, room := range rooms {
			for j := 1; j < sensorsPerRoom; j++ {
				if got[sensorName(room, j)].Model.Readings > got[sensorName(room, j-1)].Model.Readings {
					t.Fatalf("at %v, %s is ahead of the sensor that is polled before it", at, sensorName(room, j))
				}
			}
		}
	}
}
