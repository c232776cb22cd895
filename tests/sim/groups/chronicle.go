package groups

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/clock"
	"dfs/nvm/nvmtest"
	"dfs/shards/placement"
	"dfs/shards/statemachine"
	"dfs/tests/histories"
	"dfs/tests/residue"
)

// A chronicle is a cluster with whole mounts and with the maintenance of real nodes, on which package histories makes
// and checks a history. It implements histories.Cluster. This file has the run and its faults, and chronicle_calls.go
// has the calls and the commands.
//
// The history runs outside of all processes, so it outlives their crashes. Each of its calls runs the
// cluster until a task of some mount has made that call.
type chronicle struct {
	*mounting
	config  histories.Config
	kernels map[ids.NodeID]*commandKernel // the latest of each machine
	job     job                           // makes the calls
	buf     []byte                        // for the reads of all jobs

	calm          int           // calls of Calm that have not been resumed
	faultsLeft    int           // of the run
	troubledUntil time.Duration // a fault may explain an error before this time
	skippedAt     time.Duration // when the clocks have last skipped
	latestClock   hlc.Timestamp
	latestMoment  hlc.Timestamp
	upgradeAt     int                     // the number of syncs after which the operator finalizes, or 0
	rewritten     map[hlc.Timestamp]int64 // the bytes of each Defragment

	chronicleCounts
}

// chronicleCounts says which cases a run has reached.
type chronicleCounts struct {
	histories.Counts
	syncs, compressed, upgraded int
}

func (c *chronicleCounts) add(other chronicleCounts) {
	c.Counts.Add(other.Counts)
	c.compressed += other.compressed
	c.upgraded += other.upgraded
}

func newHistoryScenario(seed uint64) *scenario {
	const ms = time.Millisecond
	y := &chronicle{mounting: &mounting{slots: &slotFile{}}}
	s := newScenarioWith(seed, func(s *scenario, p *parameters, nodes *int) {
		s.stormy = false
		s.loses = false
		s.thins = false
		*nodes = []int{1, 2, 2, 3}[seed%4]
		p.app = chronicleWatcher{mountWatcher{y: y.mounting}, y}
		p.maintains = true
		p.replicas = 3
		p.rebuildAfter = time.Hour
		p.importBytes = 32 << 10
		p.engine.RingBytes = 256 << 10
		p.engine.Heartbeat = 500 * ms
		p.engine.SuspectAfter = 2000 * ms
		p.engine.CompareEvery = 10 * time.Second
	})
	y.attach(s)
	s.chronicle = y
	s.onStart = y.start
	s.onAdvance = y.noteMove
	s.machines = s.machines[:len(s.nodes)+pick(s.rng, 0, 0, 1)]
	s.compressEvery = pick(s.rng, 0, time.Second)
	y.kernels = map[ids.NodeID]*commandKernel{}
	y.buf = make([]byte, 128<<10)
	y.rewritten = map[hlc.Timestamp]int64{}
	y.config = histories.Config{
		Seed: seed, Steps: pick(s.rng, 8, 14, 20),
		Policy: pick(s.rng, 20*time.Second, time.Minute, histories.Forever, histories.Forever),
		Keeps:  []time.Duration{10 * time.Second, 30 * time.Second}, Patience: 40 * time.Second, Timed: true,
	}
	y.chooseFaults()
	if s.rng.IntN(5) == 0 {
		s.finalizes = true
		y.upgradeAt = 2 + s.rng.IntN(y.config.Steps)
		for _, m := range s.machines {
			m.promised = dataformat.Striping
		}
	}
	return s
}

// run makes the history, once the machines have started.
func (y *chronicle) run() {
	y.calm++
	y.Calm()()
	y.prepare()
	y.calm--
	y.ready = true
	y.repeat(2*time.Second, y.injectFault)
	y.Counts = histories.Run(y, y.config).Counts
	y.compareGroups()
	if y.upgraded > 0 && !y.Upgraded() {
		fail("GS62: in a quiet cluster, a shard is still undated after the upgrade")
	}
}

// chooseFaults picks the kinds of faults. A fault excuses errors, so a quarter of the runs have only moves.
func (y *chronicle) chooseFaults() {
	y.faults = []func(){y.moveShards}
	y.faultsLeft = pick(y.rng, 2, 4, 8)
	if y.rng.IntN(4) == 0 {
		return
	}
	y.faults = append(y.faults, y.troubling(pick(y.rng, y.killOne, y.killOne, y.cutPower, y.cutGroupPower)))
	for _, fault := range []func(){y.killOne, y.cutGroupPower, y.pauseOne, y.breakLink, y.fillGroups, y.stepAllClocks} {
		if y.rng.IntN(3) == 0 {
			y.faults = append(y.faults, y.troubling(fault))
		}
	}
}

