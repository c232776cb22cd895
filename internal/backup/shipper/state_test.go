package shipper

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/backup/format"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/internal/rpc"
	"dfs/shards/statemachine"
)

const shards = 2

var all = []ids.Subgroup{0, 1, 2}

// BS2: however often attempts end early, the spans say exactly how far each key has come, and the state stays small.
func TestSpansFollowReports(t *testing.T) {
	const keys = 20
	rng, s, c := rand.New(rand.NewPCG(1, 1)), &State{}, &Chain{}
	s.Chains = []*Chain{c}
	var want [shards + 1][keys]hlc.Timestamp
	for attempt := range 2000 {
		if round, ok := c.Round(shards); ok {
			s.Commit(c, round)
		}
		c.Begin(0)
		r := Report{Attempt: c.Attempt, Run: format.Run{ID: format.RunID(fmt.Sprint(attempt))}, Subs: all}
		for at, end := 0, rng.IntN(len(all)*keys); at < end; {
			next := min(at+1+rng.IntN(keys), end)
			for ; at < next; at++ {
				want[at/keys][at%keys] = c.Attempt
			}
			if r.Done, r.End = at/keys, nil; at%keys > 0 {
				r.End = []byte{byte(at % keys)}
			}
			if err := c.Record(r); err != nil {
				t.Fatal(err)
			}
		}
		var got [shards + 1][keys]hlc.Timestamp
		for _, sub := range all {
			for _, span := range c.Spans(sub) {
				for key := range keys {
					if k := string(rune(key)); k >= string(span.From) && (span.To == nil || k < string(span.To)) {
						got[sub][key] = span.UpTo
					}
				}
			}
		}
		if got != want || len(c.Runs) > maxRuns || len(rpc.Marshal(c)) > 16<<10 || c.Cut != 0 {
			t.Fatalf("attempt %d: the chain %+v has\n%v, want\n%v", attempt, c, got, want)
		}
		if err := c.Abort(c.Attempt, shards, false); err != nil {
			t.Fatal(err)
		}
	}
	if c.Rounds == 0 {
		t.Error("no runs were written down")
	}
}

// BS2: of two leaders of a group, only one counts. A complete round cannot change.
func TestLateReports(t *testing.T) {
	c := &Chain{}
	c.Begin(0)
	first := Report{Attempt: c.Attempt, Run: format.Run{ID: "first"}, Subs: all, End: []byte("k")}
	second := Report{Attempt: c.Attempt, Run: format.Run{ID: "second"}, Subs: all, Done: len(all)}
	earlier := Report{Attempt: c.Attempt - 1, Run: first.Run, Subs: all, Done: len(all)}
	if err := c.Record(first); err != nil || c.Record(second) == nil || c.Record(earlier) == nil {
		t.Fatalf("the chain is %+v: %v", c, err)
	}
	first.Done, first.End = len(all), nil
	err := c.Record(first)
	round, complete := c.Round(shards)
	if err != nil || !complete || !errors.Is(c.Abort(c.Attempt, shards, false), errSuperseded) {
		t.Fatalf("the chain is %+v: %v", c, err)
	}
	if again, _ := c.Round(shards); !reflect.DeepEqual(again, round) || len(round.Runs) != 1 {
		t.Errorf("the round is %+v, and was %+v", again, round)
	}
}

func TestFailures(t *testing.T) {
	c := &Chain{}
	for i := range 20 {
		c.Begin(0)
		_ = c.Abort(c.Attempt, shards, true)
		if c.Fail(errs.Stale, 1, time.Hour); (c.Error != "") != (i >= quietFailures) {
			t.Errorf("after %d moves or failovers, the error is %q", i+1, c.Error)
		}
	}
	if c.Lead != maxLead || c.Retry != 1+hlc.Timestamp(maxBackoff) {
		t.Errorf("the chain is %+v", c)
	}
}

func TestShouldRenew(t *testing.T) {
	const day, gib = 24 * time.Hour, 1 << 30
	for _, test := range []struct {
		name             string
		keep, renew, age time.Duration
		size             int64
		want             bool
	}{
		{"mostly garbage", 90 * day, 0, 45 * day, 3 * gib, true},
		{"too young to expire soon", 90 * day, 0, 44 * day, 100 * gib, false},
		{"little garbage", 90 * day, 0, 900 * day, 2 * gib, false},
		{"nothing expires", retention.Forever, 0, 200 * 365 * day, 100 * gib, false},
		{"by age", retention.Forever, 30 * day, 30 * day, gib, true},
	} {
		s := &State{BackupSettings: control.BackupSettings{Keep: test.keep, Renew: test.renew}}
		s.Chains = []*Chain{{Cut: 1, Size: test.size}}
		if got := s.ShouldRenew(hlc.Timestamp(test.age), gib); got != test.want {
			t.Errorf("%s: %v", test.name, got)
		}
		if s.StartChain(hlc.Timestamp(test.age)); s.ShouldRenew(hlc.Timestamp(test.age), gib) {
			t.Errorf("%s: a third chain", test.name)
		}
	}
}

// Data that copies share is remembered however much other data comes between them.
func TestShippedKeepsCopies(t *testing.T) {
	var s shipped
	shared := statemachine.DataID{Len: 100}
	piece := statemachine.DataID{Off: 10, Len: 10, Copied: true}
	if !s.add(shared) || s.add(piece) {
		t.Fatal("a piece of uploaded data is new")
	}
	for i := range uint64(3 * maxShipped) {
		s.add(statemachine.DataID{Write: statemachine.WriteID{1, i}, Len: 1})
	}
	if s.add(shared) || !s.add(statemachine.DataID{Off: 50, Len: 51}) || len(s.recent) > maxShipped {
		t.Errorf("it has %d recent writes, and %v", len(s.recent), s.copied)
	}
}
