package datadir

import (
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/shards/arbiter"
	"dfs/shards/group"
	"dfs/shards/placement"
	"dfs/shards/registry"
)

// readLayout returns the layout and the records of its groups from the index of the root group.
func readLayout(root *index.Index) (placement.Layout, map[ids.Group]arbiter.Record) {
	snapshot := registry.Snapshot{}
	for key, e := range group.Entries(root) {
		snapshot[key] = registry.Entry(e)
	}
	layout, _ := registry.Get[placement.Layout](snapshot, placement.LayoutKey)
	records := map[ids.Group]arbiter.Record{}
	for _, g := range layout.Groups {
		records[g.ID], _ = registry.Get[arbiter.Record](snapshot, arbiter.Key(g.ID))
	}
	return layout, records
}

// CheckGroups fails with errs.Corrupt if the registry takes this node for a current replica of some files,
// but that replica has no log or is an older copy. root is the index of the root group. CheckGroups changes
// nothing, so the operator can still put the right files back.
// It skips the replicas on disks that do not work: their groups wait for them.
func (s *Disks) CheckGroups(root *index.Index) error {
	return s.dir.checkGroups(root, s.table.Load(), s.works)
}

func (d *Dir) checkGroups(root *index.Index, t *diskTable, include func(ids.Disk) bool) error {
	if d.HasLostLog() { // the registry may be out of date
		return nil
	}
	layout, records := readLayout(root)
	for _, g := range layout.Groups {
		r := records[g.ID]
		disk := t.entry(t.Replicas[g.ID])
		if slices.Contains(layout.Owner, g.ID) && slices.Contains(r.Members, d.Identity.Node) && include(disk.Number) {
			if err := d.groupDir(disk.root(), g.ID).checkCurrent(r); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkCurrent is CheckGroups for a member of the view in r.
func (g *GroupDir) checkCurrent(r arbiter.Record) error {
	switch found, err := g.hasSegments(); {
	case err != nil:
		return err
	case !found && !exists(g.Path, receivedName):
		return g.LogLostError(g.Identity.Node)
	}
	state, _, _ := g.loadView() // a replica can do without it
	if v := state.View.ID; v > 0 && v < r.View && !r.Stale {
		err := errs.New(errs.Corrupt, "%s is an old copy: it is in view %d, and its group has reached view %d",
			g.Path, v, r.View)
		return hint.Add(err, "put the current one back; or, to continue without the later changes: "+
			"cd %s && touch %s && rm %s", hint.Quote(g.Path), rolledBackName, viewName)
	}
	return nil
}
