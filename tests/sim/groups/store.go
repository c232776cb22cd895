package groups

import (
	"math/rand/v2"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/datadir"
	"dfs/internal/node/replicas"
	"dfs/nvm/nvmtest"
	"dfs/shards"
	"dfs/shards/arbiter"
	"dfs/shards/group"
	"dfs/shards/transfer/transfertest"
	"dfs/versionlog"
	"dfs/views"
)

// A store is the directory of one group on one node.
type store struct {
	epoch, rewind  uint32
	since          hlc.Timestamp // of the rewind
	state          views.PersistentState
	floor          hlc.Timestamp
	disk           *nvmtest.CrashableDir
	kv             *index.Mem
	checkpoint     *index.Mem
	checkpointUpTo ids.Version
	logLost        bool
	staging        transfertest.Staging
	distrusted     bool     // it is marked as an old copy
	opened         *replica // the latest run
}

func (m *machine) store(g ids.Group) *store {
	if m.stores[g] == nil {
		m.stores[g] = &store{}
		m.stores[g].replace(nvmtest.NewCrashableDir(), index.NewMem())
	}
	return m.stores[g]
}

// replace installs another log and index.
func (s *store) replace(disk *nvmtest.CrashableDir, kv *index.Mem) {
	s.disk, s.kv, s.checkpoint, s.checkpointUpTo, s.logLost = disk, kv, index.NewMem(), 0, s.state.View.ID > 0
}

func (s *store) crash(rng *rand.Rand, power bool) {
	if power {
		s.disk = s.disk.Crash(rng)
		s.staging.Crash(rng)
	}
	s.kv = s.kv.Crash()
}

func (m *machine) logConfig(g ids.Group) versionlog.Config {
	return versionlog.Config{Dir: m.stores[g].disk, SegmentSize: m.c.segmentSize}
}

// dir is the replicas.Dir of a store.
type dir struct {
	p      *process
	g      ids.Group
	disk   ids.Disk
	opened *store // it may be a leftover by the time it is closed
}

func (d *dir) State() (state datadir.GroupState, _ error) {
	if s := d.p.stores[d.g]; s != nil {
		state.Epoch, state.Formed, state.Rewind, state.Since = s.epoch, s.state.View.ID > 0, s.rewind, s.since
		state.RolledBack = s.distrusted
	}
	return state, nil
}

func (d *dir) Adopt(epoch uint32, fn func(views.PersistentState) views.PersistentState) error {
	s := d.p.store(d.g)
	s.state, s.epoch = fn(s.state), epoch
	return nil
}

func (d *dir) Open(_ *replicas.Replica, cfg *shards.Config) error {
	d.opened = nil
	if d.p.drives[d.disk].full {
		return errDiskFull
	}
	d.p.engines++
	r, report := d.p.openReplica(d.g, cfg), cfg.OnStanding
	cfg.Self.Incarnation, d.opened, r.drive = d.p.engines, r.store, &d.p.drives[d.disk]
	cfg.OnStanding = func(s arbiter.Standing) {
		if s.Phase != r.standing.Phase || s.View.ID != r.standing.View.ID {
			d.p.c.onMilestone(d.p.id, d.g, s.Phase)
		}
		r.standing = s
		report(s)
	}
	return nil
}

func (d *dir) Close() error {
	s, drive := d.opened, &d.p.drives[d.disk]
	if s == nil {
		return nil
	}
	if drive.hangs {
		d.p.await(func() bool { return !drive.hangs })
	}
	if !drive.lossy {
		s.opened.flush()
	}
	s.crash(d.p.c.rng, drive.lossy)
	return nil
}

func (d *dir) TruncateLog(cut *shards.TruncateError) error {
	s := d.p.stores[d.g]
	d.p.c.truncations++
	s.kv = s.checkpoint.Crash()
	if s.checkpointUpTo > cut.After {
		s.kv = index.NewMem()
	}
	return versionlog.TruncateAfter(d.p.logConfig(d.g), cut.After)
}

func (d *dir) SkipIncarnations(last uint32) error {
	if d.g == group.Root {
		d.p.incarnation = max(d.p.incarnation, last)
		d.p.c.skippedIncarnations++
	} else {
		d.p.engines = max(d.p.engines, last)
	}
	return nil
}

func (d *dir) InstallTransfer() error {
	s := d.p.stores[d.g]
	s.replace(s.staging.Install(nil))
	return nil
}

func (d *dir) Delete() error {
	delete(d.p.stores, d.g)
	return dirs{d.p}.Forget(d.g)
}

func (d *dir) ClearLostMarker() error {
	d.p.stores[d.g].logLost = false
	d.p.stores[d.g].distrusted = false
	return nil
}

func (d *dir) SetRewind(epoch uint32, since hlc.Timestamp) error {
	s := d.p.stores[d.g]
	s.rewind, s.since, d.p.c.rewound = epoch, since, true
	return nil
}

func (d *dir) WithDiskHint(err error) error  { return err }
func (d *dir) Discard() error                { return d.needless("discards its log") }
func (d *dir) DiscardIndex() error           { return d.RemoveIndex(0) }
func (d *dir) RemoveIndex(ids.Version) error { return d.needless("discards its index") }

// needless fails the run for a repair that only damage to a disk can justify.
func (d *dir) needless(what string) error {
	fail("GS20: %s %s of group %d", name(d.p.id), what, d.g)
	return nil
}
