package sim

import (
	"dfs/internal/fabric"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// watchedLog reports a machine's appends and syncs to the checkers.
type watchedLog struct {
	*versionlog.Log
	m *machine
}

func (l *watchedLog) Append(recs []record.Record) ([]versionlog.LSN, error) {
	if l.m.dying {
		return nil, errDying
	}
	if !l.m.stalled { // on a retry, the records' ring positions are already overwritten
		for _, r := range ops(recs) {
			l.m.w.rows.delivers(l.m, r)
		}
	}
	l.m.spend(len(recs))
	lsns, err := l.Log.Append(recs)
	if len(ops(recs)) > 0 {
		l.m.stalled = err != nil
	}
	if err != nil {
		l.m.w.note(l.m.id, "append failed: "+err.Error(), uint64(len(recs)), 0)
		if l.Err() != nil {
			l.m.lateAppends++
			if l.m.lateAppends > 1 {
				l.m.w.fail("W4: node %d keeps appending to a failed log: %v", l.m.id, err)
			}
		}
		return lsns, err
	}
	for i, r := range recs {
		l.m.w.note(l.m.id, "append", uint64(r.Header().Version), uint64(lsns[i]))
	}
	for _, r := range ops(recs) {
		l.m.w.order.appended(l.m, r)
	}
	if l.m.wedged {
		l.m.w.faults.reach(l.m, pointTrimmed, 0)
	}
	return lsns, nil
}

// ReadData first verifies the record's metadata on disk, since a cached copy could hide bit rot.
func (l *watchedLog) ReadData(lsn versionlog.LSN, off int, p []byte) error {
	if len(l.m.rot) > 0 {
		if _, err := l.Metadata(lsn); errs.KindOf(err) == errs.Corrupt {
			return err
		}
	}
	return l.Log.ReadData(lsn, off, p)
}

// ops returns the operation records in recs, omitting backfilled data.
func ops(recs []record.Record) (out []record.Record) {
	for _, r := range recs {
		if r.Kind() == record.Op {
			out = append(out, r)
		}
	}
	return out
}

func (l *watchedLog) Sync() (versionlog.LSN, error) {
	if l.m.dying {
		return 0, errDying
	}
	pos := l.m.pos
	lsn, err := l.Log.Sync()
	l.m.w.note(l.m.id, "synced", uint64(lsn), b2u(err == nil))
	if err == nil {
		l.m.synced = max(l.m.synced, pos)
		if l.m.wedged {
			l.m.w.faults.reach(l.m, pointSynced, 0)
		}
	}
	return lsn, err
}

// watchedFabric reports a machine's SST pushes and view activations to the checkers.
type watchedFabric struct {
	fabric.Fabric
	m *machine
}

func (f *watchedFabric) Register(id fabric.RegionID, mem []byte) {
	if v, ok := tableView(id); ok {
		f.m.w.count.views++
		f.m.ringView, f.m.wedged = v, false
		f.m.w.note(f.m.id, "view", uint64(v), 0)
		f.m.w.faults.provoke()
		f.m.w.faults.reach(f.m, pointActivated, 0)
	}
	f.m.regions[id] = true
	f.Fabric.Register(id, mem)
}

func (f *watchedFabric) Deregister(id fabric.RegionID) {
	delete(f.m.regions, id)
	f.Fabric.Deregister(id)
}

func (f *watchedFabric) WriteWords(peer ids.NodeID, id fabric.RegionID, off int, words []uint64) {
	if f.m.dying {
		return
	}
	if v, ok := tableView(id); ok {
		f.m.w.rows.pushed(f.m, v, off, words)
	}
	f.Fabric.WriteWords(peer, id, off, words)
}

func (f *watchedFabric) Write(peer ids.NodeID, id fabric.RegionID, off int, b []byte) {
	if !f.m.dying {
		f.Fabric.Write(peer, id, off, b)
	}
}

// Send sends msg. Each view message is a fault point, so the machine may crash right after it.
func (f *watchedFabric) Send(peer ids.NodeID, msg []byte) {
	if f.m.dying {
		return
	}
	f.Fabric.Send(peer, msg)
	if at, ok := viewMessage(msg); ok {
		if at == pointPrepare {
			b := ballotOf(msg)
			f.m.w.participants[b] = append(f.m.w.participants[b], b.Node, peer)
		}
		f.m.w.faults.reach(f.m, at, peer)
	}
}
