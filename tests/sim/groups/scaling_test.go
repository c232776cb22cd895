package groups

import (
	"flag"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"testing"
	"time"

	"dfs/internal/host/config"
	"dfs/internal/leaf/ids"
	"dfs/tests/plot"
)

var plotsFlag = flag.String("plots", "",
	"run the experiments of docs/scaling.md at full size, which takes minutes, and write their plots to this directory")

// sizes returns the values of an experiment's parameter: all with -plots, and otherwise two.
func sizes(quick int, all ...float64) []float64 {
	if *plotsFlag == "" {
		return []float64{all[0], all[quick]}
	}
	return all
}

// onTestbed runs fn on a new testbed.
func onTestbed(t *testing.T, nodes, replicas int, fn func(*testbed)) {
	t.Helper()
	defer debug.SetGCPercent(debug.SetGCPercent(25)) // most of the heap is rings that are never touched
	b := newTestbed(nodes, replicas)
	if failed := b.try(func() { b.start(); fn(b) }); failed != "" {
		t.Fatalf("%d nodes, after %v: %s\n%s", nodes, b.now(), failed, b.trace.last())
	}
}

// thousands returns the sum of rates, in thousands.
func thousands(rates []float64) (sum float64) {
	for _, r := range rates {
		sum += r / 1000
	}
	return sum
}

// change returns the last value of a series relative to the first.
func change(s plot.Series) float64 { return s.Y[len(s.Y)-1] / s.Y[0] }

// save logs the figures and, with -plots, writes the chart.
func save(t *testing.T, p *plot.Chart, name string) {
	t.Logf("%s: %v", p.XLabel, p.X)
	for _, s := range p.Series {
		t.Logf("%s, %s: %.1f", s.Name, p.YLabel, s.Y)
	}
	if *plotsFlag == "" {
		return
	}
	if err := os.WriteFile(filepath.Join(*plotsFlag, name+".svg"), []byte(p.SVG()), 0o644); err != nil {
		t.Fatal(err)
	}
}

func heap() uint64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return stats.HeapAlloc
}

const perSecond = "thousand writes/s"

// The periods are short, because the simulator executes every write on every replica.
var (
	syncedWrites    = load{writers: 8, window: 1, bytes: 4096, fsync: true, period: 20 * time.Millisecond}
	pipelinedWrites = load{writers: 1, window: 16, bytes: 4096, period: 20 * time.Millisecond}
)

func (l load) to(shards func(ids.NodeID) []ids.Subgroup) load {
	l.shards = shards
	return l
}

// An idle node sends one packet for each heartbeat and peer in each of its groups, and nothing else.
func TestIdleTraffic(t *testing.T) {
	onTestbed(t, 6, 3, func(b *testbed) {
		b.plan()
		b.runFor(2*time.Second, nil)
		for _, m := range b.machines {
			m.packets = 0
		}
		const seconds, beatsPerSecond, peers = 5, 4, 5 + 2 // in the root group, and in one group of three
		b.runFor(seconds*time.Second, nil)
		for _, m := range b.machines {
			if rate := float64(m.packets) / seconds; rate < beatsPerSecond*peers-1 || rate > beatsPerSecond*peers*1.15 {
				t.Errorf("node %d sends %.1f packets a second, want %d", m.id, rate, beatsPerSecond*peers)
			}
		}
	})
}

// GS11: throughput grows with the nodes, and each node stays within the default memory limit.
func TestScalingWithNodes(t *testing.T) {
	p := plot.Chart{
		Title: "4 KiB writes on every node, three replicas", XLabel: "nodes", YLabel: perSecond, Linear: true,
		X: sizes(2, 3, 6, 12, 24, 48, 128), Series: []plot.Series{{Name: "write + fsync"}, {Name: "write"}},
	}
	for _, x := range p.X {
		nodes, before := int(x), heap()
		onTestbed(t, nodes, 3, func(b *testbed) {
			shards := b.plan()
			size, most := (heap()-before)/uint64(nodes), 0
			for _, m := range b.machines {
				most = max(most, len(m.process.replicas)-1)
			}
			t.Logf("%d nodes: %d groups, at most %d on a node; %d MiB of heap per node",
				nodes, len(b.registry.layout.Groups), most, size>>20)
			if size > uint64(config.DefaultMemory) {
				t.Errorf("GS11: a node needs %d MiB", size>>20)
			}
			p.Add(thousands(b.measure(syncedWrites.to(shards))), thousands(b.measure(pipelinedWrites.to(shards))))
		})
		for _, s := range p.Series {
			if want := map[int]float64{12: 2.5, 48: 12}[nodes]; change(s) < want {
				t.Errorf("GS11: %s scales by %.1f from 3 to %d nodes, want %v", s.Name, change(s), nodes, want)
			}
		}
	}
	save(t, &p, "nodes")
}

// GS11: the writers of one file use the disks of all groups.
func TestScalingOfOneFile(t *testing.T) {
	p := plot.Chart{
		Title: "Every node writes its part of one file, and syncs", XLabel: "nodes", YLabel: "MB/s", Linear: true,
		X: sizes(2, 3, 6, 12, 24, 48), Series: []plot.Series{{Name: "all nodes together"}},
	}
	part := 8 << 20
	if *plotsFlag != "" {
		part *= 2
	}
	for _, x := range p.X {
		onTestbed(t, int(x), 3, func(b *testbed) {
			b.plan()
			p.Add(b.writeSharedFile(part, 1<<20) / 1e6)
		})
		if x == 12 && change(p.Series[0]) < 3 {
			t.Errorf("GS11: one file scales by %.1f from 3 to 12 nodes, want 3", change(p.Series[0]))
		}
	}
	save(t, &p, "one-file")
}