// troubleTime is for how long a fault may explain an error. It exceeds the longest outage and the recovery.
const troubleTime = 10 * time.Second

func (y *chronicle) troubling(fault func()) func() {
	return func() {
		y.troubledUntil = y.now() + troubleTime
		fault()
	}
}

// injectFault injects a fault now, unless the history wants calm.
func (y *chronicle) injectFault() {
	if y.calm == 0 && y.faultsLeft > 0 {
		y.faultsLeft--
		pick(y.rng, y.faults...)()
	}
}

// moveShards changes the layout, mostly by a move.
func (y *chronicle) moveShards() {
	y.change(pick(y.rng, y.addMove, y.addMove, y.addMove, y.changeReplicas))
}

func (y *chronicle) noteMove(_ *process, m placement.Move) {
	if m.Phase == placement.Activating {
		y.moves++
	}
}

// fillGroups takes the free space of the group that was last written to, or of all.
func (y *chronicle) fillGroups() { y.fillDisks(nil) }

// stepAllClocks sets all clocks forward or back for a while, by a step that package clock follows.
func (y *chronicle) stepAllClocks() {
	step := pick[time.Duration](y.rng, 1, -1) * time.Duration(y.rng.Int64N(int64(clock.MaxStep/2)))
	y.note(0, "all clocks are set off by %v", step)
	y.stepped = true
	y.setStep(step)
	y.after(y.delay(time.Second), func() { y.setStep(0) })
}

func (y *chronicle) setStep(step time.Duration) {
	y.Clocks()
	for _, m := range y.machines {
		m.step = step
	}
}

// Clocks implements histories.Cluster.
func (y *chronicle) Clocks() (earliest, latest hlc.Timestamp) {
	earliest = hlc.Latest
	for _, m := range y.machines {
		now := m.system()
		if m.process != nil {
			now = m.process.physical()
			earliest = min(earliest, m.process.clock.Expiry()) // which lags after a power failure
		}
		earliest = min(earliest, now, m.system())
		y.latestClock = max(y.latestClock, now, m.system())
	}
	return earliest, y.latestClock
}

// Monotonic implements histories.Cluster.
func (y *chronicle) Monotonic() time.Duration { return y.now() }

// Wait implements histories.Cluster.
func (y *chronicle) Wait(d time.Duration) { y.runFor(d, nil) }

// Pass implements histories.Cluster. The cluster works for up to a second, and then all clocks skip the rest, as in
// striping.skip. So the background tasks are often as late as on a cluster that is very busy.
func (y *chronicle) Pass(d time.Duration) {
	working := min(d, time.Duration(y.rng.Int64N(int64(time.Second))))
	y.runFor(working, nil)
	if d > time.Second {
		y.note(0, "%v pass at once", d-working)
		y.skipped += d - working
		y.skippedAt = y.now()
	}
}

// Troubled implements histories.Cluster. One fault may fill the disks several times, for longer than troubleTime.
func (y *chronicle) Troubled() bool {
	return y.now() < y.troubledUntil || y.filledUntil != 0 && y.now() < y.filledUntil+time.Second
}

// Recover implements histories.Cluster. The operations of a process that has ended may be on their way until
// its successor has reached each group.
func (y *chronicle) Recover() {
	defer y.Calm()()
	if y.Troubled() {
		y.runFor(300*time.Millisecond, nil)
	}
}

// Calm implements histories.Cluster.
func (y *chronicle) Calm() (resume func()) {
	y.calm++
	for end := y.now() + settleTime; y.restless() != nil; y.runFor(20*time.Millisecond, nil) {
		if y.now() > end {
			fail("GS7: %v after the faults have ended, %v", settleTime, y.restless())
		}
	}
	return func() { y.calm-- }
}

// restless describes a fault or a move that is not over, if there is one.
func (y *chronicle) restless() error {
	if !y.registry.layout.Planned() || y.now() < y.filledUntil || y.machines[0].step != 0 {
		return errs.New(errs.Busy, "the layout is not planned, or a fault lasts")
	}
	return y.unsettled(func(m *mount) bool { return m.connected() && y.now() >= m.pausedUntil })
}

