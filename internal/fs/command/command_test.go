package command_test

import (
	"context"
	"strings"
	"testing"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/command"
	"dfs/internal/fs/command/commandtest"
	"dfs/internal/fs/history"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

const ann = 1000

func TestLookupAt(t *testing.T) {
	s := vfstest.NewStore(t)
	then := s.Run(t, "mkdir old; write old/f x; mkdir private; write private/f y; symlink link old")
	f := s.InoAt(t, "old/f")
	s.Run(t, "mv old new; chmod private 700; write late z")
	for path, want := range map[string]errs.Kind{
		"old/f":        errs.OK,
		"new/f":        errs.OK, // by the rename of its directory
		"late":         errs.NotFound,
		"link/f":       errs.NotFound,
		"private/f":    errs.AccessDenied,
		"private/none": errs.AccessDenied,
		"new/../new/f": errs.Invalid,
		"/old/f":       errs.Invalid,
	} {
		e, err := commandtest.Call(t, s, ann).LookupAt(path, 0, then)
		if errs.KindOf(err) != want || err == nil && e.Ino != f {
			t.Errorf("%s: %+v, %v; want %v", path, e, err, want)
		}
	}
}

func TestTime(t *testing.T) {
	s := vfstest.NewStore(t)
	expired := s.Run(t, "write f x")
	snapshot := s.Must(ids.Namespace, retain.Snapshot{Name: "monday"}.Encode()).Timestamp
	s.ExpireHistory()
	for _, c := range []struct {
		req  mountcall.TimeRequest
		at   hlc.Timestamp
		kind errs.Kind
	}{
		{mountcall.TimeRequest{Text: "monday"}, snapshot, errs.OK},
		{mountcall.TimeRequest{Text: history.VersionName(snapshot + 1), Round: true}, snapshot, errs.OK},
		{mountcall.TimeRequest{Text: history.VersionName(expired), Bound: true}, expired, errs.OK},
		{mountcall.TimeRequest{Text: history.VersionName(expired)}, 0, errs.BeforeBeginning},
		{mountcall.TimeRequest{Text: "2200-01-01"}, 0, errs.Future},
		{mountcall.TimeRequest{Text: "tuesday"}, 0, errs.Invalid},
		{mountcall.TimeRequest{Text: "1970-01-01 05:30:07", Zone: "Asia/Calcutta", Bound: true}, 7e9, errs.OK},
		{mountcall.TimeRequest{Text: "1970-01-01 00:00:07Z", Zone: "Asia/Calcutta", Bound: true}, 7e9, errs.OK},
		{mountcall.TimeRequest{Text: "2026-10-25 02:30", Zone: "Europe/Berlin", Bound: true}, 0, errs.Invalid},
		{mountcall.TimeRequest{Text: "2026-03-29 02:30", Zone: "Europe/Berlin", Bound: true}, 0, errs.Invalid},
		{mountcall.TimeRequest{Zone: "../../../etc/localtime"}, 0, errs.Invalid},
	} {
		reply, err := command.Time(commandtest.Call(t, s, ann), c.req)
		if errs.KindOf(err) != c.kind || err == nil && reply.At != c.at {
			t.Errorf("%+v: %v, %v; want %v, %v", c.req, reply.At, err, c.at, c.kind)
		}
	}
}

// Users share the memory of a process, whatever their mounts, and get it back when their calls end. Root is not
// held up by them.
func TestMemory(t *testing.T) {
	s := vfstest.NewStore(t)
	another := func(uid uint32) *command.Call { return commandtest.Call(t, s, uid) }
	const most = 1 << 20
	check := func(what string, c *command.Call, items int, want errs.Kind) {
		t.Helper()
		if err := c.CheckItems(items); errs.KindOf(err) != want {
			t.Errorf("%s: %v, want %v", what, err, want)
		}
	}
	first, second, third := another(ann), another(ann), another(ann)
	check("too many for one call", first, most+1, errs.TooLarge)
	check("the first call", first, most, errs.OK)
	check("the second call", second, most, errs.OK)
	check("a small call", third, command.ReplyItems, errs.OK)
	check("a large call", third, most, errs.Busy)
	check("root", another(0), 2*most, errs.OK)
	second.End()
	check("after another has ended", third, most, errs.OK)
	third.Hold(command.ItemBytes)
	check("with a long path", third, most, errs.TooLarge)

	manager, long := another(0), strings.Repeat("x", most)
	manager.Manager = true
	check("many files of a manager", manager, 2*most, errs.OK)
	for i := range command.ItemBytes + 1 {
		if err := manager.HoldPath(long); (err != nil) != (i == command.ItemBytes) {
			t.Fatalf("a manager with %d MiB of paths: %v", i+1, err)
		}
	}
}

// Tenants that hold all that they can leave memory for the next.
func TestMemoryOfTenants(t *testing.T) {
	s := vfstest.NewStore(t)
	for _, share := range []int{1 << 20, 1 << 19, 1 << 18} {
		first := commandtest.Call(t, s, 0)
		first.Tenant = true
		second := first.NewCall(first.Ctx, first.Caller, nil)
		if err := first.CheckItems(share); err != nil {
			t.Errorf("a share of %d: %v", share, err)
		}
		if err := second.CheckItems(command.ReplyItems + 1); errs.KindOf(err) != errs.Busy {
			t.Errorf("a second call beyond a share of %d: %v", share, err)
		}
		second.End()
		if err := first.CheckHeld(); err != nil {
			t.Errorf("a share of %d after the second call has ended: %v", share, err)
		}
	}
}

// writer applies operations directly.
type writer struct{ *vfstest.Store }

func (w writer) Do(_ context.Context, sub ids.Subgroup, op []byte) (state.Result, error) {
	return w.Must(sub, op), nil
}

// A limit that a request leaves out stays as it is.
func TestSetQuota(t *testing.T) {
	s := vfstest.NewStore(t)
	s.Run(t, "mkdir d; chown d 1000; write f x")
	bytes, files := uint64(1<<20), uint64(7)
	for _, c := range []struct {
		uid  uint32
		req  mountcall.SetQuotaRequest
		kind errs.Kind
		want namespace.Limits
	}{
		{1 << 30, mountcall.SetQuotaRequest{Path: "d", Bytes: &bytes}, errs.NotPermitted, namespace.Limits{}},
		{0, mountcall.SetQuotaRequest{Path: "f", Bytes: &bytes}, errs.NotDirectory, namespace.Limits{}},
		{0, mountcall.SetQuotaRequest{Path: "d", Remove: true}, errs.NotFound, namespace.Limits{}},
		{0, mountcall.SetQuotaRequest{Path: "d", Bytes: &bytes}, errs.OK, namespace.Limits{Bytes: bytes}},
		{0, mountcall.SetQuotaRequest{Path: "d", Files: &files}, errs.OK, namespace.Limits{Bytes: bytes, Files: files}},
		{0, mountcall.SetQuotaRequest{Path: "d", Remove: true}, errs.OK, namespace.Limits{}},
	} {
		_, err := command.SetQuota(commandtest.Call(t, s, c.uid), writer{s}, c.req)
		dir, _ := namespace.Stat(s.Rows(ids.Namespace), s.InoAt(t, "d"))
		q, _ := namespace.GetQuota(s.Rows(ids.Namespace), dir.Quota)
		if errs.KindOf(err) != c.kind || q.Limits != c.want {
			t.Errorf("%+v: %v and %+v, want %v and %+v", c.req, err, q.Limits, c.kind, c.want)
		}
	}
}
