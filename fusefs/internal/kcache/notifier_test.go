package kcache

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// U16: with a TTL, the kernel is notified of other nodes' changes to what it has cached, and of no others.
func TestNotifications(t *testing.T) {
	k := newFakeKernel(t, func(c *Config) { c.TTL = time.Minute })
	k.lookup(5)
	var got []string
	k.invalidateAttr = func(node uint64) bool { got = append(got, fmt.Sprint("attributes of ", node)); return true }
	k.invalidateEntry = func(parent uint64, name string, moved bool) {
		got = append(got, fmt.Sprint(parent, "/", name, " ", moved))
	}
	for _, c := range []struct {
		origin ids.NodeID
		op     namespace.Op
		want   string
	}{
		{vfstest.Other, namespace.Unlink{Parent: 5, Name: "f"}, "attributes of 5, 5/f true"},
		{vfstest.Other, namespace.Create{Parent: 5, Name: "f"}, "attributes of 5, 5/f false"},
		{vfstest.Other, namespace.Unlink{Parent: 6, Name: "f"}, ""},
		{vfstest.Self, namespace.Unlink{Parent: 5, Name: "f"}, ""},
	} {
		got = nil
		k.OnApply(ids.Namespace, c.origin, 1, c.op.Encode())
		if k.FlushNames(); strings.Join(got, ", ") != c.want {
			t.Errorf("%+v from node %d: %q, want %q", c.op, c.origin, got, c.want)
		}
	}
}

// U16: after missed operations, and in a successor, the kernel must look its names up again.
func TestNamesAfterMissedOps(t *testing.T) {
	var got []string
	start := func() *fakeKernel {
		k := newFakeKernel(t, func(c *Config) { c.TTL = time.Minute })
		k.invalidateEntry = func(parent uint64, name string, moved bool) {
			got = append(got, fmt.Sprint(parent, "/", name, " ", moved))
		}
		return k
	}
	k, next := start(), start()
	k.BeforeLookup(Name{Dir: 5, Name: "f"})
	k.OnApply(ids.Namespace, 0, 0, nil)
	k.FlushNames()
	next.Restore(k.Save())
	next.FlushNames()
	if want := "5/f false, 5/f false"; strings.Join(got, ", ") != want {
		t.Errorf("%q, want %q", got, want)
	}
}
