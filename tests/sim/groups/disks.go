package groups

import (
	"context"
	"maps"
	"slices"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/node/replicas"
	"dfs/shards/arbiter"
	"dfs/shards/placement"
	"dfs/views"
)

// A shelf models datadir.Disks. Only TestDisks uses other disks than disk 0, which never fails.
type shelf struct {
	drives    [3]drive
	located   map[ids.Group]ids.Disk // where machine.stores are, or will be
	replacing map[ids.Group]ids.Disk
	changed   tasks.Signal

	replaced, restored, relocated int
}

// A drive is one disk of a node.
type drive struct {
	leftovers map[ids.Group]*store
	hangs     bool // no call to it returns
	down      bool // the node has noticed that
	lossy     bool // it loses what has not been synced
	full      bool // no replica can run on it

	downSince hlc.Timestamp // when the node noticed
	absent    bool          // the node does not have this disk, or no longer
	removing  bool          // it takes no new replica
	dead      bool          // it never works again
	abandoned bool          // the operator has given it up

	usable  context.Context // nil until it is held
	disable context.CancelFunc
	holders map[*process]int
}

// dirs is the replicas.Store of a node.
type dirs struct{ p *process }

func (d dirs) Open() func()                 { return func() {} }
func (d dirs) Dir(g ids.Group) replicas.Dir { return &dir{p: d.p, g: g, disk: d.p.located[g]} }
func (d dirs) Emptiest() ids.Disk           { return 0 }
func (d dirs) Changed() <-chan struct{}     { return d.p.changed.Next() }

func (d dirs) Receives(disk ids.Disk) bool {
	drive := &d.p.drives[disk]
	return !drive.down && !drive.absent && !drive.removing
}

func (d dirs) Groups() []ids.Group {
	groups := slices.Collect(maps.Keys(d.p.located))
	for _, drive := range d.p.drives {
		if !drive.down {
			groups = slices.AppendSeq(groups, maps.Keys(drive.leftovers))
		}
	}
	slices.Sort(groups)
	return slices.Compact(groups)
}

func (d dirs) Place(g ids.Group) (p arbiter.Place) {
	p.Disk, p.Exists = d.p.located[g]
	p.Works = p.Exists && !d.p.drives[p.Disk].down
	original, replacing := d.p.replacing[g]
	for i, drive := range d.p.drives {
		if !drive.down && drive.leftovers[g] != nil {
			p.Leftover, p.Returned = true, p.Returned || replacing && original == ids.Disk(i)
		}
	}
	p.Replacing = replacing
	p.Overfull = p.Works && d.p.drives[p.Disk].full
	if p.Returned {
		p.Overfull = d.p.drives[original].full
	}
	return p
}

// leave makes the replica of a group a leftover.
func (d dirs) leave(g ids.Group) {
	if drive := &d.p.drives[d.p.located[g]]; d.p.stores[g] != nil {
		drive.leftovers[g] = d.p.stores[g]
	}
	delete(d.p.stores, g)
	delete(d.p.located, g)
	d.p.changed.Broadcast()
}

func (d dirs) Assign(g ids.Group, to ids.Disk) error {
	if d.p.drives[to].abandoned {
		return errs.Unavailable
	}
	from, had := d.p.located[g]
	if _, replacing := d.p.replacing[g]; had && !replacing {
		d.p.c.note(d.p.id, "replaces its replica of group %d on disk %d", g, to)
		d.p.replacing[g] = from
		d.p.replaced++
	}
	d.leave(g)
	if s := d.p.drives[to].leftovers[g]; s != nil {
		d.p.stores[g], s.state, s.epoch = s, views.PersistentState{}, 0
		delete(d.p.drives[to].leftovers, g)
	}
	d.p.located[g] = to
	if d.p.replacing[g] == to {
		delete(d.p.replacing, g)
	}
	return nil
}

func (d dirs) Restore(g ids.Group) error {
	d.p.c.note(d.p.id, "goes back to its replica of group %d", g)
	d.p.restored++
	return d.Assign(g, d.p.replacing[g])
}

func (d dirs) Replaced(g ids.Group) error {
	delete(d.p.replacing, g)
	return nil
}

func (d dirs) Copy(ctx context.Context, g ids.Group, to ids.Disk) (func(bool) error, error) {
	if err := d.p.scheduler().Sleep(ctx, d.p.c.delay(50*time.Millisecond)); err != nil {
		return nil, err
	}
	return func(commit bool) error {
		from := d.p.drives[d.p.located[g]]
		if commit && (from.hangs || from.down || d.p.drives[to].hangs || d.p.drives[to].down) {
			return errs.Unavailable
		} else if commit {
			d.p.c.note(d.p.id, "moves its replica of group %d to disk %d", g, to)
			delete(d.p.drives[to].leftovers, g)
			d.p.located[g] = to
			d.p.relocated++
		}
		return nil
	}, nil
}

func (d dirs) DropLeftovers(g ids.Group) error {
	for _, drive := range d.p.drives {
		if !drive.down {
			delete(drive.leftovers, g)
		}
	}
	return nil
}

func (d dirs) Forget(g ids.Group) error {
	d.leave(g)
	delete(d.p.replacing, g)
	return d.DropLeftovers(g)
}

