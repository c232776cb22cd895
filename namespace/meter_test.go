package namespace

import (
	"fmt"
	"strings"
	"testing"

	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// limitedRoot returns a namespace with one file, whose root has a quota.
func limitedRoot(t *testing.T, op SetQuota) (h *harness, id ids.Quota, file ids.Ino) {
	h = newWithRoot(t)
	op.Dir = ids.RootIno
	h.must(op)
	root, _ := Stat(h.r(), ids.RootIno)
	return h, root.Quota, h.create(Create{Parent: ids.RootIno, Name: "f", Mode: 0o100644})
}

// untilRefused returns how many operations succeed before one fails with errs.OverQuota, at most
// limit.
func (h *harness) untilRefused(limit int, op func(name string) Op) int {
	for i := range limit {
		if kind, _ := h.do(op(fmt.Sprint("user.", i))); kind == errs.OverQuota {
			return i
		} else if kind != errs.OK {
			h.t.Fatal(kind)
		}
	}
	return limit
}

// T13: a byte quota bounds every kind of metadata, and deleting frees the space.
func TestMetadataIsLimited(t *testing.T) {
	const root, file = ids.RootIno, 3
	for name, c := range map[string]struct {
		fit int
		op  func(name string) Op
	}{
		"files":    {4094, func(name string) Op { return Create{Parent: root, Name: name, Mode: 0o100644} }},
		"links":    {4094, func(name string) Op { return Link{Ino: file, Parent: root, Name: name} }},
		"unlinked": {4094, func(string) Op { return Tmpfile{Parent: root} }},
		"xattrs": {15, func(name string) Op {
			return SetXattr{Ino: file, Name: name, Value: make([]byte, MaxXattr)}
		}},
		"symlinks": {255, func(name string) Op {
			return Create{Parent: root, Name: name, Mode: 0o120777, Target: strings.Repeat("x", 4096-nameCost)}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			h, id, _ := limitedRoot(t, SetQuota{Limits: Limits{Bytes: 1 << 20}})
			if got := h.untilRefused(5000, c.op); got != c.fit {
				t.Fatalf("%d fit, want %d", got, c.fit)
			}
			h.must(Rename{OldParent: root, OldName: "f", NewParent: root, NewName: "g"})
			List(h.r(), root, "", func(name string, _ ids.Ino, _ Type) bool {
				h.must(Unlink{Parent: root, Name: name})
				return true
			})
			Orphans(h.r(), 0, func(ino ids.Ino, _ Orphan) bool {
				h.must(Reap{Inos: []ids.Ino{ino}})
				return true
			})
			if q, _ := GetQuota(h.r(), id); q.Metadata != nameCost {
				t.Errorf("an empty directory has %d bytes of metadata", q.Metadata)
			}
		})
	}
}

func TestLargeOperationsAreRateLimited(t *testing.T) {
	h, _, file := limitedRoot(t, SetQuota{Limits: Limits{History: 1 << 20}})
	rewrite := func(string) Op { return SetXattr{Ino: file, Name: "user.a", Value: make([]byte, MaxXattr)} }
	if got := h.untilRefused(100, rewrite); got != 16 {
		t.Errorf("%d rewrites of 64 KiB fit a budget of 1 MiB", got)
	}
	if op := rewrite("").Encode(); !Bulky(op) || Try(dataformat.Current, h.r(), h.now, op) != errs.OverQuota {
		t.Error("a refused operation would reach the log")
	}
	h.must(SetXattr{Ino: file, Name: "user.a", Value: []byte("short")})
	h.now += hlc.Timestamp(logPeriod / 2)
	if got := h.untilRefused(100, rewrite); got != 8 {
		t.Errorf("%d rewrites fit after half of the period", got)
	}
}
