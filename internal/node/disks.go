package node

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
	"os"
	"slices"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/datadir"
	"dfs/internal/node/rebalance"
	"dfs/shards"
)

// addDiskTimeout limits the wait for a directory that is to become a disk.
const addDiskTimeout = 8 * time.Second

// machineID returns a name that all nodes on this machine share, or "" if it has none. It includes the
// host name, because cloned machines often have the same ID. It is hashed as machine-id(5) asks.
func machineID() string {
	id, _ := os.ReadFile("/etc/machine-id") // a container may have none
	name, err := os.Hostname()
	if err != nil || len(id) == 0 {
		return ""
	}
	sum := sha256.Sum256(append([]byte("dfs "+name+" "), id...))
	return hex.EncodeToString(sum[:6])
}

// otherDisks returns the space on the disks that work, besides the data directory.
func otherDisks(disks *datadir.Disks) map[ids.Disk]shards.Disk {
	var spaces map[ids.Disk]shards.Disk
	for _, d := range disks.List()[1:] {
		if spaces == nil {
			spaces = map[ids.Disk]shards.Disk{}
		}
		if d.State == datadir.DiskWorks {
			spaces[d.Number] = d.Space
		}
	}
	return spaces
}

// diskRecords describes the node's disks for the planner.
func (n *instance) diskRecords() (records []rebalance.DiskRecord) {
	for _, d := range n.disks.List() {
		r := rebalance.DiskRecord{
			Number: d.Number, Path: d.Path, Groups: d.Groups, Removing: d.Removing, Abandoned: d.Abandoned,
			Replaced: d.Replaced, Overfull: d.Overfull, Unmeasured: d.InTransit,
		}
		if d.State != datadir.DiskWorks {
			r.Fault = string(d.State)
			r.Reason = d.Reason
			r.Since = n.clock.Now() - hlc.Timestamp(time.Since(d.Since))
		}
		records = append(records, r)
	}
	return records
}

// checkDisksAnswer fails if a disk hangs. A process cannot execute another binary while one of its threads
// is blocked on it.
func checkDisksAnswer(disks *datadir.Disks) error {
	for _, d := range disks.List() {
		if d.State == datadir.DiskHung || d.State == datadir.DiskStarting {
			return hint.Add(errs.New(errs.Unavailable, "the disk %s does not answer", d.Path),
				"the node keeps running. Detach that disk, or wait until it answers; see: dmesg | tail")
		}
	}
	return nil
}

// addDisk handles control.AddDisk.
func (c *controlAPI) addDisk(ctx context.Context, req control.DiskRequest) (ids.Disk, error) {
	ctx, cancel := context.WithTimeout(ctx, addDiskTimeout)
	defer cancel()
	entry, err := c.disks.Add(ctx, datadir.NewDiskRequest{Path: req.Disk, Mount: c.cfg.Mount, Force: req.Force})
	return entry.Number, err
}

// removeDisk handles control.RemoveDisk.
func (c *controlAPI) removeDisk(ctx context.Context, req control.DiskRequest) (r control.DiskRemoval, _ error) {
	d, err := c.disks.Find(req.Disk)
	if err == nil {
		err = c.disks.CheckNotLast(d.DiskEntry)
	}
	if err != nil {
		return r, err
	}
	broken := d.State != datadir.DiskWorks
	r.Number = d.Number
	if r.Losses, err = c.placement.CheckDiskRemoval(ctx, d.Number, broken, req.Force); err != nil || req.DryRun {
		return r, c.members.WrapTimeout(ctx, err)
	}
	return r, c.disks.Remove(d.Number, req.Force)
}

// diskLeft handles control.DiskLeft.
func (c *controlAPI) diskLeft(_ context.Context, number ids.Disk) (r control.DiskProgress, _ error) {
	c.disks.FinishRemovals()
	disks := c.disks.List()
	i := slices.IndexFunc(disks, func(d datadir.DiskInfo) bool { return d.Number == number })
	if i >= 0 && !disks[i].Removing {
		return r, errs.New(errs.Interrupted, "the disk has been added again")
	}
	r.Left = i < 0 || number == 0 && c.disks.IsEmpty(0)
	r.Wiped = r.Left && c.disks.Wiped(number)
	failures := c.host.MoveFailures()
	for _, g := range slices.Sorted(maps.Keys(failures)) {
		r.Obstacle = fmt.Sprintf("group %d: %v", g, failures[g])
	}
	return r, nil
}
