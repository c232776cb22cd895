package main

import (
	"fmt"
	"math/rand/v2"
)

// The simulated building has a gateway in each room, which polls the room's sensors in turn.
var rooms = []string{"attic", "cellar", "kitchen"}

const (
	sensorsPerRoom = 4
	rounds         = 180
)

// An incident moves the temperature at one sensor for some rounds.
type incident struct{ from, to, peak int }

var incidents = map[string]incident{
	"kitchen-2": {from: 30, to: 55, peak: 24_000},
	"cellar-4":  {from: 75, to: 105, peak: -9_000},
	"attic-1":   {from: 95, to: 135, peak: 15_000},
	"kitchen-3": {from: 145, to: 170, peak: 20_000},
}

func sensorName(room string, i int) string { return fmt.Sprint(room, "-", i+1) }

// poll returns the readings of a room in one round: noise around 20 °C, a rare glitch, and the
// incidents. It always returns the same ones.
func poll(room, round int) []Reading {
	noise := rand.New(rand.NewPCG(uint64(room), uint64(round)))
	readings := make([]Reading, sensorsPerRoom)
	for i := range readings {
		r := Reading{Sensor: sensorName(rooms[room], i), Round: round, Value: 19_800 + noise.IntN(400)}
		if round > training && noise.IntN(150) == 0 {
			r.Value += 3_000
		}
		if in := incidents[r.Sensor]; in.from < round && round < in.to {
			r.Value += in.peak * 2 * min(round-in.from, in.to-round) / (in.to - in.from)
		}
		readings[i] = r
	}
	return readings
}
