package retention

import (
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/tests/testenv"
)

// small returns a policy short enough to check every timestamp.
func small() Policy { return Policy{All: 20, Thin: []Tier{{Every: 5, For: 60}, {Every: 20, For: 200}}} }

func timestamps(k Retained, until hlc.Timestamp) []hlc.Timestamp {
	var all []hlc.Timestamp
	for t := range until {
		if k.Has(t) {
			all = append(all, t)
		}
	}
	return all
}

// RE1, RE2 and RE3 hold under random time steps, snapshot changes and policy changes.
func TestNext(t *testing.T) {
	for seed := range testenv.Seeds(t, 0, 60) {
		rng := rand.New(rand.NewPCG(seed, 1))
		p, k, now := small(), Retained{}, hlc.Timestamp(0)
		var snapshots []hlc.Timestamp
		for range 60 {
			now += hlc.Timestamp(rng.IntN(30))
			switch rng.IntN(8) {
			case 0:
				snapshots = append(snapshots, now)
			case 1:
				if len(snapshots) > 0 {
					snapshots = slices.Delete(snapshots, 0, 1)
				}
			case 2:
				p.All = time.Duration(1 + rng.IntN(40))
			case 3:
				p.Thin[rng.IntN(2)].For = time.Duration(rng.IntN(200))
			}
			before := timestamps(k, now+1)
			next := p.Next(k, snapshots, now)
			after := timestamps(next, now+1)
			for _, m := range after {
				if !slices.Contains(before, m) {
					t.Fatalf("RE1: seed %d: expired timestamp %v is retained at %v: %+v, then %+v",
						seed, m, now, k, next)
				}
			}
			for _, m := range before {
				wanted := m >= now-hlc.Timestamp(p.All) || slices.Contains(snapshots, m)
				for _, tier := range p.Thin {
					wanted = wanted || m%hlc.Timestamp(tier.Every) == 0 && m >= now-hlc.Timestamp(tier.For)
				}
				if retained := slices.Contains(after, m); retained != (wanted || m >= next.From) {
					t.Fatalf("RE2, RE3: seed %d: at %v, Has(%v) = %v; %+v, snapshots %v, policy %+v",
						seed, now, m, retained, next, snapshots, p)
				}
			}
			k = next
			if !slices.IsSorted(k.Points) || len(k.Points) > 0 && k.Points[len(k.Points)-1] >= k.From {
				t.Fatalf("seed %d: points are not sorted and before From: %+v", seed, k)
			}
		}
	}
}

// RE4: the result does not depend on when or how often Next ran.
func TestNextIsPathIndependent(t *testing.T) {
	p := small()
	snapshots := []hlc.Timestamp{7, 133, 512}
	var often Retained
	for now := range hlc.Timestamp(1000) {
		often = p.Next(often, snapshots, now)
		if again := p.Next(often, snapshots, now); !reflect.DeepEqual(again, often) {
			t.Fatalf("RE4: at %v %+v, and again %+v", now, often, again)
		}
		if once := p.Next(Retained{}, snapshots, now); !reflect.DeepEqual(once, often) {
			t.Fatalf("RE4: at %v %+v step by step, %+v at once", now, often, once)
		}
	}
}

// RE5: the queries agree with an exhaustive search.
func TestResolveAndAny(t *testing.T) {
	for _, k := range []Retained{
		{}, {From: 9}, {From: 20, Points: []hlc.Timestamp{3, 4, 11}}, {From: 12, Points: []hlc.Timestamp{0}},
	} {
		retained := timestamps(k, 30)
		for since := range hlc.Timestamp(30) {
			point, ok := k.Resolve(since)
			last := -1
			for i, m := range retained {
				if m <= since {
					last = i
				}
			}
			if ok != (last >= 0) || ok && point != retained[last] {
				t.Errorf("RE5: %+v at %v: %v, %v", k, since, point, ok)
			}
			for until := range hlc.Timestamp(30) {
				want := slices.ContainsFunc(retained, func(m hlc.Timestamp) bool { return m >= since && m < until })
				if got := k.Any(since, until); got != want {
					t.Errorf("RE5: %+v: Any(%v, %v) = %v", k, since, until, got)
				}
			}
		}
		if !k.Any(5, hlc.Latest) {
			t.Errorf("RE5: %+v does not retain a current version", k)
		}
	}
}

func TestForeverRetainsEverything(t *testing.T) {
	p := Policy{All: Forever, Thin: Default().Thin}
	now := hlc.FromTime(time.Date(2026, 11, 22, 10, 42, 0, 0, time.UTC))
	if k := p.Next(Retained{}, nil, now); k.From != 0 || len(k.Points) != 0 {
		t.Errorf("retained %+v, want everything", k)
	}
}

func TestValidate(t *testing.T) {
	for _, p := range []Policy{Default(), small(), {All: Forever}, {All: 1}} {
		if err := p.Validate(); err != nil {
			t.Errorf("%+v: %v", p, err)
		}
	}
	for _, p := range []Policy{{}, {All: -1}, {All: 1, Thin: []Tier{{}}},
		{All: 1, Thin: []Tier{{Every: 1, For: -1}}}, {All: 1, Thin: []Tier{{Every: 1, For: MaxPoints + 1}}},
		{All: 1, Thin: []Tier{{Every: 1, For: MaxPoints}, {Every: 1, For: 1}}}} {
		if err := p.Validate(); errs.KindOf(err) != errs.Invalid {
			t.Errorf("%+v: %v", p, err)
		}
	}
}

func TestPins(t *testing.T) {
	pins := Pins{{At: 3, Inos: []ids.Ino{5, 9}}, {At: 7, All: true}}
	for _, c := range []struct {
		ino          ids.Ino
		since, until hlc.Timestamp
		want         bool
	}{{9, 3, 4, true}, {9, 1, 3, false}, {9, 4, 7, false}, {6, 1, 7, false}, {6, 1, 8, true}, {0, 7, 8, true}} {
		if got := pins.Any(c.ino, c.since, c.until); got != c.want {
			t.Errorf("inode %d during [%d, %d) is pinned: %v", c.ino, c.since, c.until, got)
		}
	}
}
