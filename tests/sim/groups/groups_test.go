package groups

import (
	"flag"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"sync"
	"testing"
	"time"

	"dfs/tests/testenv"
)

var (
	seedsFlag = flag.Int("seeds", 30, "number of seeds to run")
	firstFlag = flag.Uint64("first", 1, "first seed")
	stopFlag  = flag.Int("failures", 1, "stop after this many seeds have failed")
	traceFlag = flag.Bool("trace", false, "with DFS_SEED, print every event")
)

// TestMain raises the GC target, since runs have a small and short-lived heap.
func TestMain(m *testing.M) {
	debug.SetGCPercent(800)
	os.Exit(m.Run())
}

// report formats a failed run. tests/mutants parses its first two lines.
func report(test string, s *scenario, failed failure) string {
	return fmt.Sprintf("seed %d, after %v of virtual time, with %d nodes:\n%s\n\nthe last events:\n%s\n"+
		"replay: DFS_SEED=%d go test ./tests/sim/groups -run %s -args -trace\n",
		s.seed, s.now(), len(s.nodes), failed, s.trace.last(), s.seed, test)
}

// totals sums up what has happened in runs.
type totals struct {
	seeds, failed, operations, rejected, lost, reads, syncs    int
	moves, crashes, takeovers, truncations, fencings           int
	updates, lostUpdates, panics, queries, restores, epochs    int
	digests                                                    int
	reverts, losses, emptied, rewinds, beyondRepair            int
	defragmented, outrun, fences, skips, loans                 int
	leasedReads, smallReads, echoed, withheld, secrets         int
	subdirs, owners, acls, capabilities                        int
	refusals, recalls, revocations                             int
	replaced, restored, relocated                              int
	deadDisks, recoveries, turnedBack, rotations, handovers    int
	downgrades, refusedStarts, refusedFinalizations, finalized int
	missedMoves, wipes, skippedIncarnations                    int
	deleted, kept, reopened, refusedOpens                      int
	outlived, refusedScripts, cleanEnds                        int
	queued, lostQueues                                         int
	buffered, writtenThrough, cachedReads, grantedAtCreate     int
	simulated                                                  time.Duration
	stripingCounts
	mountingCounts
	chronicleCounts
}