// Upgraded implements histories.Cluster. A shard that has chunks of the earlier format stays undated after the
// finalization, until its collector has come by.
func (y *chronicle) Upgraded() bool {
	if !y.finalizes {
		return true
	}
	for sub := ids.Subgroup(1); sub <= dataShards && y.upgraded > 0; sub++ {
		g := y.registry.layout.OwnerOf(sub)
		isDated := func(id ids.NodeID) bool {
			p := y.node(id).process
			return p != nil && p.replica(g) != nil &&
				contents.UndatedUntil(p.replica(g).index.At(sub, hlc.Latest)) != hlc.Latest
		}
		if !slices.ContainsFunc(y.replicasOf(g), isDated) {
			return false
		}
	}
	return y.upgraded > 0
}

// upgrade finalizes the upgrade of a run that has begun in the previous format.
func (y *chronicle) upgrade() {
	isOld := func(m *machine) bool { return m.process == nil || m.process.router.Format() != nextFormat }
	for end := y.now() + settleTime; slices.ContainsFunc(y.machines[:len(y.nodes)], isOld); {
		if y.now() > end {
			fail("GS46: the upgrade is not finalized")
		}
		y.Recover()
		_ = y.runIn(y.node(pick(y.rng, y.nodes...)).process, (*process).finalize) // the loop repeats it
		y.runFor(50*time.Millisecond, nil)
	}
	y.upgraded++
}

// errProcessEnded is the error of a call whose process has ended.
var errProcessEnded = errs.New(errs.Unavailable, "the process has ended")

// runIn runs the cluster until a task of p has called fn, or p has ended.
func (y *chronicle) runIn(p *process, fn func(*process) error) error {
	done := false
	err := error(errProcessEnded)
	p.spawn(func() {
		err = fn(p)
		done = true
	})
	for end := y.now() + 2*settleTime; !done && !p.dead && y.net.Step(); {
		if y.now() > end {
			fail("GS7: a call on %s does not return", name(p.id))
		}
	}
	return err
}

// Scan implements histories.Cluster.
func (y *chronicle) Scan(fn func(where string, data []byte)) {
	for _, id := range y.nodes {
		m := y.node(id)
		for _, g := range slices.Sorted(maps.Keys(m.stores)) {
			where := fmt.Sprintf("group %d on %s", g, name(id))
			s := m.stores[g]
			if s.opened != nil && s.opened.log.Saved() > 0 {
				y.compressed = 1
			}
			scanFiles(s.disk, where, fn)
			if s.staging.Log != nil {
				scanFiles(s.staging.Log, "the staging of "+where, fn)
			}
		}
	}
}

func scanFiles(dir *nvmtest.CrashableDir, where string, fn func(string, []byte)) {
	entries, err := dir.List()
	var data []byte
	for i := 0; i < len(entries) && err == nil; i++ {
		f, failure := dir.Open(entries[i].Name)
		if failure != nil {
			fail("GS61: cannot open a file of %s: %v", where, failure)
		}
		data = slices.Grow(data[:0], int(entries[i].Size))[:entries[i].Size]
		_, err = f.ReadAt(data, 0)
		_ = f.Close() // nothing was written
		fn(where, data)
		residue.Frames(data, func(plain []byte) { fn("a compressed file of "+where, plain) })
	}
	if err != nil {
		fail("GS61: cannot read the files of %s: %v", where, err)
	}
}

// Rewritten implements histories.Cluster.
func (y *chronicle) Rewritten() (bytes int64, known bool) {
	for _, length := range y.rewritten {
		bytes += length
	}
	return bytes, true
}

// Logf implements histories.Cluster.
func (y *chronicle) Logf(format string, args ...any) { y.note(0, format, args...) }

// Fatalf implements histories.Cluster.
func (*chronicle) Fatalf(format string, args ...any) { fail(format, args...) }

// chronicleWatcher is a mountWatcher that also notes what the defragmenter copies.
type chronicleWatcher struct {
	mountWatcher
	chronicle *chronicle
}

// Apply implements statemachine.Machine.
func (m chronicleWatcher) Apply(
	f dataformat.Format, w index.Writer, sub ids.Subgroup, at hlc.Timestamp, op []byte, data statemachine.DataRef,
) (errs.Kind, []byte) {
	kind, body := m.mountWatcher.Apply(f, w, sub, at, op, data)
	if sub != ids.Namespace && kind == errs.OK && contents.Rewrites(op) > 0 {
		m.chronicle.rewritten[at] = int64(data.Len)
	}
	return kind, body
}

// start mounts the filesystem in a new process.
func (y *chronicle) start(p *process) {
	k := newCommandKernel(y.newKernel(p))
	y.kernels[p.id] = k
	p.spawn(func() {
		p.await(func() bool { return y.ready && p.connected() })
		p.spawn(func() { k.fs.Start(context.Background()) })
		k.fs.Run(context.Background())
	})
}
