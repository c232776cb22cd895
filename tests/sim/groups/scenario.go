package groups

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"dfs/internal/fabric/sim"
	"dfs/internal/leaf/ids"
	"dfs/shards"
	"dfs/versionlog"
)

// The phases of a run.
const (
	working   = iota // with faults and changes of the layout
	settling         // all is healed, and the calls and the moves finish
	verifying        // the mounts read the final state
)

// settleTime bounds each of the later phases.
const settleTime = time.Minute

// A scenario is one run with random parameters, workload and faults.
type scenario struct {
	*cluster
	*history
	world      *world     // nil unless the run has objects
	tenancy    *tenancy   // nil unless the run has leases
	reaping    *reaping   // nil unless the run has open files
	striping   *striping  // nil unless the files have chunks
	mounting   *mounting  // nil unless programs use whole mounts
	chronicle  *chronicle // nil unless the run makes a history of package histories
	upgrades   *upgrades  // nil unless the machines change their releases
	seed       uint64
	duration   time.Duration // of the first phase, as planned
	end        time.Duration // of the first phase; removeQuorum or hideGroup may postpone it
	quietUntil time.Duration // there is no new fault or change of the layout before this time
	think      time.Duration // mean pause of a worker
	skew       time.Duration // largest offset of a clock
	faults     []func()      // the kinds of faults in this run
	phase      int

	thins  bool // retention discards history
	aimed  bool // crashes are aimed at moves and fences
	stormy bool // most faults are storms, and groups are large enough to split
	loses  bool // a side of a move may be lost
	loss   loss
	storm  *storm // the one that is under way, or nil

	running        map[ids.NodeID]*mount
	active         ids.Group // has executed the latest operation
	initialized    bool      // a mount has begun to create the root directory
	bursts         int       // calls of burst
	moves, reverts int       // that have reached these outcomes
	fencings       int       // routers that have stopped

	defragments          bool // the nodes defragment files
	defragmented, outrun int  // calls of Defragment that succeeded, and that met a change

	severalDisks bool // see useDisks
	planning     planning
	formation    *formation // nil unless the nodes join one by one
	disaster     *disaster  // nil unless nodes and disks are lost together

	wipes int // see wipe

	copies bool // half of the operations on files copy from another shard
	loans  int  // rows that moves have tried to borrow
}

func newScenario(seed uint64) *scenario { return newScenarioWith(seed, nil) }

// newScenarioWith lets adjust, if it is not nil, change what the seed has chosen before the machines exist.
func newScenarioWith(seed uint64, adjust func(s *scenario, p *parameters, nodes *int)) *scenario {
	const us, ms = time.Microsecond, time.Millisecond
	rng := rand.New(rand.NewPCG(seed, 0x6209))
	s := &scenario{
		history: newHistory(dataShards + 1), seed: seed, running: map[ids.NodeID]*mount{},
		defragments: seed%3 == 0,
		duration:    pick(rng, 600*ms, 1000*ms, 2000*ms), skew: pick(rng, 0, 5*ms, 100*ms),
	}
	s.thins = rng.IntN(5) == 0
	s.think = s.duration / pick[time.Duration](rng, 4, 8, 16)
	p := parameters{
		app:      recorder{s: s},
		rootRing: 64 << 10, segmentSize: versionlog.MinSegmentSize,
		importBytes: pick(rng, 512, 2048, 8192), lowDisk: s.thins || rng.IntN(4) == 0,
		rebuildAfter: time.Hour, replicas: pick(rng, 3, 7),
		engine: shards.Config{
			Shards: dataShards, RingBytes: 64 << 10, SyncAfter: pick(rng, 50*ms, 400*ms),
			Heartbeat: 150 * ms, SuspectAfter: 600 * ms, Grace: 100 * ms, MaxSkew: 250 * ms,
			CompareEvery: 700 * ms, // so that comparisons meet the faults
		},
		wakeup: pick(rng, us, 20*us, 500*us), sync: pick(rng, 20*us, ms, ms, 10*ms),
		link:   pick(rng, 5*us, 50*us, 500*us, 3*ms),
		routes: pick(rng, ms, ms, 20*ms, 200*ms),
	}
	network := sim.Config{
		Seed: rng.Uint64(), MinDelay: int64(p.link / 2), MaxDelay: int64(p.link), Early: pick(rng, 0, 0, 0.1),
		MinRetry: int64(ms), MaxRetry: int64(pick(rng, 2*ms, 50*ms)), Tear: pick(rng, 0, 0, 0, 0.05),
	}
	nodes := pick(rng, 3, 4, 4, 5)
	s.stormy = rng.IntN(3) == 0
	s.loses = !s.stormy && rng.IntN(4) == 0
	if s.stormy {
		nodes = pick(rng, 4, 5, 5, 5)
	} else if s.loses { // every node has all data of the root group
		nodes, p.replicas, p.rebuildAfter = 5, 7, pick(rng, time.Second, time.Hour)
		s.duration *= 2 // until subgroups move between groups other than the root
	}
	if adjust != nil {
		adjust(s, &p, &nodes)
	}
	s.cluster = newCluster(p, rng, network, nodes, pick(rng, 1, 1, 2))
	s.onMilestone, s.onRecreated = s.reach, s.noteEmptied
	s.onTakeover = s.checkTakeover
	s.onStart, s.onFenced, s.onAdvance = s.startMount, s.checkFenced, s.disturbMove
	for _, m := range s.machines {
		m.offset = s.randomOffset()
	}
	s.planner = s.planFirstGroup
	s.chooseFaults()
	return s
}

