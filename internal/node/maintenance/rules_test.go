package maintenance

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"dfs/internal/fs/budget"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
	"dfs/shards/statemachine"
)

// state is an index with a namespace and data shards.
type state struct {
	*testing.T
	x   *index.Index
	now hlc.Timestamp
}

func newState(t *testing.T) *state {
	s := &state{T: t, x: index.New(index.NewMem(), index.Config{})}
	s.apply(ids.Namespace, namespace.Init{}.Encode(), 0)
	return s
}

func (s *state) apply(sub ids.Subgroup, op []byte, size int) []byte {
	s.Helper()
	s.now++
	tx := s.x.Begin()
	kind, body := fsmachine.Machine{}.Apply(dataformat.Current, tx.Writer(sub, s.now), sub, s.now, op,
		statemachine.DataRef{LSN: uint64(s.now), Len: size})
	if err := tx.Commit(); err != nil || kind != errs.OK {
		s.Fatal(kind, err)
	}
	return body
}

func (s *state) create() ids.Ino {
	op := namespace.Create{Parent: ids.RootIno, Name: fmt.Sprint(s.now), Mode: namespace.Regular.Mode()}
	created, _ := namespace.DecodeCreateResult(s.apply(ids.Namespace, op.Encode(), 0))
	return created.Ino
}

func (s *state) trim(ino ids.Ino) {
	h := retain.InodeHorizon{Ino: ino, Horizon: retain.Horizon{Before: s.now, Stable: s.now}}
	s.apply(ids.Namespace, retain.Trim{Cutoff: s.now, Inodes: []retain.InodeHorizon{h}}.Encode(), 0)
}

// MT2: the namespace changes between the pages of a copy, and some pages fail.
func TestCopyOfRules(t *testing.T) {
	s, rng := newState(t), rand.New(rand.NewPCG(1, 1))
	var inos []ids.Ino
	for range 6 {
		inos = append(inos, s.create())
		s.trim(inos[len(inos)-1])
	}
	busy := true
	cache := ruleCache{fetch: func(_ context.Context, q rulesRequest) (rulesPage, error) {
		if busy {
			s.apply(ids.Namespace, retain.Snapshot{Name: fmt.Sprint("s", s.now)}.Encode(), 0)
			if s.trim(inos[rng.IntN(len(inos))]); rng.IntN(5) == 0 {
				return rulesPage{}, errs.Unavailable
			}
		}
		page := readRules(s.x.At(ids.Namespace, s.now), q, 2)
		page.At = s.now
		return page, nil
	}}
	names := s.x.At(ids.Namespace, hlc.Latest)
	for range 20 {
		copied, _ := cache.since(t.Context(), s.now+1)
		for _, ino := range inos {
			before, known := retain.HorizonOf(copied, ino).Before, retain.SnapshotTimes(copied)
			for _, at := range retain.SnapshotTimes(names) {
				if at <= before && !slices.Contains(known, at) {
					t.Fatalf("inode %d has horizon %d, but snapshot %d is unknown", ino, before, at)
				}
			}
		}
	}
	busy = false
	copied, err := cache.since(t.Context(), s.now)
	for _, ino := range inos {
		if got, want := retain.HorizonOf(copied, ino), retain.HorizonOf(names, ino); err != nil || got != want {
			t.Errorf("inode %d has horizon %v, want %v; error %v", ino, got, want, err)
		}
	}
}

// MT2: a page is durable.
func TestRulesAreDurable(t *testing.T) {
	c := routertest.New(t, routertest.Config{App: fsmachine.Machine{}, Shards: 1, Groups: 1})
	r := c.Replica(1)
	encoded := retain.SetBudget{Bytes: 1}.Encode()
	call, err := c.Router(1).Foreground().Submit(t.Context(), ids.Namespace, encoded, nil, router.SubmitOptions{})
	if err != nil {
		t.Fatal(err)
	}
	result, _ := call.Wait(t.Context())
	page, err := serveRules(t.Context(), r, rulesRequest{})
	if durable := r.Engine.Progress().Durable; err != nil || len(page.Rows) != 1 || durable < result.Version {
		t.Errorf("%d rows of version %v, durable up to %v; error %v", len(page.Rows), result.Version, durable, err)
	}
}

func (s *state) DataShard(ino ids.Ino) ids.Subgroup { return ids.ShardOf(ino, 2) }
func (s *state) DataLen(uint64) int64               { return 1 << 20 }