// inThreeGroups runs a load on 9 nodes in disjoint groups, after impair has changed the first node.
// It returns the throughput of that node's group, and the mean of the others.
func inThreeGroups(t *testing.T, l load, impair func(*testbed)) (affected, others float64) {
	if *plotsFlag != "" {
		l.period *= 5
	}
	var rates []float64
	onTestbed(t, 9, 3, func(b *testbed) {
		b.arrange(slices.Collect(slices.Chunk(b.nodes, 3))...)
		impair(b)
		rates = b.measure(l.to(func(id ids.NodeID) []ids.Subgroup { return []ids.Subgroup{ids.Subgroup(id+2) / 3} }))
	})
	return thousands(rates[:3]), thousands(rates[3:]) / 2
}

func checkIsolated(t *testing.T, p *plot.Chart) {
	if change(p.Series[0]) > 0.7 || change(p.Series[1]) < 0.85 {
		t.Errorf("GS11: the node's group keeps %.2f of its throughput, and the others %.2f",
			change(p.Series[0]), change(p.Series[1]))
	}
}

// GS11: a congested link slows only the groups of its node.
func TestScalingWithLinkContention(t *testing.T) {
	p := plot.Chart{
		Title: "64 KiB writes while other traffic takes part of one node's link", Linear: true,
		XLabel: "share of the link that is taken, %", YLabel: "MB/s", X: sizes(3, 0, 25, 50, 75, 90),
		Series: []plot.Series{{Name: "the group of that node"}, {Name: "each other group"}},
	}
	l := load{writers: 1, window: 8, bytes: 64 << 10, period: 20 * time.Millisecond}
	for _, taken := range p.X {
		affected, others := inThreeGroups(t, l, func(b *testbed) {
			left := int64(linkRate * (100 - taken) / 100)
			b.net.SetRate(1, left, left)
		})
		p.Add(affected*float64(l.bytes)/1000, others*float64(l.bytes)/1000)
	}
	checkIsolated(t, &p)
	save(t, &p, "contention")
}

// GS11: a slow processor slows only the groups of its node.
func TestScalingWithSlowMember(t *testing.T) {
	p := plot.Chart{
		Title: "4 KiB writes with one slow node, before it is demoted", XLabel: "slowdown of that node's processor",
		YLabel: perSecond, X: sizes(2, 1, 2, 4, 8, 16),
		Series: []plot.Series{{Name: "the group of that node"}, {Name: "each other group"}},
	}
	for _, factor := range p.X {
		p.Add(inThreeGroups(t, pipelinedWrites, func(b *testbed) { b.node(1).slowdown = factor - 1 }))
	}
	checkIsolated(t, &p)
	save(t, &p, "slow-member")
}

// GS11: groups on the same nodes share their capacity.
func TestScalingWithOverlap(t *testing.T) {
	p := plot.Chart{
		Title: "4 KiB writes in groups that all have the same 6 members", XLabel: "groups", YLabel: perSecond,
		X:      sizes(1, 1, 2, 3, 6),
		Series: []plot.Series{{Name: "each node writes to one group"}, {Name: "each write goes to the next group"}},
	}
	for _, x := range p.X {
		groups := int(x)
		onTestbed(t, 6, 3, func(b *testbed) {
			b.arrange(slices.Repeat([][]ids.NodeID{b.nodes}, groups)...)
			one := func(id ids.NodeID) []ids.Subgroup { return []ids.Subgroup{ids.Subgroup(1 + int(id)%groups)} }
			all := func(ids.NodeID) []ids.Subgroup { return []ids.Subgroup{1, 2, 3, 4, 5, 6}[:groups] }
			p.Add(thousands(b.measure(pipelinedWrites.to(one))), thousands(b.measure(pipelinedWrites.to(all))))
		})
	}
	if change(p.Series[0]) < 0.5 {
		t.Errorf("GS11: %v groups have %.2f of the throughput of one", p.X[len(p.X)-1], change(p.Series[0]))
	}
	save(t, &p, "overlap")
}

// GS11: the throughput of one group falls slowly with its size.
func TestScalingOfOneGroup(t *testing.T) {
	p := plot.Chart{
		Title: "64-byte writes by all members of one group", XLabel: "members", YLabel: perSecond,
		X:      sizes(2, 2, 4, 8, 16, 32, 64, 128),
		Series: []plot.Series{{Name: "256 writes in flight in the group"}, {Name: "1 write in flight on each member"}},
	}
	for _, x := range p.X {
		members := int(x)
		onTestbed(t, members, members, func(b *testbed) {
			run := func(window int) float64 {
				return thousands(b.measure(load{
					shards: func(ids.NodeID) []ids.Subgroup { return []ids.Subgroup{1} }, writers: 1, window: window,
					bytes: 64, period: time.Duration(20+members/4) * time.Millisecond,
				}))
			}
			p.Add(run(256/members), run(1))
		})
	}
	if change(p.Series[0]) < 0.2 {
		t.Errorf("GS11: %v members have %.2f of the throughput of two", p.X[len(p.X)-1], change(p.Series[0]))
	}
	save(t, &p, "group-size")
}
