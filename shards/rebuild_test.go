package shards

import (
	"errors"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/shards/capacity"
	"dfs/shards/transfer/transfertest"
)

// A damaged replica that has no space for a second copy says so, keeps serving, and starts the copy
// once there is space.
func TestRebuildNeedsSpace(t *testing.T) {
	c := newSimCluster(t, 3)
	r, disk, begun := c.replicas[1], capacity.Unlimited, false
	r.cfg.Disk = func() Disk { return disk }
	r.cfg.Staging = &transfertest.Staging{OnOpen: func() error {
		begun = true
		return errs.IO
	}}
	c.start(1, 2, 3)
	c.awaitView(1, 2, 3)
	c.submit(1, "before")
	disk.Available = 1
	r.Rebuilder().Report(errs.Corrupt)
	c.runUntil("the rebuild to be stuck", func() bool { _, stuck := r.Rebuilder().Damage(); return stuck != nil })
	if _, stuck := r.Rebuilder().Damage(); !errors.Is(stuck, errs.NoSpace) || begun || !r.Serving() {
		t.Fatalf("stuck with %v; a transfer has begun: %t; serving: %t", stuck, begun, r.Serving())
	}
	disk = capacity.Unlimited
	c.runUntil("a transfer", func() bool { return begun })
}