func (t *totals) add(s *scenario) {
	t.seeds, t.operations, t.simulated = t.seeds+1, t.operations+len(s.operations), t.simulated+s.now()
	t.moves, t.crashes, t.takeovers = t.moves+s.moves, t.crashes+len(s.crashes), t.takeovers+s.takeovers
	t.defragmented, t.outrun = t.defragmented+s.defragmented, t.outrun+s.outrun
	t.truncations, t.fencings = t.truncations+s.truncations, t.fencings+s.fencings
	t.wipes += s.wipes
	t.skippedIncarnations += s.skippedIncarnations
	t.rewinds, t.loans = t.rewinds+count(s.rewound), t.loans+s.loans
	t.reverts, t.losses = t.reverts+s.reverts, t.losses+count(s.loss.happened)
	t.emptied, t.beyondRepair = t.emptied+count(s.loss.emptied[:]...), t.beyondRepair+count(s.beyondRepair())
	for _, o := range s.operations {
		if o.result != nil && !o.result.survived && s.tenancy == nil { // check finds the survivors
			t.lost++
		} else if o.result != nil && o.result.kind != 0 {
			t.rejected++
		}
	}
	for _, m := range s.machines {
		t.replaced, t.restored, t.relocated = t.replaced+m.replaced, t.restored+m.restored, t.relocated+m.relocated
	}
	if d := s.disaster; d != nil {
		t.deadDisks += d.deadDisks
		t.recoveries += count(d.recovered)
		t.turnedBack += count(d.turnedBack)
		t.missedMoves += count(d.recovered && d.missedMove)
		t.rotations += d.keys.generation - 1
		t.handovers += d.keys.handovers
	}
	if u := s.upgrades; u != nil {
		t.downgrades += u.downgrades
		t.refusedStarts += u.refusedStarts
		t.refusedFinalizations += u.refusedFinalizations
		t.finalized += count(u.finalizedEarly)
	}
	if y := s.striping; y != nil {
		t.stripingCounts.add(y.stripingCounts)
	}
	if y := s.mounting; y != nil {
		t.mountingCounts.add(y.mountingCounts)
	}
	if y := s.chronicle; y != nil {
		t.chronicleCounts.add(y.chronicleCounts)
	}
	if y := s.reaping; y != nil {
		t.deleted += y.deleted
		t.kept += y.kept
		t.reopened += y.reopened
		t.refusedOpens += y.refused
	}
	for _, f := range s.fences {
		t.fences, t.skips = t.fences+1, t.skips+count(f.skipped)
	}
	for _, m := range s.mounts {
		t.reads, t.syncs = t.reads+len(m.reads), t.syncs+len(m.syncs)
		if m.outbox != nil {
			t.queued += int(m.outbox.WriteBack().Stats().Queued)
		}
	}
	if y := s.tenancy; y != nil {
		t.leasedReads, t.refusals = t.leasedReads+y.leasedReads, t.refusals+y.refusals
		t.smallReads += y.smallReads
		t.lostQueues += count(y.lostQueues > 0)
		if all := y.scripts; all != nil {
			t.outlived += all.outlived
			t.refusedScripts += all.refused
			t.cleanEnds += all.cleanEnds
		}
		if g := y.walking; g != nil {
			t.subdirs += g.subdirs
			t.owners += g.owners
			t.acls += g.acls
			t.capabilities += g.capabilities
		}
		if f := y.confinement; f != nil {
			t.echoed += f.echoed
			t.withheld += f.withheld
			t.secrets += len(f.secrets)
		}
		if g := y.sharing; g != nil {
			t.buffered += g.buffered
			t.writtenThrough += g.writtenThrough
			t.cachedReads += g.cachedReads
			t.grantedAtCreate += g.grantedAtCreate
		}
		for _, h := range y.holders {
			t.recalls, t.revocations = t.recalls+int(h.Stats().Recalls), t.revocations+int(h.Stats().Revocations)
		}
	}
	if w := s.world; w != nil {
		t.updates, t.queries, t.restores = t.updates+len(w.updates), t.queries+len(w.queries), t.restores+w.restores
		t.lostUpdates, t.panics, t.epochs = t.lostUpdates+w.lostUpdates, t.panics+w.panics, t.epochs+w.epochs
		t.digests += w.digests
	}
}

func count(conditions ...bool) (n int) {
	for _, holds := range conditions {
		if holds {
			n++
		}
	}
	return n
}

func (t totals) String() string {
	return fmt.Sprintf("%d seeds, %.1f simulated hours: %d operations (%d rejected, %d lost after their result), "+
		"%d reads, %d syncs, %d moves, %d crashes, %d takeovers, %d log truncations, %d fenced routers",
		t.seeds, t.simulated.Hours(), t.operations, t.rejected, t.lost, t.reads, t.syncs,
		t.moves, t.crashes, t.takeovers, t.truncations, t.fencings) +
		fmt.Sprintf(", %d fences (%d skipped a group)", t.fences, t.skips) +
		fmt.Sprintf(", %d defragmentations (%d more refused)", t.defragmented, t.outrun) +
		fmt.Sprintf(", %d reverted moves, %d losses (%d emptied subgroups, %d rewinds, %d beyond repair)",
			t.reverts, t.losses, t.emptied, t.rewinds, t.beyondRepair)
}

// GS1 GS2 GS3 GS4 GS5 GS6 GS7 GS8 GS9 GS18 GS19 GS20 GS21 RT10: TestSim runs the seeds, one worker per processor.
func TestSim(t *testing.T) { t.Log(runSeeds(t, newScenario)) }

// GS12 GS13 GS14 GS15 GS16 GS17 OB1 OB3 OB4 OB5 OB7 OB12: TestObjects is TestSim with objects.
func TestObjects(t *testing.T) {
	total := runSeeds(t, newObjectScenario)
	t.Logf("%v; %d updates (%d panicked, %d lost after their delivery), %d queries, %d restores, %d new epochs, %d digests",
		total, total.updates, total.panics, total.lostUpdates, total.queries, total.restores, total.epochs, total.digests)
}

