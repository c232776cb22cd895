package group

import (
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/statemachine"
)

// Source implements statemachine.Sharer by asking the application about its own operations.
func (m *Machine) Source(sub ids.Subgroup, op []byte) (statemachine.Source, bool) {
	inner, _, ok := Unwrap(op)
	if !ok || m.sharer == nil {
		return statemachine.Source{}, false
	}
	return m.sharer.Source(sub, inner)
}

// Share implements statemachine.Sharer. Only Dispatch calls it.
func (m *Machine) Share(
	f dataformat.Format, w index.Writer, at hlc.Timestamp, op []byte, source, root index.Reader,
) (errs.Kind, []byte) {
	return m.sharer.Share(f, w, at, op, source, root)
}

// run passes an operation to the application. An operation such as a copy also reads a source,
// which may be another subgroup or a past moment (GR7).
//
// The operation fails with errs.CrossDevice if the group does not own the source's subgroup,
// because any rows that the group has of that subgroup may be outdated or incomplete. The operation
// fails with errs.Stale if a replica may have collected the source's moment. Each replica collects
// garbage at its own pace, so one replica could copy data that another replica no longer has. If
// the group owns subgroup 0, run leaves that check to the application, which finds the retention
// rules there.
func (m *Machine) run(
	tx *index.Tx, w index.Writer, sub ids.Subgroup, at hlc.Timestamp, op []byte, data statemachine.DataRef,
) (errs.Kind, []byte) {
	source, ok := m.Source(sub, op)
	if !ok {
		return m.Apply(m.Format(), w, sub, at, op, data)
	}
	own := tx.Writer(system, at)
	if getShard(own, m.id, source.Sub).state != Owned {
		return errs.CrossDevice, nil
	}
	var root index.Reader
	if getShard(own, m.id, 0).state == Owned {
		root = tx.Reader(0)
	} else if source.At != 0 && !checkedLately(own, source, at) {
		return errs.Stale, nil
	}
	return m.Share(m.Format(), w, at, op, source.In(tx, m), root)
}

// checkedLately reports whether a group without subgroup 0 may trust that the source's moment is
// retained.
//
// Retention is stored in subgroup 0, so such a group cannot check the moment itself. The submitter
// has checked it at source.Checked, and the group's replicas delay their garbage collection by
// statemachine.ShareWindow. A group that owns subgroup 0 collects without that delay. This group,
// or the source's previous owner, may have owned subgroup 0 until recently. So the check must also
// be later than the last move of subgroup 0 and of the source.
func checkedLately(own index.Writer, source statemachine.Source, at hlc.Timestamp) bool {
	rootMoved, _ := own.Since(subKey(tableShard, 0))
	sourceMoved, _ := own.Since(subKey(tableShard, source.Sub))
	return source.Checked >= max(at-hlc.Timestamp(statemachine.ShareWindow), rootMoved, sourceMoved)
}