// run executes the scenario and returns the failure, or "" on success.
func (s *scenario) run() failure {
	return s.try(func() {
		for _, m := range s.machines {
			m.start()
		}
		if s.chronicle != nil {
			s.chronicle.run()
			return
		}
		s.mounting.awaitReady()
		s.after(s.delay(s.duration/20), s.administer)
		s.repeat(s.duration/12, s.administer)
		s.repeat(s.duration/pick[time.Duration](s.rng, 2, 4, 8), s.injectFault)
		for s.end = s.duration; s.now() < s.end; {
			s.runFor(s.end-s.now(), nil)
		}
		for s.quietUntil = forever; s.storm != nil; {
			s.runFor(20*time.Millisecond, nil)
		}
		s.note(0, "the faults end")
		s.after(time.Second, s.correctClocks)
		s.settle(settling, func(m *mount) bool { return m.synced })
		s.settle(verifying, func(m *mount) bool { return m.verified })
		if s.rewound && !s.loss.forGood() {
			fail("GS20: a replica was rewound, although nothing is lost")
		}
		if s.beyondRepair() {
			return
		}
		// A rewind takes back what the mounts have seen and synced, and the model of check has no leases.
		if s.compareGroups(); !s.rewound && s.tenancy == nil && s.mounting == nil {
			s.check()
		}
		s.striping.finish()
	})
}

// roundTrip returns roughly how long an operation takes.
func (s *scenario) roundTrip() time.Duration { return 3 * (s.link + s.wakeup) }

// burst makes many workers act at about the same time.
func (s *scenario) burst() {
	s.bursts++
	s.wakeAll()
}

// volley makes most mounts write to a subgroup at about the same time.
func (s *scenario) volley(sub ids.Subgroup) {
	for _, m := range s.machines {
		if m.process != nil && s.phase == working && s.rng.IntN(4) > 0 {
			s.running[m.id].addWorker(func(w *worker) {
				w.sleep(s.delay(s.roundTrip()))
				w.writeOne(sub)
			})
		}
	}
}

// repeat calls fn at random intervals during the first phase.
func (s *scenario) repeat(mean time.Duration, fn func()) {
	s.after(s.delay(mean), func() {
		if s.phase == working {
			fn()
			s.repeat(mean, fn)
		}
	})
}

// settle runs a phase until all mounts are done and the layout is in effect.
func (s *scenario) settle(phase int, done func(*mount) bool) {
	s.phase = phase
	s.wakeAll()
	limit := settleTime
	if s.striping != nil { // a run without faults writes megabytes, which a move may copy 512 bytes at a time
		limit *= 60
	}
	for end := s.now() + limit; s.unsettled(done) != nil && !s.beyondRepair(); s.runFor(20*time.Millisecond, nil) {
		if s.now() > end {
			fail("GS7: %v after the faults have ended, %v", limit, s.unsettled(done))
		}
	}
}

// unsettled describes what is not finished yet, if anything.
func (s *scenario) unsettled(done func(*mount) bool) error {
	registry := s.registry
	for _, g := range registry.layout.Groups {
		if r := registry.records[g.ID]; !slices.Equal(r.Nodes, g.Nodes) || !slices.Equal(r.Members, g.Nodes) {
			return fmt.Errorf("group %d is %+v instead of on %v", g.ID, r, g.Nodes)
		}
	}
	if moves := registry.layout.Moves; len(moves) > 0 {
		return fmt.Errorf("the moves %+v are not over", moves)
	}
	if err := errors.Join(s.unplanned(), s.disaster.unsettled(), s.reaping.unsettled(), s.upgrades.unsettled()); err != nil {
		return err
	}
	if s.world != nil && s.world.unsettled() != nil {
		return fmt.Errorf("program %d is still waiting", s.world.unsettled().number)
	}
	for _, m := range s.machines {
		if slices.Contains(s.loss.gone, m.id) {
			continue
		}
		if m.process == nil || m.process.editing || !done(s.running[m.id]) {
			return fmt.Errorf("%s is still waiting", name(m.id))
		}
		if !m.id.IsClient() && slices.ContainsFunc(registry.layout.Groups, m.misplaced) {
			return fmt.Errorf("%s has not put its disks in order: %+v", name(m.id), m.shelf)
		}
		for _, r := range m.process.replicas {
			if !r.Engine.Serving() && slices.Contains(s.replicasOf(r.ID), m.id) {
				return fmt.Errorf("group %d does not serve on %s", r.ID, name(m.id))
			}
		}
	}
	return nil
}