func (d *dir) Hold() (context.Context, func()) {
	drive := &d.p.drives[d.disk]
	if drive.usable == nil {
		drive.usable, drive.disable = context.WithCancel(context.Background())
	}
	drive.holders[d.p]++
	return drive.usable, func() { drive.holders[d.p]-- }
}

func (d *dir) NoteDurable(ids.Version)        {}
func (d *dir) Blame(error) bool               { return d.p.drives[d.disk].down }
func (d *dir) Verify(*replicas.Replica) error { return nil }

// useDisks makes a run place replicas on several disks of each node, and break those.
func (s *scenario) useDisks() {
	s.severalDisks, s.loses = true, false
	s.faults = append(s.faults, s.breakDisk, s.breakDisk, s.breakGroupDisks, s.fillDisks)
}

// changeDisks makes one group use other disks.
func (s *scenario) changeDisks(l *placement.Layout) {
	g := &l.Groups[s.rng.IntN(len(l.Groups))]
	g.Disks = map[ids.NodeID]ids.Disk{}
	for _, n := range s.nodes {
		g.Disks[n] = pick[ids.Disk](s.rng, 0, 1, 1, 2, 2)
	}
}

// breakDisk breaks the disk of one replica of the busiest group.
func (s *scenario) breakDisk() {
	if nodes := s.replicasOf(s.active); len(nodes) > 0 {
		s.breakDiskOf(s.node(pick(s.rng, nodes...)), s.active)
	}
}

// breakGroupDisks breaks the disks of all replicas of that group, at about the same time.
func (s *scenario) breakGroupDisks() {
	for _, n := range s.replicasOf(s.active) {
		g := s.active
		s.after(s.delay(pick(s.rng, 1, 300*time.Millisecond)), func() { s.breakDiskOf(s.node(n), g) })
	}
}

// breakDiskOf makes the disk with a node's replica of a group hang for a while. The node notices, and the
// layout then wants its replicas on another disk.
func (s *scenario) breakDiskOf(m *machine, g ids.Group) {
	number := m.located[g]
	d := &m.drives[number]
	if number == 0 || d.hangs || d.down || d.full || s.phase != working {
		return
	}
	s.note(m.id, "disk %d hangs", number)
	d.hangs, d.lossy, s.crashes = true, s.rng.IntN(2) == 0, append(s.crashes, s.tick())
	s.after(s.outage()/2, func() {
		s.note(m.id, "notices that disk %d hangs", number)
		d.down = true
		s.crashes = append(s.crashes, s.tick())
		if d.usable != nil {
			d.disable()
		}
		d.usable = nil
		d.downSince = m.system()
		m.wakePlacers()
		s.vacate(m, number)
		s.after(s.outage()+s.outage(), func() { s.mendDisk(m, number) })
	})
}

var errDiskFull = errs.New(errs.NoSpace, "the simulated disk is full")

// fillDisks leaves no space on the disks of some or all replicas of the busiest group for a while. The replicas
// on them fail, and the layout wants them on another disk.
func (s *scenario) fillDisks() {
	for _, n := range s.replicasOf(s.active) {
		m := s.node(n)
		number := m.located[s.active]
		d := &m.drives[number]
		if number == 0 || d.hangs || d.down || d.full || s.phase != working || s.rng.IntN(4) == 0 {
			continue
		}
		s.note(m.id, "disk %d is full", number)
		d.full, s.crashes = true, append(s.crashes, s.tick())
		if m.process != nil {
			for _, r := range m.process.replicas {
				if r.drive == d {
					r.Engine.Abandon(errDiskFull)
				}
			}
		}
		m.wakePlacers()
		s.vacate(m, number)
		s.after(s.outage()+s.outage(), func() {
			s.note(m.id, "disk %d has space again", number)
			d.full = false
			m.wakePlacers()
		})
	}
}

// vacate makes the layout want the replicas of a disk on the node's other one.
func (s *scenario) vacate(m *machine, number ids.Disk) {
	s.change(func(l *placement.Layout) {
		for i, g := range l.Groups {
			if g.Disks[m.id] == number {
				l.Groups[i].Disks[m.id] = 3 - number
			}
		}
	})
}

// mendDisk lets the calls to a disk return, and puts it into use once they have, unless it is dead.
func (s *scenario) mendDisk(m *machine, number ids.Disk) {
	d := &m.drives[number]
	d.hangs = false
	if d.dead {
		s.abandonDisk(m, number)
	} else if d.holders[m.process] > 0 {
		s.after(10*time.Millisecond, func() { s.mendDisk(m, number) })
	} else {
		s.note(m.id, "disk %d works again", number)
		d.down, d.lossy = false, false
	}
	m.wakePlacers()
}

func (m *machine) wakePlacers() {
	if m.changed.Broadcast(); m.process != nil {
		m.process.wake()
	}
}

// misplaced reports whether the node has a replica of a group that is not on the wanted disk, or a leftover.
func (m *machine) misplaced(g placement.Group) bool {
	p := dirs{m.process}.Place(g.ID)
	return slices.Contains(g.Nodes, m.id) && (p.Disk != g.Disks[m.id] || !p.Works || p.Replacing) || p.Leftover
}
