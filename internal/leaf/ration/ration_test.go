package ration

import (
	"testing"
	"time"
)

const limit, bite = 12 << 20, 1 << 10

// feast lets parties take turns until the pool admits none of them, and returns how much they got.
func feast(p *Pool[int], now time.Duration, parties ...int) (bytes int64) {
	for admitted := true; admitted; {
		admitted = false
		for _, party := range parties {
			if p.Admits(party, limit, now) {
				p.Charge(party, bite, now)
				bytes += bite
				admitted = true
			}
		}
	}
	return bytes
}

func TestGreedyPartiesLeaveRoom(t *testing.T) {
	for greedy, want := range map[int]int64{1: limit / 2, 2: limit * 2 / 3, 199: limit * 199 / 200} {
		p := &Pool[int]{Lifetime: time.Hour}
		var parties []int
		for party := range greedy {
			parties = append(parties, party)
		}
		if got := feast(p, 0, parties...); got < want-bite || got > want+int64(greedy)*bite {
			t.Errorf("%d parties got %d bytes, want %d", greedy, got, want)
		}
		if got := feast(p, 0, -1); got < (limit-want)/4 {
			t.Errorf("beside %d greedy parties, another got only %d bytes", greedy, got)
		}
	}
}

func TestChargesFade(t *testing.T) {
	p := &Pool[int]{Lifetime: time.Hour}
	feast(p, 0, 1)
	var got int64
	for now := time.Minute; now <= time.Hour; now += time.Minute {
		got += feast(p, now, 1)
	}
	if got < limit*45/100 || got > limit/2 {
		t.Errorf("a party got %d bytes in a lifetime, want about %d", got, limit/2)
	}
}

func TestRefundsDoNotAccumulate(t *testing.T) {
	p := &Pool[int]{Lifetime: time.Hour}
	p.Charge(1, bite, 0)
	p.Charge(1, -limit, 0)
	if got := feast(p, 0, 1); got != limit/2 {
		t.Errorf("after a refund, a party got %d bytes, want %d", got, limit/2)
	}
	if p.Clear(); !p.Admits(1, limit, 0) {
		t.Error("a charge has survived Clear")
	}
}