// GS22 GS23 LE1 LE2 LE3 RT8: TestLeases is TestSim with mounts that cache under leases.
func TestLeases(t *testing.T) {
	total := runSeeds(t, newLeaseScenario)
	t.Logf("%v; %d reads under a lease, %d of fetched files, %d refused operations, %d recalls answered, %d waited out",
		total, total.leasedReads, total.smallReads, total.refusals, total.recalls, total.revocations)
	rarest := min(total.leasedReads, total.smallReads, total.refusals, total.recalls, total.revocations)
	if total.seeds >= 20 && rarest == 0 {
		t.Error("the runs have missed a part of the protocol")
	}
}

// GS42 T15: TestWalks is TestSim with mounts that walk paths through directories which others change.
func TestWalks(t *testing.T) {
	total := runSeeds(t, newWalkScenario)
	t.Logf("%v; without the Listing, walkers knew %d subdirectories, %d owners, %d ACLs and %d capabilities",
		total, total.subdirs, total.owners, total.acls, total.capabilities)
	if total.seeds >= 20 && min(total.subdirs, total.owners, total.acls, total.capabilities, total.revocations) == 0 {
		t.Error("the runs have missed a part of the protocol")
	}
}

// GD5: TestConfinement is TestSim with clients that go on tracking rows which they may no longer read.
func TestConfinement(t *testing.T) {
	total := runSeeds(t, newConfinementScenario)
	t.Logf("%v; %d rows echoed, %d withheld, %d secrets", total, total.echoed, total.withheld, total.secrets)
	if total.seeds >= 20 && min(total.echoed, total.withheld, total.secrets) == 0 {
		t.Error("the runs have missed a part of the protocol")
	}
}

// GS26 GS27 LE8 LE9: TestRights is TestSim with mounts that buffer and cache the same files.
func TestRights(t *testing.T) {
	total := runSeeds(t, newRightsScenario)
	t.Logf("%v; %d buffered writes, %d others, %d reads of cached pages, %d recalls answered, %d waited out",
		total, total.buffered, total.writtenThrough, total.cachedReads, total.recalls, total.revocations)
	t.Logf("%d files came with their rights", total.grantedAtCreate)
	rarest := min(total.buffered, total.writtenThrough, total.cachedReads, total.revocations, total.grantedAtCreate)
	if total.seeds >= 20 && rarest == 0 {
		t.Error("the runs have missed a part of the protocol")
	}
}

func TestWriteBack(t *testing.T) {
	total := runSeeds(t, newWriteBackScenario)
	t.Logf("%v; %d queued changes, %d recalls answered, %d waited out, %d runs with a revoked queue",
		total, total.queued, total.recalls, total.revocations, total.lostQueues)
	if total.seeds >= 20 && min(total.queued, total.refusals, total.recalls) == 0 {
		t.Error("the runs have missed a part of the protocol")
	}
}

// GS40 GS41 LO1 LO2 LO5: TestJobs is TestWriteBack with programs that outlive their mounts.
func TestJobs(t *testing.T) {
	total := runSeeds(t, newScriptScenario)
	t.Logf("%v; scripts went on after %d mounts without an error, and got %d errors; %d mounts ended just after a sync",
		total, total.outlived, total.refusedScripts, total.cleanEnds)
	if total.seeds >= 20 && min(total.outlived, total.refusedScripts, total.cleanEnds) == 0 {
		t.Error("the runs have missed a part of the protocol")
	}
}

// GS36 GS37 OP1 OP2: TestOrphans is TestSim with mounts that use files while others remove them.
func TestOrphans(t *testing.T) {
	total := runSeeds(t, newOrphanScenario)
	t.Logf("%v; %d files deleted, %d times kept, %d opens of orphans and %d more refused",
		total, total.deleted, total.kept, total.reopened, total.refusedOpens)
	if total.seeds >= 20 && min(total.deleted, total.kept, total.reopened, total.refusedOpens) == 0 {
		t.Error("the runs have missed a part of the protocol")
	}
}