// MT3: of two files with the same history, only the one in the group with little space is thinned.
func TestGroupLimit(t *testing.T) {
	s, files := newState(t), map[ids.Subgroup]ids.Ino{}
	for len(files) < 2 {
		ino := s.create()
		files[s.DataShard(ino)] = ino
	}
	for range 20 {
		for sub, ino := range files {
			s.apply(sub, contents.Write{Ino: ino}.Encode(), 1<<20)
		}
	}
	census := budget.NewCensus(s.x, s.now)
	survey := budget.Survey{Shards: []ids.Subgroup{1, 2}, Cutoff: s.now, Limit: surveyLimit}
	part, err := survey.Measure(t.Context(), s.x, s.x.At(ids.Namespace, s.now), s)
	if census.Add(part); err != nil || census.Finish(t.Context()) != nil {
		t.Fatal(err)
	}
	roomy, tight := shards.Capacity{Total: 1 << 30, Free: 1 << 30}, shards.Capacity{Total: 100 << 20, Free: 10 << 20}
	gauges := map[ids.Group]reading{1: {Gauge: 1, Space: roomy}, 2: {Gauge: 2, Space: tight}}
	last, plan := tally{gauges: gauges, headroom: 1 << 40}, budget.Plan{}
	last.limitGroups(census.ByGroup([]ids.Group{1, 1, 2}), &plan)
	if len(plan.Ops) != 1 || plan.Ops[0].(retain.Trim).Inodes[0].Ino != files[2] {
		t.Errorf("plan %+v, want a trim of inode %d", plan.Ops, files[2])
	}

	// A group that outgrows its own limit calls for a census, although the cluster has room.
	last.over, last.byGroup[2] = false, 0
	for produced, want := range map[int64]bool{1 << 20: false, 20 << 20: true} {
		now := map[ids.Group]reading{1: gauges[1], 2: {Gauge: 2, Space: tight, Produced: produced}}
		if due := last.due(time.Now(), now, false, func(int64) int64 { return 1 << 40 }); due != want {
			t.Errorf("after %d bytes: due = %v", produced, due)
		}
	}
}

// A census takes its timestamp from one replica of the namespace. Another replica may serve the rules before it has
// applied that operation, and its clock may be behind.
func TestRulesAheadOfClock(t *testing.T) {
	simulate(t, func(w *world) {
		at := hlc.FromTime(time.Now().Add(50 * time.Millisecond))
		_, err := serveRules(w.Context(), w.Replica(near), rulesRequest{At: at})
		w.must(err)
	})
}

// A copy of the rules counts no sooner than ShareWindow after its last change, and without a pause between two
// copies.
func TestRulesSettleInTurn(t *testing.T) {
	simulate(t, func(w *world) {
		n := w.nodes[far]
		settler := &worker{Tasks: n.Tasks, Replica: Replica{Replica: w.Replica(far)}}
		const step = gcPollPeriod * 3 / 4
		const lag = int(statemachine.ShareWindow / step)
		settler.settledRules(w.Context()) // waits for the first copy
		var policies []time.Duration
		for i := range 3 * lag {
			policies = append(policies, time.Duration(i+1)*time.Hour)
			w.keepAll(policies[i])
			w.pass(step)
			policy, _ := retain.Retained(settler.settledRules(w.Context()))
			if i >= lag && policy.All != policies[i-lag] {
				w.Errorf("after change %d, the policy is %v; want %v", i, policy.All, policies[i-lag])
			}
		}
	})
}

// A copy of the rules that never settles does not hold up the later ones.
func TestRulesThatNeverSettle(t *testing.T) {
	simulate(t, func(w *world) {
		settler := &worker{Tasks: w.nodes[far].Tasks, Replica: Replica{Replica: w.Replica(far)}}
		settler.settledRules(w.Context())
		settler.settling = []rules{{stamp: 1, upTo: settler.now() + hlc.Timestamp(time.Hour)}}
		for i := range 2 * maxSettling {
			want := time.Duration(i+1) * time.Hour
			w.keepAll(want)
			w.pass(gcPollPeriod)
			settler.settledRules(w.Context())
			w.pass(statemachine.ShareWindow)
			policy, _ := retain.Retained(settler.settledRules(w.Context()))
			if policy.All != want {
				w.Errorf("the policy is %v; want %v", policy.All, want)
			}
		}
	})
}
