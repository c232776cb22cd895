package restore

import (
	"cmp"
	"slices"

	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// quotaNeed is what a restore adds to and takes from the usage of a quota.
type quotaNeed struct {
	namespace.Demand
	creates          bool
	files, peakFiles int64 // the change so far, and its maximum over the steps that create a file
	freedBytes       int64
}

// needsOf returns the need of each quota that applies to an inode whose innermost quota is id.
func (p *planner) needsOf(id ids.Quota) (needs []*quotaNeed) {
	if _, known := p.enclosing[id]; !known {
		var all []ids.Quota
		for outer := range namespace.Enclosing(p.now, id) {
			all = append(all, outer)
		}
		p.enclosing[id] = all
	}
	for _, outer := range p.enclosing[id] {
		if p.needs[outer] == nil {
			p.needs[outer] = new(quotaNeed)
		}
		needs = append(needs, p.needs[outer])
	}
	return needs
}

// checkLimits fails with errs.OverQuota or errs.NoSpace unless every step of the plan fits.
func (p *planner) checkLimits() error {
	p.countNeeds()
	p.maxReplaced = batchNames
	for _, it := range p.items {
		if err := p.checkAccepted(it); err != nil {
			return pathError(it.path, err)
		}
	}
	err := p.checkBytes(p.c.Ctx, p.fs, p.inodes)
	for id, need := range p.needs {
		if q, exists := namespace.GetQuota(p.now, id); exists && err == nil {
			err = p.quotaError(id, cmp.Or(p.checkFiles(&q, need), q.Admit(need.Demand, p.c.Store.Physical())))
		}
	}
	if state.KindOf(err) == errs.OverQuota {
		return hint.Add(err, "free some space or raise the limit; see dfs quota")
	}
	return err
}

// quotaError adds to an error, unless it is nil, the highest restored path to which a quota applies.
func (p *plan) quotaError(id ids.Quota, err error) error {
	for i := 0; i < len(p.items) && err != nil; i++ {
		if slices.Contains(p.enclosing[p.items[i].want.quota], id) {
			return pathError(p.items[i].path, err)
		}
	}
	return err
}

// checkFiles checks a quota's limit on the number of files, and lowers maxReplaced to what that leaves.
func (p *planner) checkFiles(q *namespace.Quota, need *quotaNeed) error {
	if q.Files == 0 || !need.creates {
		return nil
	}
	peak := uint64(int64(q.Used) + need.peakFiles)
	if peak > q.Files {
		return errs.New(errs.OverQuota, "quota exceeded: the restore needs room for %d files, and the limit is %d",
			peak, q.Files)
	}
	p.maxReplaced = int(min(uint64(p.maxReplaced), q.Files-peak+1))
	return nil
}

// countNeeds goes through the steps in their order.
func (p *planner) countNeeds() {
	p.needs = map[ids.Quota]*quotaNeed{}
	p.enclosing = map[ids.Quota][]ids.Quota{}
	removed := map[ids.Ino]uint32{}
	remove := func(e *entry) {
		if e == nil || !e.surplus() {
			return
		}
		removed[e.ino]++
		if e.IsDir() || removed[e.ino] == e.Nlink {
			for _, need := range p.needsOf(e.Quota) {
				need.files--
				need.freedBytes += e.contents.Bytes
			}
		}
	}
	for _, it := range p.earlyDirs {
		p.countInode(it)
	}
	for _, r := range p.renames {
		for _, need := range p.needsOf(r.to.want.quota) {
			need.Rename(r.oldName, r.newName)
		}
		if r.flags == 0 {
			remove(r.occupant)
		}
	}
	for _, e := range p.removals {
		remove(e)
	}
	for _, it := range p.inodes {
		p.countInode(it)
		remove(it.replaces)
	}
	for _, it := range p.links {
		for _, need := range p.needsOf(it.linkTo.want.quota) {
			need.AddName(it.staging+it.name, "")
		}
		remove(it.replaces)
	}
}

func (p *planner) countInode(it *item) {
	for _, need := range p.needsOf(it.want.quota) {
		need.addInode(it)
	}
}

// addInode counts the steps that create or change the inode of an item.
func (need *quotaNeed) addInode(it *item) {
	var has map[string]string
	if it.cur == nil {
		need.files++
		if !need.creates || need.files > need.peakFiles {
			need.creates = true
			need.peakFiles = need.files
		}
		need.AddName(it.staging+it.name, it.old.Target)
	} else {
		has = it.cur.xattrs
		if it.write {
			need.freedBytes += it.cur.contents.Bytes
		}
	}
	for name, value := range it.want.xattrs {
		if old, ok := has[name]; !ok || old != value {
			need.SetXattr(name, value)
		}
	}
}

// checkAccepted fails if the filesystem takes nothing new for an item at present.
func (p *planner) checkAccepted(it *item) error {
	if !it.isNew() && !it.write && !(it.update && len(it.want.xattrs) > 0) {
		return nil
	}
	want := cmp.Or(it.linkTo, it).want
	store := p.store
	if namespace.Refused(p.now, &namespace.Inode{UID: want.uid, Quota: want.quota}) {
		return hint.Add(errs.New(errs.OverQuota, "the history budget is exceeded"), "see dfs retention")
	}
	dataFits := !it.write || store.HasDiskSpace(store.DataShard(it.old.ino)) || store.HasRoomForChunks()
	if !store.HasDiskSpace(ids.Namespace) || !dataFits {
		return hint.Add(errs.New(errs.NoSpace, "a disk of the cluster is full"), "see dfs status")
	}
	return nil
}

// checkBytes fails with errs.OverQuota unless the contents of items fit, given what the whole restore frees.
// It waits for the space of files that have just been removed.
func (p *plan) checkBytes(ctx index.Scope, fs *vfs.FS, items []*item) error {
	bytes := map[ids.Quota]int64{}
	for _, it := range items {
		if !it.write {
			continue
		}
		for _, id := range p.enclosing[it.want.quota] {
			bytes[id] += it.old.contents.Bytes
		}
	}
	for id, need := range bytes {
		if err := fs.Quotas.CheckRoom(ctx, id, need-p.needs[id].freedBytes); err != nil {
			return p.quotaError(id, err)
		}
	}
	return nil
}