// GS43 GS44 GS45 GS46 GR10 RT13 UP1 UP2 UP4: TestUpgrades mixes two releases in TestSim, TestStriping
// or TestWriteBack.
func TestUpgrades(t *testing.T) {
	total := runSeeds(t, func(seed uint64) *scenario {
		if seed%4 == 0 {
			return newWriteBackScenario(seed).useUpgrades()
		}
		if seed%8 == 7 {
			return newScenario(seed).useStriping().useUpgrades()
		}
		return newScenario(seed).useUpgrades()
	})
	t.Logf("%v; %d downgrades and %d more refused, %d runs finalized during the faults, %d finalizations refused",
		total, total.downgrades, total.refusedStarts, total.finalized, total.refusedFinalizations)
	if total.seeds >= 20 && min(total.downgrades, total.refusedStarts, total.finalized, total.refusedFinalizations) == 0 {
		t.Error("the runs have missed a part of the protocol")
	}
}

// AR2: a group goes on, without a loss, after all of its members have lost their view state.
func TestLostViews(t *testing.T) {
	total := runSeeds(t, func(seed uint64) *scenario {
		s := newScenario(seed)
		s.faults, s.loses = []func(){s.maintain, sync.OnceFunc(s.loseViews)}, false
		return s
	})
	if t.Log(total); total.seeds >= 20 && total.takeovers == 0 {
		t.Error("no replica took over")
	}
}

// RT6: copies keep their contents when moves borrow data from their destinations.
func TestCopies(t *testing.T) {
	total := runSeeds(t, func(seed uint64) *scenario {
		s := newScenario(seed)
		s.copies, s.think = true, s.duration/32
		return s
	})
	if t.Logf("%v, %d loans", total, total.loans); total.seeds >= 20 && total.loans == 0 {
		t.Error("no move borrowed any data")
	}
}

// RT15: TestReadAhead is TestSim with concurrent queries, which routers spread over the replicas.
func TestReadAhead(t *testing.T) {
	t.Log(runSeeds(t, func(seed uint64) *scenario {
		return newScenarioWith(seed, func(s *scenario, p *parameters, _ *int) {
			p.spreadBytes = 1
			s.think = s.duration / 32
		})
	}))
}

func runSeeds(t *testing.T, newScenario func(seed uint64) *scenario) totals {
	next, end := *firstFlag, *firstFlag+uint64(*seedsFlag)
	if seed, ok := testenv.Replay(t); ok {
		next, end = seed, seed+1
	}
	var mu sync.Mutex
	var total totals
	var workers sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		workers.Go(func() {
			mu.Lock()
			defer mu.Unlock()
			for next < end && total.failed < *stopFlag {
				s := newScenario(next)
				next++
				if *traceFlag {
					s.trace.show = func(line string) { fmt.Fprintln(t.Output(), line) }
				}
				mu.Unlock()
				failed := s.run()
				mu.Lock()
				if total.add(s); failed != "" {
					total.failed++
					t.Error(report(t.Name(), s, failed))
				}
			}
		})
	}
	workers.Wait()
	return total
}

// GS10: the same seed gives the same run.
func TestSameSeedSameRun(t *testing.T) {
	for seed := uint64(1); seed <= 24; seed++ {
		var hashes [2]uint64
		for i := range hashes {
			s := []func(uint64) *scenario{newScenario, newObjectScenario, newLeaseScenario, newMountScenario}[seed%4](seed)
			if failed := s.run(); failed != "" {
				t.Fatal(report(t.Name(), s, failed))
			}
			hashes[i] = s.trace.hash ^ s.net.Hash()
		}
		if hashes[0] != hashes[1] {
			t.Errorf("GS10: seed %d gave %x, then %x", seed, hashes[0], hashes[1])
		}
	}
}

// RH5: TestDisks is TestSim with replicas that move between disks, which also hang and fill up.
func TestDisks(t *testing.T) {
	var relocated, replaced, restored int
	for round := range uint64(8) { // about one run in thirty restores a replica
		total := runSeeds(t, func(seed uint64) *scenario {
			s := newScenario(seed + round*uint64(*seedsFlag))
			s.useDisks()
			return s
		})
		t.Logf("%v; %d replicas moved to another disk, %d replaced, %d restored",
			total, total.relocated, total.replaced, total.restored)
		relocated += total.relocated
		replaced += total.replaced
		restored += total.restored
		if total.seeds < 30 || t.Failed() || min(relocated, replaced, restored) > 0 {
			return
		}
	}
	t.Error("some action on disks was never taken")
}
